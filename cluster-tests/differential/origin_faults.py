"""Chooses the fault of each of the origin's responses."""

import math
import random
import sys

from ..rig.origins import MIB
from .clock import now
from .direct import parse_range
from .files import File
from .settings import Fault

# The probability of each fault for one request.
PROBABILITIES = {Fault.RESET: 0.015, Fault.ERRORS: 0.004, Fault.STALL: 0.001, Fault.TRICKLE: 0.001}
# The probabilities for files above 2 MiB. These files get few requests, but have the most ways to fail.
LARGE_FILE_PROBABILITIES = {Fault.RESET: 0.05, Fault.ERRORS: 0.03, Fault.STALL: 0.01, Fault.TRICKLE: 0.01}
# The possible durations of a burst, in which all requests for one file get an error status.
BURST_DURATIONS_S = (0, 0, 1, 4)
# The minimum pause between two bursts for one file. Without it, they add up to more than the 10 s for which a node retries.
BURST_DISTANCE_S = 10


class OriginFaults:
    def __init__(self, enabled: frozenset[Fault]) -> None:
        self.enabled = enabled
        # The end of the latest burst of errors, by path.
        self.burst_ends: dict[str, float] = {}

    def choose(self, file: File, headers: dict[str, str], is_first_request: bool, choices: random.Random) -> Fault | None:
        """`is_first_request` says whether the request is the first one for its client."""
        since_burst_s = now() - self.burst_ends.get(file.path, -math.inf)
        if since_burst_s < 0:
            return Fault.ERRORS
        fault = self.draw(file, choices)
        if fault == Fault.ERRORS:
            if since_burst_s > BURST_DISTANCE_S:
                self.burst_ends[file.path] = now() + choices.choice(BURST_DURATIONS_S)
        elif is_uncacheable(file, headers) and not is_first_request:
            # No cache can resume an uncacheable body, so it breaks only where it would also break for direct access.
            return None
        return fault

    def draw(self, file: File, choices: random.Random) -> Fault | None:
        probabilities = LARGE_FILE_PROBABILITIES if file.versions[-1].length > 2 * MIB else PROBABILITIES
        for fault, probability in probabilities.items():
            if choices.random() < probability and fault in self.enabled:
                return fault
        return None


def is_uncacheable(file: File, headers: dict[str, str]) -> bool:
    if file.uncacheable:
        return True
    if file.has_ranges or "range" not in headers:
        return False
    # A 200 that is just as long as the requested range may be that range, or the whole file.
    return len(parse_range(headers["range"], sys.maxsize)) == file.versions[-1].length
