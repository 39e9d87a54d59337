"""Three nodes of one directory. Each has a network namespace, two drives for its cache, and a small file system for its other data."""

import http.client
import json
import os
import signal
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from .machines import Drive, Machine, create_switch, mount_tmpfs, run
from .origins import HOST, MEMCACHED_PORTS, POOLED_ORIGIN_PORT, Origins

NUMBERS = (1, 2, 3)
ADMIN_PORT, FILES_PORT, POOL_PORT = 9311, 9340, 11211
CLIENTS = 'clients = ["10.0.0.0/24"]'
STOP_S = 60


class Successor:
    """The process that an upgrade has started, with the methods of Popen. It is a child of the test, which is PID 1 of its namespace."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self.reaper = threading.Thread(target=self.reap, daemon=True)
        self.reaper.start()

    def reap(self) -> None:
        self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])

    def poll(self) -> int | None:
        return self.returncode

    def send_signal(self, number: int) -> None:
        os.kill(self.pid, number)

    def wait(self, timeout: float) -> int:
        self.reaper.join(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
        return self.returncode


class BaseNode(Machine):
    """A machine that runs the binary with the configuration in `file`."""

    def __init__(self, number: int, binary: Path, folder: Path) -> None:
        super().__init__(number, folder)
        self.binary, self.folder = binary, folder
        self.file, self.log = folder / f"node{number}.toml", folder / f"node{number}.log"
        # None while the node is meant to be down.
        self.process: subprocess.Popen[bytes] | Successor | None = None
        self.data = mount_tmpfs(self.home / "data", "256M")
        run(binary, "pki", "node", folder / "memory/pki", "--id", number)

    def __str__(self) -> str:
        return f"node {self.number}"

    def fabric_sections(self, rack: str) -> list[str]:
        """Returns the configuration of a member of the directory that the nodes NUMBERS found. It ends within `[content]`."""
        memory = self.folder / "memory"
        own = f"{memory}/pki/{self.number:016x}"
        peers = ", ".join(f'{{ id = "{peer}", address = "10.0.0.{peer}:6364" }}' for peer in NUMBERS if peer != self.number)
        return [
            f'[node]\nid = "{self.number}"\nrack = "{rack}"\ndata = "{self.data}"',
            f'[admin]\nlisten = "{self.address}:{ADMIN_PORT}"\nallow = ["10.0.0.0/24"]',
            f'[fabric]\nlisten = "{self.address}:6364"\npeer = [{peers}]',
            f'ca = "{memory}/pki/ca.crt"\ncertificate = "{own}.crt"\nkey = "{own}.key"',
            f"[directory]\nfounders = {json.dumps([str(number) for number in NUMBERS])}",
            f'[content]\nlisten = "{self.address}:{FILES_PORT}"\n{CLIENTS}',
        ]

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

    def upgrade(self) -> subprocess.Popen[bytes] | Successor:
        """Hands over to a new process, and returns the old one."""
        old, self.process = self.process, None
        self.process = Successor(json.loads(self.command("upgrade", "--json"))["pid"])
        return old

    def leave(self) -> None:
        process, self.process = self.process, None
        self.command("leave")
        if process.wait(STOP_S):
            raise subprocess.SubprocessError(f"{self} has ended with {process.returncode} after `leave`")

    def command_line(self, *words: object, binary: Path | None = None) -> list[str]:
        admin = f"http://{self.address}:{ADMIN_PORT}"
        return [*self.inside, "env", "-i", str(binary or self.binary), *map(str, words), "--admin", admin]

    def command(self, *words: object) -> str:
        """Runs a command of the node's own release on the node's machine."""
        return run(*self.command_line(*words))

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


class Node(BaseNode):
    """Node 1 has the origin `folder`, nodes 1 and 2 have `web`, and all have `pooled`. No fault restarts node 3, so a leak shows there."""

    def __init__(self, number: int, binary: Path, folder: Path) -> None:
        super().__init__(number, binary, folder)
        self.is_restarted = number != 3
        # True from the start of a partition until service is back.
        self.is_cut_off = False
        self.drives = [Drive(self.home / f"drive{index}") for index in range(2)]
        self.configure(0)

    def base_sections(self, rack: str) -> list[str]:
        """Returns the configuration without origins. It ends within `[[pool]]`."""
        caches = [str(drive.cache) for drive in self.drives]
        servers = ", ".join(f'{{ name = "{HOST}:{port}" }}' for port in MEMCACHED_PORTS)
        return [
            *self.fabric_sections(rack),
            f'memory = "64MiB"\ndisk = {json.dumps(caches if len(caches) > 1 else caches[0])}\ncapacity = "1GiB"',
            f'[[pool]]\nname = "pool"\nlisten = "{self.address}:{POOL_PORT}"\n{CLIENTS}\ncoherence = "fabric"\nserver = [{servers}]',
        ]

    def configure(self, variant: int) -> None:
        """Writes the configuration. Variants differ in a limit of the pool, and in an origin that nobody reads."""
        sections = [*self.base_sections(f"rack{self.number}"), f"max_connections = {1000 + variant}"]
        if self.number == 1:
            sections.append(f'[[origin]]\nname = "folder"\npath = "{self.folder}/memory/folder"')
        if self.number != 3:
            sections.append(f'[[origin]]\nname = "web"\nurl = "http://{HOST}/"')
        sections.append(f'[[origin]]\nname = "pooled"\nurl = "http://{HOST}:{POOLED_ORIGIN_PORT}/"\npool_disks = "row"')
        if variant:
            sections.append(f'[[origin]]\nname = "extra-{self.number}-{variant}"\nurl = "http://{HOST}:81/{variant}/"')
        self.file.write_text("\n".join(sections) + "\n")


def start_nodes[AnyNode: Node](
    binary: Path, folder: Path, create: Callable[[int, Path, Path], AnyNode] = Node
) -> tuple[list[AnyNode], Origins]:
    """Builds the network and the disks, and starts all servers. The disks are in memory, so that other programs do not slow them."""
    memory = mount_tmpfs(folder / "memory", "10G")
    create_switch()
    run(binary, "pki", "init", memory / "pki")
    nodes = [create(number, binary, folder) for number in NUMBERS]
    origins = Origins(memory / "folder")
    for node in nodes:
        node.start()
    return nodes, origins
