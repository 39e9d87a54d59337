"""The measurements, as a Markdown table and as JSON."""

import json
import statistics
from dataclasses import asdict, dataclass

from peers import CAPACITY_MIB, SETTINGS


@dataclass(frozen=True)
class Result:
    job: str
    workload: str
    cap_mb_s: int | None
    column: str
    # None if the client has failed, its result was wrong, or another job's requests have disturbed it.
    seconds: float | None
    origin_requests: int

    @property
    def cap(self) -> str:
        return f"{self.cap_mb_s} MB/s" if self.cap_mb_s else "none"

    def __str__(self) -> str:
        return f"{self.job}, cap {self.cap}, {self.column}: {_cell([self])}"


def markdown(results: list[Result], runs: int) -> str:
    columns = list(dict.fromkeys(result.column for result in results))
    rows: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((f"{result.job}: {result.workload}", result.cap), []).append(result)
    lines = [["job", "cap per connection", *columns], ["---", "---", *["---:"] * len(columns)]]
    for title, row in rows.items():
        lines.append([*title, *(_cell([result for result in row if result.column == column]) for column in columns)])
    return "\n".join([_caption(runs), *(f"| {' | '.join(line)} |" for line in lines)])


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"


def _caption(runs: int) -> str:
    times = "Times of one run" if runs == 1 else f"Median times of {runs} runs"
    settings = " and ".join(f"`{setting}`" for setting in SETTINGS)
    return (
        f"{times}, and origin requests in parentheses.\n"
        f"In all jobs, nodes have {settings}, a disk cache of {CAPACITY_MIB} MiB, and the `kind` and `links` of the service.\n"
    )


def _cell(runs: list[Result]) -> str:
    if not runs:
        return ""
    times = [run.seconds for run in runs if run.seconds is not None]
    if len(times) < len(runs):
        return "failed"
    return f"{statistics.median(times):.2f} s ({statistics.median_high(run.origin_requests for run in runs)})"
