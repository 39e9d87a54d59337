"""Installs the package in the guest, and operates its service."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ..rig.expectations import expect
from .guest import ATTACHMENT, Guest
from .hosts import Host

ADDRESS = "10.0.0.254"
CONFIG = "/etc/smartswitch/node.toml"
DROP_INS = "/etc/systemd/system/smartswitch.service.d"


def build_package(binary: Path, folder: Path) -> Path:
    package = folder / "smartswitch.deb"
    build = Path(__file__).resolve().parents[2] / "ops/package/build"
    subprocess.run([build, binary, package], env={**os.environ, "COMPRESSION": "none"}, stdout=subprocess.DEVNULL, check=True)
    return package


def install(guest: Guest, package: Path) -> None:
    """Installs the package, which is the guest's attachment, and leaves the service stopped."""
    guest.run(f"mkdir -p {DROP_INS}")
    guest.write(f"{DROP_INS}/slow-cpu.conf", "[Service]\nTimeoutStartSec=300s\n")
    guest.run(f"head -c {package.stat().st_size} {ATTACHMENT} >/tmp/node.deb; dpkg --install /tmp/node.deb; systemctl stop smartswitch")


def configure(guest: Guest, ports: dict[str, str | list[str]], node_keys: str = "", sections: str = "") -> None:
    """Writes the configuration of a switch. `ports` maps each name to a device, or to the members of a bond."""
    text = f'[node]\naddress = "{ADDRESS}/24"\n{node_keys}\n[dataplane]\ncores = [0]\nhost_interface = "ss0"\nidle_max_us = 5000\n'
    for name, device in ports.items():
        key = "device" if isinstance(device, str) else "bond"
        text += f'[[dataplane.port]]\nname = "{name}"\n{key} = {json.dumps(device)}\n'
    guest.write(CONFIG, text + sections)


@contextmanager
def drop_in(guest: Guest, path: str) -> Iterator[None]:
    guest.run(f"ln -s {path} {DROP_INS}/; systemctl daemon-reload")
    try:
        yield
    finally:
        guest.run(f"rm {DROP_INS}/{Path(path).name}; systemctl daemon-reload")


@contextmanager
def running(guest: Guest, restarts: int = 0) -> Iterator[Host]:
    """Runs the service, and yields the host behind its host interface. The node must stop cleanly, after exactly `restarts` restarts."""
    try:
        guest.run(f"smartswitch check {CONFIG}; systemctl start smartswitch")
        user = guest.run(f"stat -c %U /proc/{unit_property(guest, 'MainPID')}")
        expect(user == "smartswitch", f"the node runs as {user}")
        yield Host(guest, ADDRESS)
        expect_property(guest, "NRestarts", str(restarts))
    finally:
        guest.run("systemctl stop smartswitch")
    expect_property(guest, "Result", "success")


def unit_property(guest: Guest, name: str) -> str:
    return guest.run(f"systemctl show --no-pager --value --property {name} smartswitch")


def expect_property(guest: Guest, name: str, expected: str) -> None:
    found = unit_property(guest, name)
    expect(found == expected, f"the service has {name}={found} instead of {expected}")


def status(guest: Guest) -> Any:
    return json.loads(guest.run("timeout 30 busybox wget -qO- http://127.0.0.1:9311/api/status"))


def log_cursor(guest: Guest) -> str:
    return guest.run("journalctl --lines 1 --show-cursor | tail -n 1").removeprefix("-- cursor: ")


def log_after(guest: Guest, cursor: str) -> str:
    return guest.run(f"journalctl --sync; journalctl --unit smartswitch --output cat --cursor '{cursor}' | tail -n 100")
