"""Three nodes of one directory. Each has a network namespace, an ext4 disk for its cache, and a small file system for its other data."""

import http.client
import json
import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from origins import HOST, MEMCACHED_PORTS, Origins

NUMBERS = (1, 2, 3)
ADMIN_PORT, FILES_PORT, POOL_PORT = 9311, 9340, 11211
STOP_S = 60
AnyNode = TypeVar("AnyNode", bound="Node")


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


class Node:
    """Node 1 has the folder, and nodes 1 and 2 have the HTTP origin. Node 3 is never restarted, so a leak shows there."""

    def __init__(self, number: int, binary: Path, folder: Path) -> None:
        self.number, self.binary, self.folder = number, binary, folder
        self.address, self.is_restarted = f"10.0.0.{number}", number != 3
        self.file, self.log = folder / f"node{number}.toml", folder / f"node{number}.log"
        # None while the node is meant to be down.
        self.process: subprocess.Popen[bytes] | None = None
        # True from the start of a partition until service is back.
        self.is_cut_off = False
        home = folder / "memory" / f"node{number}"
        self.disk, self.image = home / "disk", home / "image"
        self.disk.mkdir(parents=True)
        self.data = mount_tmpfs(home / "data", "256M")
        run("mkfs.ext4", "-q", "-m0", "-Tlargefile", self.image, "8G")
        self.mount()
        network = home / "network"
        network.touch()
        run("unshare", f"--net={network}", "true")
        self.inside = ["nsenter", f"--net={network}"]
        run("ip", "link", "add", f"node{number}", "master", "switch", "up", "type", "veth", "peer", "eth0", "netns", network)
        run(*self.inside, "ip", "-batch", "-", text=f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n")
        run(binary, "pki", "node", folder / "memory/pki", "--id", number)
        self.configure(0)

    def __str__(self) -> str:
        return f"node {self.number}"

    def mount(self) -> None:
        run("mount", "-o", "loop,discard,noinit_itable", self.image, self.disk)

    def base_sections(self, rack: str) -> list[str]:
        """Returns the configuration without origins. It ends within `[[pool]]`, and all releases accept it."""
        memory, clients = self.folder / "memory", 'clients = ["10.0.0.0/24"]'
        own = f"{memory}/pki/{self.number:016x}"
        peers = ", ".join(f'{{ id = "{peer}", address = "10.0.0.{peer}:6364" }}' for peer in NUMBERS if peer != self.number)
        servers = ", ".join(f'{{ name = "{HOST}:{port}" }}' for port in MEMCACHED_PORTS)
        return [
            f'[node]\nid = "{self.number}"\nrack = "{rack}"\ndata = "{self.data}"',
            f'[admin]\nlisten = "{self.address}:{ADMIN_PORT}"\nallow = ["10.0.0.0/24"]',
            f'[fabric]\nlisten = "{self.address}:6364"\npeer = [{peers}]',
            f'ca = "{memory}/pki/ca.crt"\ncertificate = "{own}.crt"\nkey = "{own}.key"',
            f"[directory]\nfounders = {json.dumps([str(number) for number in NUMBERS])}",
            f'[content]\nlisten = "{self.address}:{FILES_PORT}"\n{clients}',
            f'memory = "64MiB"\ndisk = "{self.disk}/cache"\ncapacity = "1GiB"',
            f'[[pool]]\nname = "pool"\nlisten = "{self.address}:{POOL_PORT}"\n{clients}\nserver = [{servers}]',
        ]

    def configure(self, variant: int) -> None:
        """Writes the configuration. Variants differ in a limit of the pool, and in an origin that nobody reads."""
        sections = [*self.base_sections(f"rack{self.number}"), f"max_connections = {1000 + variant}"]
        if self.number == 1:
            sections.append(f'[[origin]]\nname = "folder"\npath = "{self.folder}/memory/folder"')
        if self.number != 3:
            sections.append(f'[[origin]]\nname = "web"\nurl = "http://{HOST}/"')
        if variant:
            sections.append(f'[[origin]]\nname = "extra-{self.number}-{variant}"\nurl = "http://{HOST}:81/{variant}/"')
        self.file.write_text("\n".join(sections) + "\n")

    def start(self) -> None:
        command = [*self.inside, self.binary, "run", "--config", self.file]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]}, start_new_session=True)

    def send(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        process, self.process = self.process, None
        process.send_signal(number)
        expected = 0 if number == signal.SIGTERM else -number
        if process.wait(STOP_S) != expected:
            raise subprocess.SubprocessError(f"{self} has ended with {process.returncode} after {number.name}")

    def ask(self, path: str, timeout_s: float) -> bytes:
        """Gets a page of the admin server."""
        connection = http.client.HTTPConnection(self.address, ADMIN_PORT, timeout=timeout_s)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(f"{path}: {response.status} {response.read(100)!r}")
            return response.read()
        finally:
            connection.close()


def start_nodes(binary: Path, folder: Path, create: Callable[[int, Path, Path], AnyNode] = Node) -> tuple[list[AnyNode], Origins]:
    """Builds the network and the disks, and starts all servers. The disks are in memory, so that other programs do not slow them."""
    memory = mount_tmpfs(folder / "memory", "6G")
    run("ip", "-batch", "-", text=f"link set lo up\nlink add switch up type bridge\naddress add {HOST}/24 dev switch\n")
    run(binary, "pki", "init", memory / "pki")
    nodes = [create(number, binary, folder) for number in NUMBERS]
    origins = Origins(memory / "folder")
    for node in nodes:
        node.start()
    return nodes, origins
