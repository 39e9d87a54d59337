"""The outcome of each row in each stage, as a table."""

import textwrap
from collections import defaultdict

from ...rig.expectations import Failure
from ...rig.web.internet import Exchange

# Maximum number of lines that a failure shows of the client's output, and of the origin's requests.
MAX_LINES = 8


class Report:
    def __init__(self) -> None:
        # `cells[stage][row]` is a word.
        self.cells: dict[str, dict[str, str]] = defaultdict(dict)
        self.failures: list[str] = []

    def passed(self, row: str, stage: str, outcome: str) -> None:
        self.cells[stage][row] = outcome

    def failed(self, row: str, stage: str, failure: Failure, exchanges: list[Exchange]) -> None:
        self.cells[stage][row] = "FAILED"
        lines = str(failure).strip().splitlines()[-MAX_LINES:] + [f"origin: {exchange}" for exchange in exchanges[-MAX_LINES:]]
        if exchanges:
            lines.append(f"headers of the last request: {', '.join(exchanges[-1].request.headers)}")
        self.failures.append(f"{row}, {stage}:\n" + textwrap.indent("\n".join(lines), "    "))

    def show(self) -> None:
        print("", *sorted(self.failures), "", sep="\n")
        rows = sorted({row for column in self.cells.values() for row in column})
        columns = [["", *rows], *([stage, *(column.get(row, "-") for row in rows)] for stage, column in self.cells.items())]
        padded = [[word.ljust(max(map(len, column))) for word in column] for column in columns]
        for line in zip(*padded, strict=True):
            print("  ".join(line).rstrip())
        print(f"\n{len(self.failures)} cells failed.", flush=True)
