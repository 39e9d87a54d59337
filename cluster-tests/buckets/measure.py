"""Takes each reader through its four paths, with new nodes for each reader and round."""

from collections.abc import Iterator
from pathlib import Path

from ..rig.buckets import readers
from ..rig.buckets.fleet import new_fleet
from ..rig.buckets.readers import Route
from ..rig.buckets.store import HOST, Store
from ..rig.link import FAR_HTTP1, Link
from ..rig.sandbox import Sandbox
from .table import DIRECT, Result

# The round trip of the link to the store.
ROUND_TRIP_S = 0.025
# The cap for each connection of the store.
CAP_MB_S = 90
# Time without a packet on the link that ends a measurement.
IDLE_S = 0.3
# The number of untimed jobs in which the JVM compiles S3A's code.
JVM_WARM_UP_JOBS = 5


def measure_all(folder: Path, binary: Path, names: list[str], runs: int) -> Iterator[Result]:
    """Raises `Failure` if a reader fails, or if its result is wrong."""
    sandbox = Sandbox(folder, [HOST])
    sandbox.relocate({HOST: FAR_HTTP1})
    link = Link(sandbox, ROUND_TRIP_S)
    store = Store(sandbox, link.far)
    with store.running("0.0.0.0"), readers.running(store) as jobs:
        store.add_tables()
        link.cap(CAP_MB_S)
        alice = store.temporary_credentials("alice")

        # No timed job is the first to load its libraries, or to read the store's files.
        for name in names:
            for _ in range(JVM_WARM_UP_JOBS if name == "s3a" else 1):
                jobs.read(name, Route(alice, None))
        link.wait_until_idle(IDLE_S)
        store.new_requests()

        for name in names * runs:
            with new_fleet(sandbox, binary, "http") as (node, other_node):
                paths = {DIRECT: None, "first run": node, "second run": node, "then at the other node": other_node}
                for path, proxy in paths.items():
                    seconds = jobs.read(name, Route(alice, proxy))
                    link.wait_until_idle(IDLE_S)
                    yield Result(name, path, seconds, store.new_requests())
