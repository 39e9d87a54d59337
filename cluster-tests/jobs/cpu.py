"""The CPU time of a server."""

import contextlib
import ctypes
import time
from pathlib import Path

from ..rig.expectations import expect
from ..rig.sandbox import Shell


def cpu_seconds(server: Shell) -> float:
    """Returns the user and system time of all processes that run in the shell's home, with all their threads."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        # A process that has ended has no working directory.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (process / "cwd").samefile(server.home):
                pids.append(int(process.name))
    expect(pids, f"no server runs in {server.home}")
    return sum(map(_read_cpu_clock, pids))


def _read_cpu_clock(pid: int) -> float:
    # The times in /proc have steps of 10 ms, which is more than a hit may take.
    clock = ctypes.c_int()
    error = ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    expect(not error, f"process {pid} has no CPU clock")
    return time.clock_gettime(clock.value)
