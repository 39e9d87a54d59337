"""Builds the racks of a setup with empty caches, and removes them afterwards."""

import contextlib
import signal
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from ..rig.machines import mount_tmpfs, run
from ..rig.sandbox import Sandbox, wait
from .cache import RACKS, Cache
from .nginx_cache import NginxCache
from .node_cache import NodeCache

SETUPS = ("default", "pooled", "nginx")
NUMBERS = range(1, RACKS + 1)
# Time for nodes to connect to the peers that they have found in the directory.
CONNECT_S = 2


@contextlib.contextmanager
def running(setup: str, sandbox: Sandbox, binary: Path) -> Iterator[Sequence[Cache]]:
    """Yields the cache of each rack. A failure ends the benchmark, and the end of its namespaces then cleans up."""
    folder = sandbox.new_home()
    # A node leaves a part of its file system free, so this is much larger than the disks.
    memory = mount_tmpfs(folder / "memory", "16G")
    with _nginx(sandbox, folder) if setup == "nginx" else _nodes(binary, folder, is_pooled=setup == "pooled") as caches:
        yield caches
    for cache in caches:
        run("ip", "link", "delete", cache.port)
    run("ip", "neighbour", "flush", "dev", "switch")
    run("umount", "--recursive", memory)


@contextlib.contextmanager
def _nginx(sandbox: Sandbox, folder: Path) -> Iterator[Sequence[Cache]]:
    caches = [NginxCache(number, folder) for number in NUMBERS]
    with contextlib.ExitStack() as stack:
        for cache in caches:
            stack.enter_context(cache.running(sandbox))
        yield caches


@contextlib.contextmanager
def _nodes(binary: Path, folder: Path, *, is_pooled: bool) -> Iterator[Sequence[Cache]]:
    run(binary, "pki", "init", folder / "memory/pki")
    nodes = [NodeCache(number, binary, folder, is_pooled=is_pooled) for number in NUMBERS]
    for node in nodes:
        node.start()
    for node in nodes:
        wait(f"{node} to find all nodes", node.is_ready)
    time.sleep(CONNECT_S)
    yield nodes
    for node in nodes:
        node.stop(signal.SIGKILL)
