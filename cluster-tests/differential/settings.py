"""The faults and the origins that a run can choose from."""

import random
from dataclasses import dataclass
from enum import StrEnum

# The lifetime of the files that have one.
MAX_AGE_S = 4
# The value of `remember_s` for the origins with lifetimes.
REMEMBER_S = 3
# In a private store, each folder below this one has its own permit.
SETS = "/lake/sets/"
# In a private store, `immutable_paths` covers all files but those with this name.
MUTABLE_NAME = "labels.csv"


class Fault(StrEnum):
    # Faults of files and tokens.
    CHANGE = "change"
    EXPIRE = "expire"
    REPLICAS = "replicas"
    NO_RANGES = "no-ranges"
    UNCACHEABLE = "uncacheable"
    # Faults of the origin's responses.
    RESET = "reset"
    ERRORS = "errors"
    STALL = "stall"
    TRICKLE = "trickle"
    # The origin refuses an upload.
    REFUSE = "refuse"
    # Faults of nodes.
    KILL = "kill"
    FREEZE = "freeze"
    UPGRADE = "upgrade"


@dataclass(frozen=True)
class Origin:
    """An `[[origin]]` section that all nodes have."""

    name: str
    port: int
    has_lifetimes: bool = False
    is_pooled: bool = False
    trusts_peers: bool = False


ORIGINS = [
    Origin("plain", 8001),
    Origin("lifetimes", 8002, has_lifetimes=True),
    Origin("pooled", 8003, is_pooled=True),
    Origin("pooled-lifetimes", 8004, has_lifetimes=True, is_pooled=True, trusts_peers=True),
]
# The private stores. Each run has both. A node listens for a store on the store's own port number.
STORES = [
    Origin("store", 8005, has_lifetimes=True),
    Origin("pooled-store", 8006, has_lifetimes=True, is_pooled=True),
]


@dataclass(frozen=True)
class Settings:
    seed: int
    requests: int
    faults: frozenset[Fault]
    origins: list[Origin]

    def choices(self, purpose: str) -> random.Random:
        """Returns a random generator that depends only on the seed and on `purpose`."""
        return random.Random(f"{self.seed} {purpose}")
