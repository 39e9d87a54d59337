"""Reads figures from the saved results of the benchmarks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

FOLDER = Path(__file__).resolve().parents[2] / "cluster-tests/results"


class Table:
    """The first table of a result file whose heading contains `heading`."""

    def __init__(self, name: str, heading: str = "") -> None:
        self.name = name
        for title, lines in _tables((FOLDER / f"{name}.md").read_text()):
            if heading in title:
                self.heads, _, *self.rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
                return
        raise LookupError(f"{name}.md has no table with {heading!r} in its heading")

    def figure(self, column: str | int, *row: str) -> float:
        """Returns the median in a column of the row that begins with these cells. A column is given by its head or its index."""
        matches = [cells for cells in self.rows if tuple(cells[: len(row)]) == row]
        if len(matches) != 1:
            raise LookupError(f"{self.name}.md has {len(matches)} rows that begin with {row}")
        if isinstance(column, str) and self.heads.count(column) != 1:
            raise LookupError(f"{self.name}.md has {self.heads.count(column)} columns with the head {column!r}")
        index = self.heads.index(column) if isinstance(column, str) else column
        return float(matches[0][index].split()[0])

    def index_after(self, head: str, distance: int) -> int:
        """Returns the index of a column whose own head is not unique."""
        return self.heads.index(head) + distance


def _tables(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the heading and the lines of each table."""
    heading = ""
    for paragraph in text.split("\n\n"):
        if paragraph.startswith("#"):
            heading = paragraph
        elif paragraph.startswith("|"):
            yield heading, paragraph.strip().splitlines()
