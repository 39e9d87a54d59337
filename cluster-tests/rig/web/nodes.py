"""The nodes under test: one with `--mirror`, and two connected ones with the same origins."""

import contextlib
import http.client
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

from ..expectations import expect
from ..sandbox import TIMEOUT_S, Sandbox, Shell, wait
from . import settings

SHARED_PORT = 9340
ADMIN_PORT = 9000
FABRIC_PORT = 9001
# The minimum size of a disk cache.
CAPACITY_MIB = 1024
# The default would follow the machine, and could exceed the disk.
MEMORY_MIB = 256


@dataclass(frozen=True)
class Mirror:
    # The value of `--mirror`.
    argument: str
    # The end of the origin's name, such as `-2` for the second mirror of a host.
    suffix: str = ""

    @property
    def url(self) -> SplitResult:
        text = self.argument.rpartition("=")[2]
        return urlsplit(text if "://" in text else f"https://{text}")

    @property
    def host(self) -> str:
        return self.url.hostname or ""

    @property
    def name(self) -> str:
        return self.host + self.suffix


class Node(Shell):
    """A node at a loopback address of its own. Its disk cache outlasts a run."""

    def __init__(self, sandbox: Sandbox, binary: Path, number: int) -> None:
        self.capacity_mib = CAPACITY_MIB
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox, self.binary, self.number = sandbox, binary, number
        self.address = f"127.0.{number}.1"
        self.settings: dict[Mirror, settings.Settings] = {}

    def running(self, *options: str) -> contextlib.AbstractContextManager[None]:
        return self.serve(self.sandbox.as_node([str(self.binary), "run", *options]), ready="ready:")

    @contextlib.contextmanager
    def mirroring(self, mirrors: list[Mirror]) -> Iterator[None]:
        options = [f"--mirror={mirror.argument}" for mirror in mirrors]
        options += [f"--memory={MEMORY_MIB}MiB", f"--capacity={CAPACITY_MIB}MiB"]
        with self.running(*options, f"--admin={self.address}:{ADMIN_PORT}", f"--data={self.home}/data"):
            wait("the printed settings", lambda: "The cache has" in self.read("log"))
            self.settings = dict(zip(mirrors, settings.parse(self.read("log")), strict=True))
            yield

    def command(self, arguments: str) -> str:
        """Returns the shell command `smartswitch ARGUMENTS` for this node."""
        return f"'{self.binary}' {arguments} --admin {self.address}:{ADMIN_PORT}"

    def presets(self) -> set[str]:
        """Returns all presets of the binary, which it lists when it gets an unknown one."""
        message = self.run(f"! '{self.binary}' run --mirror unknown=files.example")
        expect("the presets are " in message, f"the binary lists no presets: {message}")
        return set(message.partition("the presets are ")[2].strip().split(", "))

    def free_disk_mib(self) -> int:
        """Returns the space in the free regions of the disk cache."""
        metrics = self.get("/metrics", ADMIN_PORT)[1].decode()
        disk = dict(re.findall(r"^smartswitch_content_disk_(capacity|used)_bytes (\d+)$", metrics, re.MULTILINE))
        return (int(disk["capacity"]) - int(disk["used"])) >> 20

    def get(self, path: str, port: int = SHARED_PORT) -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(self.address, port, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()


@contextlib.contextmanager
def peers_like(model: Node) -> Iterator[tuple[Node, Node]]:
    """Runs two connected nodes with the origins and ports of `model`. So its printed settings fit them, but for the address."""
    first, second = (Node(model.sandbox, model.binary, number) for number in [1, 2])
    for node in [first, second]:
        for mirror, printed in model.settings.items():
            node.settings[mirror] = replace(printed, text=printed.text.replace(model.address, node.address))
    with connected(first, second, lambda node: "".join(_origin(node, mirror) for mirror in node.settings)):
        yield first, second


@contextlib.contextmanager
def connected(first: Node, second: Node, origins: Callable[[Node], str]) -> Iterator[None]:
    """Runs the nodes 1 and 2 as peers in two racks. `origins` returns the `[[origin]]` sections of a node."""
    first.run(*(f"'{first.binary}' pki {arguments}" for arguments in ["init pki", "node pki --id 1", "node pki --id 2"]))
    for node, peer in [(first, second), (second, first)]:
        node.write("folder/file", "")
        node.write("node.toml", _configuration(node, peer, first.home / "pki") + origins(node))
    with first.running("--config=node.toml"), second.running("--config=node.toml"):
        wait("the peers to know each other", lambda: first.get("/folder-2/file")[0] == second.get("/folder-1/file")[0] == 200)
        yield


def _configuration(node: Node, peer: Node, pki: Path) -> str:
    return f"""
        node = {{ id = '{node.number}', rack = 'r{node.number}', data = '{node.home}/data' }}
        admin.listen = '{node.address}:{ADMIN_PORT}'
        directory.founders = ['1']
        [fabric]
        listen = '{node.address}:{FABRIC_PORT}'
        ca = '{pki}/ca.crt'
        certificate = '{pki}/{node.number:016x}.crt'
        key = '{pki}/{node.number:016x}.key'
        peer = [{{ id = '{peer.number}', address = '{peer.address}:{FABRIC_PORT}' }}]
        [content]
        listen = '{node.address}:{SHARED_PORT}'
        disk = '{node.home}/disk'
        capacity = '{node.capacity_mib}MiB'
        [[origin]]
        name = 'folder-{node.number}'
        path = '{node.home}/folder'
    """


def _origin(node: Node, mirror: Mirror) -> str:
    printed = node.settings[mirror]
    # The printed server may be another host, as for Docker Hub. The origin of a Python index is the folder above it.
    url = mirror.url.geturl().replace(mirror.host, urlsplit(printed.server).netloc).removesuffix("/simple/")
    own_ports = set(re.findall(rf"{node.address}:(\d+)", printed.text)) - {str(SHARED_PORT)}
    listen = "".join(f"listen = '{node.address}:{port}'\n" for port in own_ports)
    return f"[[origin]]\nname = '{mirror.name}'\nurl = '{url}/'\nkind = '{printed.preset}'\n{listen}"
