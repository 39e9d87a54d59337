"""The measurements, as a Markdown table and as JSON."""

import json
from dataclasses import asdict, dataclass

HEAD = """Bytes are fractions of those that clients read after the warm-up. Belady is the minimum for the origin.

| workload | setup | origin | Belady | between racks | written to disks | seconds |
| --- | --- | ---: | ---: | ---: | ---: | ---: |"""


@dataclass(frozen=True)
class Result:
    """The cost of the reads after the warm-up. All floats but `seconds` are fractions of `read_bytes`."""

    workload: str
    setup: str
    read_bytes: int
    origin: float
    between_racks: float
    written: float
    seconds: float
    belady: float


def row(result: Result) -> str:
    fractions = [result.origin, result.belady, result.between_racks, result.written]
    cells = [result.workload, result.setup, *(f"{fraction:.2f}" for fraction in fractions), f"{result.seconds:.1f}"]
    return f"| {' | '.join(cells)} |"


def markdown(results: list[Result]) -> str:
    return "\n".join([HEAD, *map(row, results)])


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"
