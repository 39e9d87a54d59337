"""The CPU time of a server, and of the machine."""

import contextlib
import ctypes
import os
import time
from pathlib import Path

from .expectations import expect
from .sandbox import Shell


def cpu_seconds(server: Shell) -> float:
    """Returns the user and system time of all processes that run in the shell's home, with all their threads."""
    return sum(map(_read_cpu_clock, processes(server)))


def machine_cpu_seconds() -> float:
    """Returns the time for which all CPUs have been busy, with interrupts and the kernel's threads."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def processes(server: Shell) -> list[int]:
    """Returns the ids of the processes that run in the shell's home.

    nginx's cache loader is left out. It serves no request, and ends a minute after the start, so its counters would vanish from a sum.
    """
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        # A process that has ended has no working directory.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (process / "cwd").samefile(server.home) and b"cache loader" not in (process / "cmdline").read_bytes():
                pids.append(int(process.name))
    expect(pids, f"no server runs in {server.home}")
    return pids


def _read_cpu_clock(pid: int) -> float:
    # The times in /proc have steps of 10 ms, which is more than a hit may take.
    clock = ctypes.c_int()
    error = ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    expect(not error, f"process {pid} has no CPU clock")
    return time.clock_gettime(clock.value)
