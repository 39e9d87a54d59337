"""The files, and the order in which clients read them."""

import itertools
import math
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

KIB = 1 << 10
MIB = 1 << 20
LARGE_BYTES = 64 * MIB
SMALL_BYTES = 18_000
ZIPF_EXPONENT = 0.9


@dataclass(frozen=True)
class File:
    name: str
    length: int

    @property
    def path(self) -> str:
        return f"/{self.length}/{self.name}"


@dataclass(frozen=True)
class Read:
    file: File
    # The offsets of a range request, or None for the whole file.
    offsets: range | None = None

    @property
    def length(self) -> int:
        return len(self.offsets) if self.offsets else self.file.length


@dataclass(frozen=True)
class Workload:
    title: str
    files: list[File]
    pattern: Callable[[list[File], random.Random], Iterator[Read]]
    readers: int
    # The number of reads that one run of the client gets.
    batch_reads: int
    # The number of batches before the first measurement. They replace the files of the previous workload in memory.
    warm_up_batches: int

    def batches(self) -> Iterator[tuple[Read, ...]]:
        """Returns endless batches, which are the same in each call."""
        return itertools.batched(self.pattern(self.files, random.Random(0)), self.batch_reads, strict=True)


def workloads(scale: float) -> dict[str, Workload]:
    def scaled(count: int) -> int:
        return math.ceil(count * scale)

    large = [File(f"large-{number}", LARGE_BYTES) for number in range(scaled(48))]
    small = [File(f"small-{number}", SMALL_BYTES) for number in range(scaled(100_000))]
    # The lengths are 10 KB times a power of two, so the origin needs only a few files.
    mixed = [File(f"medium-{number}", 10_000 << (number % 7)) for number in range(scaled(2000))]
    mixed += [File(f"big-{number}", 1_280_000 << (number % 4)) for number in range(scaled(84))]
    mixed += large[-scaled(16) :]
    random.Random(3).shuffle(mixed)
    ranges = partial(_ranges, least=64 * KIB, most=8 * MIB)
    return {
        "hot": Workload("512 MiB, read again and again", large[: scaled(8)], _epochs, 4, scaled(16), warm_up_batches=6),
        "large": Workload("large files, mostly from disk", large, _epochs, 4, scaled(16), warm_up_batches=3),
        "ranges": Workload("ranges of 64 KiB to 8 MiB", large, ranges, 16, scaled(600), warm_up_batches=2),
        "zipf": Workload("a Zipf mix", mixed, _zipf, 16, scaled(1500), warm_up_batches=4),
        "small": Workload("files of 18 KB", small, _epochs, 32, scaled(10_000), warm_up_batches=5),
    }


def _epochs(files: list[File], source: random.Random) -> Iterator[Read]:
    while True:
        yield from map(Read, source.sample(files, len(files)))


def _ranges(files: list[File], source: random.Random, least: int, most: int) -> Iterator[Read]:
    while True:
        file = source.choice(files)
        length = round(least * (most / least) ** source.random())
        start = source.randrange(file.length - length)
        yield Read(file, range(start, start + length))


def _zipf(files: list[File], source: random.Random) -> Iterator[Read]:
    weights = [rank**-ZIPF_EXPONENT for rank in range(1, len(files) + 1)]
    while True:
        yield from map(Read, source.choices(files, weights, k=len(files)))
