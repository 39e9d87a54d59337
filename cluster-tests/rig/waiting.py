"""Repeats assertions until they hold."""

from collections.abc import Callable

from .expectations import Failure, wait

# Maximum time for a condition to become true. The emulated CPU is slow, and the machine may be busy.
TIMEOUT_S = 90
POLL_INTERVAL_S = 0.5


def eventually(attempt: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    """Repeats `attempt` until it raises no `Failure`. The `Timeout` quotes its last failure."""

    def succeeds() -> bool:
        attempt()
        return True

    wait("a check to pass", succeeds, timeout_s=timeout_s, interval_s=POLL_INTERVAL_S, tolerated=(Failure,))
