"""Reads figures from the saved results of the benchmarks."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from .figure import Figure

FOLDER = Path(__file__).resolve().parents[2] / "cluster-tests/results"
MIN_ROUNDS = 3
# A cell begins with `median (least..greatest)`.
FIGURE = re.compile(r"([\d.]+) \((\d+(?:\.\d+)?)\.\.([\d.]+)\)")


def is_saved(name: str) -> bool:
    return (FOLDER / f"{name}.md").exists()


class Row:
    """A row of a table in a result file."""

    def __init__(self, file: str, heads: list[str], cells: list[str]) -> None:
        self.file = file
        self.heads = heads
        self.cells = cells

    def figure(self, head: str, offset: int = 0) -> Figure:
        """Returns the figure in the column with this head. A column whose head is not unique is given by its `offset` from another."""
        if self.heads.count(head) != 1:
            raise LookupError(f"{self.file} has {self.heads.count(head)} columns with the head {head!r}")
        cell = self.cells[self.heads.index(head) + offset]
        match = FIGURE.match(cell)
        if not match:
            raise ValueError(f"{self.file} has {cell!r} where the chart needs a median with its range")
        return Figure(*map(float, match.groups()))


class Table:
    """The first table of a result file whose heading contains `heading`."""

    def __init__(self, name: str, heading: str = "") -> None:
        self.file = f"{name}.md"
        text = (FOLDER / self.file).read_text(encoding="utf-8")
        rounds = re.search(r"^- Rounds: (\d+)", text, re.MULTILINE)
        if not rounds or int(rounds[1]) < MIN_ROUNDS:
            raise ValueError(f"the chart needs at least {MIN_ROUNDS} rounds in {self.file}")
        for title, lines in _tables(text):
            if heading in title:
                heads, _, *rows = [[cell.strip() for cell in line[1:-1].split("|")] for line in lines]
                self.rows = [Row(self.file, heads, cells) for cells in rows]
                return
        raise LookupError(f"{self.file} has no table with {heading!r} in its heading")

    def row(self, *start: str) -> Row:
        """Returns the row that begins with these cells."""
        matches = [row for row in self.rows if tuple(row.cells[: len(start)]) == start]
        if len(matches) != 1:
            raise LookupError(f"{self.file} has {len(matches)} rows that begin with {start}")
        return matches[0]


def _tables(text: str) -> Iterator[tuple[str, list[str]]]:
    """Yields the heading and the lines of each table."""
    heading = ""
    for paragraph in text.split("\n\n"):
        if paragraph.startswith("#"):
            heading = paragraph
        elif paragraph.startswith("|"):
            yield heading, paragraph.strip().splitlines()
