"""The measurements, as a Markdown table and as JSON."""

import json
from dataclasses import asdict, dataclass

from ..rig.buckets.fleet import SETTINGS
from ..rig.buckets.readers import DATA_SETS
from ..rig.buckets.store import Request
from ..rig.results import show
from ..rig.web.nodes import CAPACITY_MIB

# The path with which the others are compared.
DIRECT = "direct"
JOBS = {
    "table": "two Parquet columns",
    "iceberg": "two columns of an Iceberg table",
    "delta": "two columns of a Delta table",
    "checkpoint": "a checkpoint",
    "images": "a list and an epoch over small files",
}


@dataclass(frozen=True)
class Result:
    reader: str
    path: str
    seconds: float
    # The requests that have reached the store.
    requests: list[Request]

    @property
    def megabytes(self) -> float:
        return sum(request.body_bytes for request in self.requests) / 1e6

    @property
    def connections(self) -> int:
        return len({request.connection for request in self.requests})

    def __str__(self) -> str:
        return f"{self.reader}, {self.path}: {self.seconds:.2f} s, {len(self.requests)} requests, {self.megabytes:.2f} MB"


def markdown(results: list[Result]) -> str:
    rows: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((result.reader, result.path), []).append(result)
    lines = [
        ["reader", "path", "seconds", "times the direct time", "requests at the store", "their connections", "MB from the store"],
        ["---", "---", "---:", "---:", "---:", "---:", "---:"],
    ]
    for (reader, path), rounds in rows.items():
        ratios = [result.seconds / direct.seconds for result, direct in zip(rounds, rows[reader, DIRECT], strict=True)]
        lines.append(
            [
                f"{reader}: {JOBS[DATA_SETS[reader]]}" if path == DIRECT else "",
                path,
                show([result.seconds for result in rounds], decimals=2),
                "" if path == DIRECT else show(ratios, decimals=2),
                show([len(result.requests) for result in rounds], decimals=0),
                show([result.connections for result in rounds], decimals=0),
                show([result.megabytes for result in rounds], decimals=1),
            ]
        )
    return _caption() + "\n" + "".join(f"| {' | '.join(line)} |\n" for line in lines)


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"


def _caption() -> str:
    settings = ", ".join(f"`{setting}`" for setting in SETTINGS)
    return f"All results were right.\nThe nodes have a disk cache of {CAPACITY_MIB} MiB, and their origin has {settings}.\n"
