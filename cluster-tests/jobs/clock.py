"""Starts servers with a wall clock that is two hours ahead. libfaketime makes a node hang at its start, so clock.c does that."""

import contextlib
import email.utils
import http.client
import time
from collections.abc import Iterator
from pathlib import Path

from ..rig.expectations import expect
from ..rig.sandbox import TIMEOUT_S, Sandbox, Shell

AHEAD_S = 2 * 3600


class Clock(Shell):
    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        source = Path(__file__).resolve().with_suffix(".c")
        self.run(f"cc -std=gnu23 -O2 -Wall -shared -fPIC -DAHEAD_S={AHEAD_S} -o clock.so '{source}' -ldl")

    @contextlib.contextmanager
    def ahead(self, *shells: Shell) -> Iterator[None]:
        """Moves the clock of the programs that these shells start within the block."""
        for shell in shells:
            shell.environment["LD_PRELOAD"] = str(self.home / "clock.so")
        try:
            yield
        finally:
            for shell in shells:
                del shell.environment["LD_PRELOAD"]


def expect_ahead(address: str, port: int) -> None:
    """Checks the `Date` of an HTTP server. A static binary ignores LD_PRELOAD, and its cache would only seem to stay warm."""
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/")
        date = email.utils.parsedate_to_datetime(connection.getresponse().headers["Date"])
    expect(date.timestamp() > time.time() + AHEAD_S - TIMEOUT_S, f"the clock of the server at {address}:{port} has not moved")
