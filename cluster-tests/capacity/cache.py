"""The cache of a rack: its size, and its interface for the benchmark."""

import abc
import contextlib

from ..rig.machines import Machine
from ..rig.origins import MIB

RACKS = 4
MEMORY_BYTES = 64 * MIB
# The minimum `capacity` of a node.
RAW_DISK_BYTES = 1024 * MIB
# A full disk of that capacity always holds 11 regions of 63 chunks.
USABLE_DISK_BYTES = 11 * 63 * MIB


class Cache(Machine, abc.ABC):
    """A machine that serves the origin's files below `/web`."""

    def reading(self, path: str, length: int) -> contextlib.AbstractContextManager[None]:
        """Surrounds each read. It does nothing, unless the benchmark has to evict for this cache."""
        return contextlib.nullcontext()

    @abc.abstractmethod
    def written_bytes(self) -> int:
        """Returns the bytes written to the disk since the start."""
