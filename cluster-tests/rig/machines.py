"""Machines as network namespaces on one switch, and their drives."""

import subprocess
from pathlib import Path

from .origins import HOST


def run(*command: object, text: str = "") -> str:
    """Runs a command with `text` as its input, and returns its output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, input=text, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise subprocess.SubprocessError(f"{' '.join(words)}: {done.stderr.strip()}")
    return done.stdout


def mount_tmpfs(path: Path, size: str) -> Path:
    path.mkdir()
    run("mount", "-t", "tmpfs", "-o", f"size={size}", "none", path)
    return path


def create_switch() -> None:
    run("ip", "-batch", "-", text=f"link set lo up\nlink add switch up type bridge\naddress add {HOST}/24 dev switch\n")


class Machine:
    """A network namespace. Its `eth0` is connected to the interface `port` of the switch."""

    def __init__(self, number: int, folder: Path) -> None:
        self.number, self.address, self.port = number, f"10.0.0.{number}", f"node{number}"
        self.home = folder / "memory" / f"node{number}"
        self.home.mkdir()
        self.network = self.home / "network"
        self.network.touch()
        run("unshare", f"--net={self.network}", "true")
        self.inside = ["nsenter", f"--net={self.network}"]
        run("ip", "link", "add", self.port, "master", "switch", "up", "type", "veth", "peer", "eth0", "netns", self.network)
        run(*self.inside, "ip", "-batch", "-", text=f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n")


class Drive:
    """An ext4 file system on a loop device, mounted at `path`."""

    def __init__(self, path: Path) -> None:
        self.path, self.image, self.cache = path, path.with_suffix(".image"), path / "cache"
        path.mkdir()
        run("mkfs.ext4", "-q", "-m0", "-Tlargefile", self.image, "8G")
        self.mount()

    def mount(self) -> None:
        run("mount", "-o", "loop,discard,noinit_itable", self.image, self.path)
