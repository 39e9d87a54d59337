"""The measurements, as a Markdown table and as JSON."""

import json
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from ..rig.results import show
from .peers import CAPACITY_MIB, SETTINGS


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


@dataclass(frozen=True)
class PageHit(Result):
    """The mean of several hits on a rewritten page. `origin_requests` is their total."""

    # The CPU time of the cache.
    cpu_seconds: float = 0.0
    # The length of the body as the cache sent it.
    body_bytes: int = 0


@dataclass(frozen=True)
class UplinkLoad(Result):
    """A job that fills the link to the origin."""

    # The bytes from the origin, with the headers of their packets.
    link_bytes: int = 0


def markdown(results: list[Result]) -> str:
    jobs = [result for result in results if not isinstance(result, PageHit | UplinkLoad)]
    loads = [result for result in results if isinstance(result, UplinkLoad)]
    hits = [result for result in results if isinstance(result, PageHit)]
    parts = [_caption()]
    if jobs:
        parts.append(_job_table(jobs))
    if loads:
        parts.append(_uplink_table(loads))
    if hits:
        parts.append(_page_table(hits))
    return "\n".join(parts)


def _job_table(results: list[Result]) -> str:
    columns = list(dict.fromkeys(result.column for result in results))
    rows: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((f"{result.job}: {result.workload}", result.cap), []).append(result)
    lines = [["job", "cap per connection", *columns], ["---", "---", *["---:"] * len(columns)]]
    for title, row in rows.items():
        lines.append([*title, *(_cell([result for result in row if result.column == column]) for column in columns)])
    return _table(lines)


def _uplink_table(loads: list[UplinkLoad]) -> str:
    rows: dict[tuple[str, str], list[UplinkLoad]] = {}
    for load in loads:
        rows.setdefault((f"{load.job}: {load.workload}", load.column), []).append(load)
    link_bytes = {title: statistics.median(run.link_bytes for run in runs) for title, runs in rows.items()}
    lines = [
        ["job on a full uplink", "path", "seconds", "bytes on the link", "times those of direct access"],
        ["---", "---", *["---:"] * 3],
    ]
    for (job, column), runs in rows.items():
        carried = link_bytes[job, column]
        direct = link_bytes[job, "direct"]
        lines.append([job, column, _cell(runs), f"{carried / 1e6:.1f} MB", f"{carried / direct:.2f}" if direct else ""])
    return _table(lines)


def _page_table(hits: list[PageHit]) -> str:
    rows: dict[tuple[str, str], list[PageHit]] = {}
    for hit in hits:
        rows.setdefault((f"{hit.job}: {hit.workload}", hit.column), []).append(hit)
    lines = [["one hit on a rewritten page", "cache", "seconds", "CPU time of the cache", "body"], ["---", "---", "---:", "---:", "---:"]]
    for title, runs in rows.items():
        if any(run.seconds is None for run in runs):
            lines.append([*title, "failed", "", ""])
            continue
        cpu_seconds = statistics.median(run.cpu_seconds for run in runs)
        body_bytes = statistics.median(run.body_bytes for run in runs)
        lines.append([*title, _cell(runs, decimals=3), f"{cpu_seconds:.3f} s", f"{body_bytes / 1e6:.1f} MB"])
    return _table(lines)


def _table(lines: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"


def _caption() -> str:
    settings = " and ".join(f"`{setting}`" for setting in SETTINGS)
    return (
        "Seconds, and origin requests in brackets.\n"
        f"In all jobs, nodes have {settings}, a disk cache of {CAPACITY_MIB} MiB, and the `kind` and `links` of the service.\n"
    )


def _cell(runs: Sequence[Result], decimals: int = 2) -> str:
    if not runs:
        return ""
    times = [run.seconds for run in runs if run.seconds is not None]
    if len(times) < len(runs):
        return "failed"
    requests = statistics.median_high(run.origin_requests for run in runs)
    return f"{show(times, decimals)} [{requests}]"
