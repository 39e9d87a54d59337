"""The measurements, as a Markdown table and as JSON."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass

from ..rig.results import markdown_table, show, show_ratios
from .caches import LIMIT_MIB

CAPTION = f"""### Hits under a memory limit of {LIMIT_MIB} MiB; CPU time is in seconds per GB

The node has `disk`, `[content.tls]` and `honor_max_age = true`, and the default `memory`. Both caches use CUBIC.
A ratio is the node's figure divided by nginx's.
"""


@dataclass
class Sample:
    """One cache's measurement in one round."""

    body_bytes: int = 0
    seconds: float = 0
    cpu_seconds: float = 0
    machine_cpu_seconds: float = 0
    drive_bytes: int = 0

    def gb_per_s(self) -> float:
        return self.body_bytes / 1e9 / self.seconds

    def cpu_s_per_gb(self) -> float:
        return self.cpu_seconds / self.body_bytes * 1e9

    def machine_cpu_s_per_gb(self) -> float:
        return self.machine_cpu_seconds / self.body_bytes * 1e9

    def drive_share(self) -> float:
        return self.drive_bytes / self.body_bytes


@dataclass(frozen=True)
class Result:
    workload: str
    readers: int
    tls: bool
    node: Sample
    nginx: Sample

    def __str__(self) -> str:
        speed = f"{self.node.gb_per_s():.2f} GB/s (nginx {self.nginx.gb_per_s():.2f})"
        cpu_time = f"{self.node.cpu_s_per_gb():.2f} s/GB (nginx {self.nginx.cpu_s_per_gb():.2f})"
        return f"{self.workload}{', TLS' if self.tls else ''}: {speed}, {cpu_time}"


def markdown(results: list[Result]) -> str:
    rows: dict[tuple[str, str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((result.workload, "TLS" if result.tls else "plain", str(result.readers)), []).append(result)
    heads = ["workload", "connections", "readers"]
    heads += ["GB/s", "nginx", "speed ratio"]
    heads += ["CPU time of the cache", "nginx", "CPU ratio"]
    heads += ["CPU time of the machine", "nginx", "machine ratio"]
    heads += ["bytes from the drive for each byte", "nginx"]
    return CAPTION + "\n" + markdown_table(heads, [[*title, *_cells(rounds)] for title, rounds in rows.items()])


def _cells(rounds: list[Result]) -> list[str]:
    def both(figure: Callable[[Sample], float]) -> tuple[list[float], list[float]]:
        return [figure(result.node) for result in rounds], [figure(result.nginx) for result in rounds]

    cells = []
    for node, nginx in map(both, [Sample.gb_per_s, Sample.cpu_s_per_gb, Sample.machine_cpu_s_per_gb]):
        cells += [show(node, decimals=2), show(nginx, decimals=2), show_ratios(node, nginx)]
    return cells + [show(shares, decimals=2) for shares in both(Sample.drive_share)]


def as_json(results: list[Result]) -> str:
    return json.dumps([asdict(result) for result in results], indent=2) + "\n"
