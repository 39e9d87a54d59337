"""The virtual machine of ops/pci-guest, with a root shell on a serial port. It ends with the test's namespaces."""

import json
import os
import re
import shlex
import socket
import subprocess
from dataclasses import dataclass
from pathlib import Path

from ..rig.expectations import expect

IMAGE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "smartswitch/pci-guest"
# The block device from which the guest reads the attached file.
ATTACHMENT = "/dev/vdb"
# Maximum time for the boot, and for one command.
TIMEOUT_S = 600
# These units would only prolong the boot. Without the first, a driver is loaded only on request.
MASKED_UNITS = ["systemd-udev-trigger", "ldconfig", "systemd-journal-catalog-update", "systemd-journal-flush", "systemd-random-seed"]
KERNEL_OPTIONS = [
    "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests no_timer_check net.ifnames=0 hugepages=256 intel_iommu=on",
    *(f"systemd.mask={unit}.service" for unit in MASKED_UNITS),
]


@dataclass(frozen=True)
class Kernel:
    """The kernel of a suite of Debian, with further options for its command line."""

    suite: str
    options: str


class Guest:
    def __init__(self, folder: Path, kernel: Kernel, attachment: Path, devices: list[str]) -> None:
        """Boots the machine. `devices` has further options for QEMU. Changes to the disk are not saved."""
        self._shell, shell = socket.socketpair()
        monitor, qmp = socket.socketpair()
        options = f"""-accel tcg -machine q35 -cpu Westmere -m 2048 -nodefaults -display none -no-reboot -device intel-iommu,intremap=on
            -chardev socket,id=shell,fd={shell.fileno()} -serial file:console.log -serial chardev:shell
            -chardev socket,id=qmp,fd={qmp.fileno()} -mon qmp,mode=control""".split()
        options += ["-kernel", f"{IMAGE}/{kernel.suite}/vmlinuz", "-initrd", f"{IMAGE}/{kernel.suite}/initrd"]
        options += ["-append", " ".join([*KERNEL_OPTIONS, kernel.options])]
        for name, file in ("disk", IMAGE / "disk"), ("attachment", attachment):
            options += ["-drive", f"id={name},file={file},format=raw,if=none,snapshot=on", "-device", f"virtio-blk-pci,drive={name}"]
        with shell, qmp, (folder / "qemu.log").open("w") as log:
            command = ["qemu-system-x86_64", *options, *devices]
            sockets = [shell.fileno(), qmp.fileno()]
            self._qemu = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=sockets)
        self._shell.settimeout(TIMEOUT_S)
        monitor.settimeout(TIMEOUT_S)
        self._monitor = monitor.makefile("rw")
        self._read_reply()
        self._control("qmp_capabilities")

    def close(self) -> None:
        self._qemu.kill()
        self._qemu.wait()

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs a shell script up to its first error. Returns its exit status and its output."""
        self._shell.sendall(f"(set -e; eval {shlex.quote(script)}) </dev/null; echo @@$?\n".encode())
        return self._read_reply()

    def run(self, script: str) -> str:
        """Runs a shell script that must succeed, and returns its output."""
        status, output = self.attempt(script)
        expect(status == 0, f"`{script}` ended with {status}: {output}")
        return output

    def write(self, path: str, text: str) -> None:
        self.run(f"printf %s {shlex.quote(text)} >{path}")

    def set_link(self, device_id: str, is_up: bool) -> None:
        self._control("set_link", name=device_id, up=is_up)

    def _read_reply(self) -> tuple[int, str]:
        reply = b""
        while not (end := re.search(rb"@@(\d+)\n$", reply)):
            received = self._shell.recv(65536)
            if not received:
                raise EOFError("the guest has ended; see qemu.log and console.log")
            reply += received
        return int(end[1]), reply[: end.start()].decode(errors="replace").strip()

    def _control(self, command: str, **arguments: object) -> None:
        """Runs a command of the QEMU Machine Protocol. Events before its reply are skipped."""
        print(json.dumps({"execute": command, "arguments": arguments}), file=self._monitor, flush=True)
        while "return" not in (reply := json.loads(self._monitor.readline())):
            if "error" in reply:
                raise RuntimeError(f"QEMU refuses {command}: {reply}")
