"""Runs commands and threads on the machines of a lab. `ops/lab/hosts` has started the switches' hosts; all others are network namespaces."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..rig.expectations import expect

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / "ops/lab/bin"
LAB = Path(os.environ["LAB"])
# `ops/lab/hosts` removes this folder at its end.
SCRATCH = LAB / "hosts"
CLONE_NEWNET = 0x40000000


def namespace(machine: str) -> str:
    """`ops/lab/hosts` removes the namespaces with these names at its end."""
    return f"smartswitch-lab-{machine}"


def run(*command: str | Path) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    expect(result.returncode == 0, f"{command} has failed:\n{result.stdout}{result.stderr}")
    return result.stdout


def on(machine: str, script: str) -> str:
    """Runs a shell script, and returns its output."""
    return run(TOOLS / "on", machine, "sh", "-ec", script)


def start(machine: str, *command: str | Path) -> None:
    """Starts a server, which ends with the calling thread."""
    subprocess.Popen(["setpriv", "--pdeathsig", "KILL", TOOLS / "on", machine, *command], stdin=subprocess.DEVNULL)


@contextmanager
def inside(machine: str) -> Iterator[None]:
    """Moves the calling thread to a machine. The sockets that it opens meanwhile stay there."""
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace(machine)}") as other:
        expect(setns(other.fileno(), CLONE_NEWNET) == 0, f"cannot enter {machine}")
        try:
            yield
        finally:
            setns(own.fileno(), CLONE_NEWNET)


def processes(*hosts: str) -> list[str]:
    """Returns the process ids of the nodes, which change with each restart."""
    return [on(host, "systemctl show -p MainPID --value smartswitch") for host in hosts]
