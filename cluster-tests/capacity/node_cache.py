"""A node as the cache of a rack."""

import contextlib
import json
from pathlib import Path

from ..rig.expectations import expect
from ..rig.nodes import BaseNode
from ..rig.origins import HOST, MIB
from ..rig.sandbox import TIMEOUT_S
from .cache import MEMORY_BYTES, RACKS, RAW_DISK_BYTES, Cache

# The threads that write new and rescued chunks. The counter of the whole process would include writes to sockets.
STORE_THREADS = ("store-write", "store-evict")


class NodeCache(BaseNode, Cache):
    def __init__(self, number: int, binary: Path, folder: Path, *, is_pooled: bool) -> None:
        super().__init__(number, binary, folder)
        self.is_pooled = is_pooled
        sections = [
            *self.fabric_sections(f"site/row/rack{number}"),
            f'memory = "{MEMORY_BYTES // MIB}MiB"\ndisk = "{self.home}/cache"\ncapacity = "{RAW_DISK_BYTES // MIB}MiB"',
            f'[[origin]]\nname = "web"\nurl = "http://{HOST}/"',
            'pool_disks = "row"\n' if is_pooled else "",
        ]
        self.file.write_text("\n".join(sections))

    def is_ready(self) -> bool:
        """Returns whether the node uses its disk, and finds all nodes in the directory and in its disk pool."""
        expect(self.process and self.process.poll() is None, f"{self} has ended: {self.log.read_text()[-1000:]}")
        try:
            content = json.loads(self.ask("/api/status", TIMEOUT_S)).get("content")
            nodes = json.loads(self.ask("/api/directory", TIMEOUT_S))["nodes"]
        except ConnectionError:
            return False
        if not content or content["store"]["disk"]["bypassed"] or len(nodes) < RACKS:
            return False
        return not self.is_pooled or [pool["nodes"] for pool in content["disk_pools"]] == [RACKS]

    def written_bytes(self) -> int:
        assert self.process
        written = []
        for thread in Path(f"/proc/{self.process.pid}/task").iterdir():
            # Other threads may end at any time.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().startswith(STORE_THREADS):
                    counters = dict(line.split(":") for line in (thread / "io").read_text().splitlines())
                    written.append(int(counters["wchar"]))
        expect(written, f"{self} has no I/O counters of threads named {STORE_THREADS}")
        return sum(written)
