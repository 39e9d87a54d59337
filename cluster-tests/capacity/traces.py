"""The workloads. Each gets a random source and the usable bytes of one disk, and returns its reads."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

from ..rig.origins import MIB
from .cache import RACKS, USABLE_DISK_BYTES

FILE_BYTES = 4 * MIB
# A file of this length has three slices, whose owners may differ.
LARGE_FILE_BYTES = 40 * MIB
ZIPF_EXPONENT = 0.9


class Read(NamedTuple):
    rack: int
    name: str


@dataclass(frozen=True)
class Trace:
    warm_up: list[Read]
    measured: list[Read]
    file_bytes: int = FILE_BYTES


def epochs_one_rack(random: Random, disk_bytes: float) -> Trace:
    """One rack reads three quarters of the space of all disks, in a new order in each epoch."""
    reads = [Read(0, name) for name in _files("data", 0.75 * RACKS * disk_bytes)]
    return Trace(_epochs(random, reads, 1), _epochs(random, reads, 3))


def epochs_split(random: Random, disk_bytes: float) -> Trace:
    """Large files take three quarters of the space of all disks. Each epoch deals them to the racks anew."""
    names = _files("data", 0.75 * RACKS * disk_bytes, LARGE_FILE_BYTES)

    def epoch() -> list[Read]:
        return _deal(random.sample(names, len(names)))

    return Trace(epoch(), epoch() + epoch(), LARGE_FILE_BYTES)


def epochs_too_large(random: Random, disk_bytes: float) -> Trace:
    """The racks share epochs over twice the space of all disks."""
    reads = _deal(_files("data", 2 * RACKS * disk_bytes))
    return Trace(_epochs(random, reads, 1), _epochs(random, reads, 1))


def epochs_small(random: Random, disk_bytes: float) -> Trace:
    """The files take half of one disk, and each rack reads all of them in each epoch."""
    reads = [Read(rack, name) for name in _files("data", disk_bytes / 2) for rack in range(RACKS)]
    return Trace(_epochs(random, reads, 1), _epochs(random, reads, 7))


def scan(random: Random, disk_bytes: float) -> Trace:
    """Each rack has a hot set of a quarter of its disk. Between two reads of it, the racks scan more new files than all disks hold."""
    hot = _deal(_files("hot", RACKS * disk_bytes / 4))
    measured: list[Read] = []
    for turn in range(2):
        measured += _deal(_files(f"scan{turn}", 1.25 * RACKS * disk_bytes)) + _epochs(random, hot, 1)
    return Trace(_epochs(random, hot, 3), measured)


def zipf(random: Random, disk_bytes: float) -> Trace:
    """All racks read by one Zipf distribution, over four times the space of all disks. The warm-up is long enough to fill them."""
    names = _files("data", 4 * RACKS * disk_bytes)
    weights = [rank**-ZIPF_EXPONENT for rank in range(1, len(names) + 1)]
    reads = _deal(random.choices(names, weights, k=len(names)))
    warm_up = len(reads) * 2 // 3
    return Trace(reads[:warm_up], reads[warm_up:])


WORKLOADS: dict[str, Callable[[Random, float], Trace]] = {
    "epochs-one-rack": epochs_one_rack,
    "epochs-split": epochs_split,
    "epochs-too-large": epochs_too_large,
    "epochs-small": epochs_small,
    "scan": scan,
    "zipf": zipf,
}


def generate(workload: str, scale: float) -> Trace:
    """Returns the same reads in every run."""
    return WORKLOADS[workload](Random(workload), USABLE_DISK_BYTES * scale)


def _files(prefix: str, total_bytes: float, file_bytes: int = FILE_BYTES) -> list[str]:
    return [f"{prefix}-{number}" for number in range(max(1, round(total_bytes / file_bytes)))]


def _deal(names: list[str]) -> list[Read]:
    return [Read(index % RACKS, name) for index, name in enumerate(names)]


def _epochs(random: Random, reads: list[Read], count: int) -> list[Read]:
    return [read for _ in range(count) for read in random.sample(reads, len(reads))]
