"""Assertions, and the wait for a condition, for all Python programs."""

import time
from collections.abc import Callable
from typing import TypeVar

Value = TypeVar("Value")


class Failure(Exception):
    """An expectation does not hold. A program may report it, and go on with its next check."""


class Timeout(Failure, TimeoutError):
    """A condition has not become true in time."""


def expect(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


def wait(
    what: str,
    condition: Callable[[], Value],
    *,
    timeout_s: float,
    interval_s: float,
    tolerated: tuple[type[Exception], ...] = (),
) -> Value:
    """Polls until `condition` returns a true value, and returns that value.

    An exception in `tolerated` says why the condition does not hold yet, and the `Timeout` quotes it. Any other ends the wait at once.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        cause = None
        try:
            if value := condition():
                return value
        except tolerated as error:
            cause = error
        if time.monotonic() > deadline:
            reason = f": {cause}" if cause else ""
            raise Timeout(f"waited {timeout_s} s for {what}{reason}") from cause
        time.sleep(interval_s)
