"""The byte counters of the switch."""

from pathlib import Path

from ..rig.machines import Machine


def sent_by_origin() -> int:
    return _transmitted("switch")


def received_by(machine: Machine) -> int:
    return _transmitted(machine.port)


def _transmitted(interface: str) -> int:
    counters = dict(line.strip().split(":") for line in Path("/proc/net/dev").read_text().splitlines()[2:])
    return int(counters[interface].split()[8])
