"""Replays a trace, and measures the cost of its reads after the warm-up."""

import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from ..rig.origins import MIB
from ..rig.sandbox import wait
from . import belady, traffic
from .cache import MEMORY_BYTES, RACKS, RAW_DISK_BYTES, Cache
from .client import download
from .summary import Result
from .traces import Read, Trace

# Concurrent reads in all racks together.
READERS = 4
# The disks are idle if they write less than a chunk in this time.
IDLE_S = 0.5


def measure(workload: str, setup: str, trace: Trace, caches: Sequence[Cache]) -> Result:
    _replay(trace.warm_up, trace.file_bytes, caches)
    before = _counters(caches)
    seconds = _replay(trace.measured, trace.file_bytes, caches)
    read_bytes = len(trace.measured) * trace.file_bytes
    origin, received, written = ((end - start) / read_bytes for start, end in zip(before, _counters(caches), strict=True))
    bound = belady.miss_ratio(trace, RACKS * (RAW_DISK_BYTES + MEMORY_BYTES))
    return Result(workload, setup, read_bytes, origin, max(0, received - origin), written, seconds, bound)


def _replay(reads: list[Read], file_bytes: int, caches: Sequence[Cache]) -> float:
    """Starts the reads in their order, and returns the seconds until the last has ended."""
    start = time.monotonic()
    with ThreadPoolExecutor(READERS) as readers:
        list(readers.map(lambda read: download(caches[read.rack], read.name, file_bytes), reads))
    return time.monotonic() - start


def _counters(caches: Sequence[Cache]) -> tuple[int, int, int]:
    """Waits for queued writes. Returns the bytes that the origin has sent, that racks have received, and that disks have written."""

    def written() -> int:
        return sum(cache.written_bytes() for cache in caches)

    def is_idle() -> bool:
        before = written()
        time.sleep(IDLE_S)
        return written() - before < MIB

    wait("the disks to become idle", is_idle)
    return traffic.sent_by_origin(), sum(map(traffic.received_by, caches)), written()
