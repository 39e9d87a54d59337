"""The measurements, as a Markdown table and as JSON."""

import json
import statistics
from dataclasses import asdict, dataclass

from ..rig.file_origin import Traffic
from ..rig.results import markdown_table, show
from .racks import CAPACITY_MIB, MEMORY_MIB, RACKS

# The bytes of a full frame for each byte of its TCP payload.
FRAME_OVERHEAD = 1514 / 1448


@dataclass(frozen=True)
class Result:
    client: str
    cache: str
    length: int
    # The time of each rack.
    seconds: list[float]
    origin: Traffic
    busy_cpus: float

    @property
    def size(self) -> str:
        return f"{self.length >> 20} MiB"

    def __str__(self) -> str:
        return f"{self.size}, {self.client} through {self.cache}: {max(self.seconds):.2f} s, {self.origin.requests} requests"


def markdown(results: list[Result], uplink_mbit_s: int) -> str:
    rows: dict[tuple[str, str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((result.size, result.client, result.cache), []).append(result)
    heads = ["file", "client", "cache in each rack", "last rack, seconds", "last rack, T", "median, T"]
    heads += ["copies from the origin", "requests at the origin", "busy CPUs"]
    caption = (
        f"### {RACKS} racks download a new file over uplinks of {uplink_mbit_s} Mbit/s; T is one transfer over one uplink\n\n"
        f"Nodes have {MEMORY_MIB} MiB of `memory` and a `disk` of {CAPACITY_MIB} MiB. "
        'The origin of boto3 has `kind = "s3"`, and the other one `honor_max_age = true`.\n\n'
    )
    return caption + markdown_table(heads, [[*title, *_cells(rounds, uplink_mbit_s)] for title, rounds in rows.items()])


def _cells(rounds: list[Result], uplink_mbit_s: int) -> list[str]:
    transfer_s = rounds[0].length * 8 * FRAME_OVERHEAD / (uplink_mbit_s * 1e6)
    return [
        show([max(result.seconds) for result in rounds], decimals=2),
        show([max(result.seconds) / transfer_s for result in rounds], decimals=2),
        show([statistics.median(result.seconds) / transfer_s for result in rounds], decimals=2),
        show([result.origin.body_bytes / result.length for result in rounds], decimals=2),
        show([result.origin.requests for result in rounds], decimals=0),
        show([result.busy_cpus for result in rounds], decimals=1),
    ]


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"
