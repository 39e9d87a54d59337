"""The time of the test, in seconds since its start."""

import math
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

START = time.monotonic()
START_UTC = datetime.now(UTC)


def now() -> float:
    return time.monotonic() - START


def timestamp(moment: float) -> str:
    """Returns the time of day in UTC, as in the nodes' logs."""
    return (START_UTC + timedelta(seconds=moment)).time().isoformat("milliseconds")


@dataclass
class Period:
    """An interval of time. By default it starts now, and has not ended."""

    start: float = field(default_factory=now)
    end: float = math.inf

    def __str__(self) -> str:
        if self.end == math.inf:
            return f"{timestamp(self.start)} (ongoing)"
        return f"{timestamp(self.start)} ({self.end - self.start:.3f} s)"

    def overlaps(self, other: Period) -> bool:
        return self.start <= other.end and other.start <= self.end

    def extended_back(self, seconds: float) -> Period:
        return Period(self.start - seconds, self.end)
