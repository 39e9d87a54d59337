"""The nodes under test: two peers in different racks, with the same settings for all jobs."""

import contextlib
import shutil
from pathlib import Path

from ..rig.sandbox import Sandbox
from ..rig.web.nodes import SHARED_PORT, Node, connected
from .job import Job

# The keys of every `[[origin]]`. The table's caption names them.
SETTINGS = ["honor_max_age = true", "remember_s = 60"]
# The disk cache of each node. The ranges of a split download may take a tenth of it.
CAPACITY_MIB = 4096


class Peers:
    def __init__(self, sandbox: Sandbox, binary: Path, jobs: list[Job]) -> None:
        self.first = Node(sandbox, binary, 1)
        self.second = Node(sandbox, binary, 2)
        self.nodes = [self.first, self.second]
        self.origins = "".join(map(_origin, jobs))
        for node in self.nodes:
            node.capacity_mib = CAPACITY_MIB

    def url(self, node: Node, job: Job) -> str:
        return f"http://{node.address}:{SHARED_PORT}/{job.hosts[0].name}"

    def running(self) -> contextlib.AbstractContextManager[None]:
        """Runs both nodes. Their disk caches outlast the block."""
        # `connected` creates a CA at each start, and cannot replace an existing one.
        shutil.rmtree(self.first.home / "pki", ignore_errors=True)
        return connected(self.first, self.second, lambda _: self.origins)

    def delete_caches(self) -> None:
        for node in self.nodes:
            shutil.rmtree(node.home / "disk", ignore_errors=True)


def _origin(job: Job) -> str:
    host = job.hosts[0]
    return "\n".join(["[[origin]]", f"name = '{host.name}'", f"url = '{host.url}/'", *SETTINGS, job.node_keys, ""])
