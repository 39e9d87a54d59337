"""Assertions whose failure ends one check, and lets the others run."""

import time
from collections.abc import Callable

# Maximum time for a condition to become true. The emulated CPU is slow, and the machine may be busy.
TIMEOUT_S = 90
POLL_INTERVAL_S = 0.5


class Failure(Exception):
    """A check has failed, but the guest still works."""


def expect(condition: bool, message: str) -> None:
    if not condition:
        raise Failure(message)


def eventually(attempt: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    """Repeats `attempt` until it raises no `Failure`. After the timeout, its last failure is raised."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            attempt()
            return
        except Failure:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL_S)
