"""Belady's MIN: the cache that evicts the file whose next read is furthest away. It is optimal for files of equal length."""

import math
from collections import defaultdict

from .traces import Trace


def miss_ratio(trace: Trace, capacity_bytes: int) -> float:
    """Returns the minimum share of the measured reads that miss. The cache may start with any files of the warm-up."""
    # Rounding up keeps this a bound for caches that store parts of files.
    slots = math.ceil(capacity_bytes / trace.file_bytes)
    # The positions of each file's future reads. The next read is the last item.
    future: dict[str, list[float]] = defaultdict(lambda: [math.inf])
    for position, read in reversed(list(enumerate(trace.measured))):
        future[read.name].append(position)

    def next_read(name: str) -> float:
        return future[name][-1]

    cached = set(sorted({read.name for read in trace.warm_up}, key=next_read)[:slots])
    misses = 0
    for read in trace.measured:
        future[read.name].pop()
        misses += read.name not in cached
        cached.add(read.name)
        if len(cached) > slots:
            cached.remove(max(cached, key=next_read))
    return misses / len(trace.measured)
