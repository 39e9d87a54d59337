"""Three nodes whose releases may differ. Nodes 1 and 2 share a rack, so they prefer each other to node 3."""

import http.client
import json
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from ..rig import expectations
from ..rig.clients import WrongAnswer
from ..rig.nodes import FILES_PORT, NUMBERS, Node, start_nodes
from ..rig.origins import HOST, MIB
from .server import URL, Server

Version = tuple[int, ...]
NEW = (999,)
DEADLINE_S = 60
# The length of a file of several chunks, the last of them short.
LENGTH = 3 * MIB + 17
UNAVAILABLE = (OSError, http.client.HTTPException, subprocess.SubprocessError)
FAILURES = (*UNAVAILABLE, AssertionError, WrongAnswer, LookupError, ValueError)

# A server may be unavailable while a check waits, but a wrong answer fails at once.
wait = partial(expectations.wait, timeout_s=DEADLINE_S, interval_s=0.05, tolerated=UNAVAILABLE)


class NotApplicableError(Exception):
    """A check has nothing to test between these two releases. The message says why."""


class Release(NamedTuple):
    version: Version
    binary: Path

    @staticmethod
    def parse(text: str) -> Release:
        version, binary = text.split("=", 1)
        return Release(tuple(map(int, version.split("."))), Path(binary).resolve())


class Member(Node):
    """All nodes have the origins `plain`, `registry` and `packages`. Only node N has `plain-N` and so on, and `folder-N`."""

    def __init__(self, version: Version, number: int, binary: Path, folder: Path) -> None:
        self.version, self.files = version, folder / f"memory/folder-{number}"
        self.files.mkdir()
        super().__init__(number, binary, folder)

    def configure(self, variant: int = 0) -> None:
        sections = self.base_sections("far/rack" if self.number == 3 else "near/rack")
        sections += [
            f'[hdfs]\ncluster = "test"\nnamenodes = ["{HOST}:8020"]\nclients = ["10.0.0.0/24"]',
            f'listen = "{self.address}:8020"\ndata = "{self.address}:9866"',
            f'[[origin]]\nname = "folder-{self.number}"\npath = "{self.files}"',
            # The origins `web` and `folder` are for the load.
            f'[[origin]]\nname = "web"\nurl = "http://{HOST}/"',
        ]
        if self.number == 3:
            sections.append(f'[[origin]]\nname = "folder"\npath = "{self.folder}/memory/folder"')
        for kind in ("plain", "registry", "packages"):
            for name in (kind, f"{kind}-{self.number}"):
                sections.append(f'[[origin]]\nname = "{name}"\nurl = "{URL}/{name}/"')
                if kind != "plain":
                    sections.append(f'kind = "{kind}"')
        # A fleet that is being upgraded knows one origin by two kinds.
        sections.append(f'[[origin]]\nname = "python"\nurl = "{URL}/python/"')
        sections.append('kind = "pypi"' if self.version == NEW else 'kind = "packages"')
        self.file.write_text("\n".join(sections) + "\n")

    def start_upgraded(self, binary: Path) -> None:
        """Starts the stopped node with the new binary."""
        self.version = NEW
        self.binary = binary
        self.configure()
        self.start()

    def query(self, *words: object) -> Any:
        return json.loads(self.command(*words, "--json"))

    def metric(self, prefix: str) -> float:
        """Returns the sum of the samples that begin with `smartswitch_PREFIX`."""
        lines = self.ask("/metrics", DEADLINE_S).decode().splitlines()
        samples = [float(line.split()[-1]) for line in lines if line.startswith(f"smartswitch_{prefix}")]
        assert samples, f"{self} has no metric {prefix}"
        return sum(samples)

    def bytes_from_peers(self) -> float:
        return self.metric('content_bytes_total{from="nodes"}')

    @contextmanager
    def open(self, path: str, upload: bytes | None = None, **headers: str) -> Iterator[http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection(self.address, FILES_PORT, timeout=DEADLINE_S)) as connection:
            connection.request("PUT" if upload else "GET", path, upload, headers)
            yield connection.getresponse()

    def status_of(self, path: str) -> int:
        with self.open(path) as response:
            return response.status

    def expect(self, path: str, expected: bytes, **headers: str) -> None:
        with self.open(path, **headers) as response:
            body = response.read()
        assert response.status in (200, 206) and body == expected, f"{path} at {self}: {response.status}, {len(body)} bytes: {body[:200]!r}"

    def lists(self, holder: Member, *pieces: str) -> bool:
        """Whether this node's replica of the directory has a name of `holder` that contains all pieces."""
        entries = self.query("directory", "ls", "/", "--local")
        return any(entry.get("node") == f"{holder.number:016x}" and all(piece in entry["name"] for piece in pieces) for entry in entries)


class Fleet:
    def __init__(self, release: Release, folder: Path) -> None:
        self.folder = folder
        self.nodes, self.origins = start_nodes(release.binary, folder, partial(Member, release.version))
        self.origins.is_filling = False
        self.server = Server()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Waits until all nodes are registered, and their replicas of the directory have equal checksums."""

        def is_ready(node: Member) -> bool:
            assert node.process.poll() is None, f"{node} has ended: {node.log.read_text()[-1000:]}"
            status = node.query("directory", "status")
            members = status["shards"][0]["members"]
            states = {(member["applied"], member["checksum"]) for member in members}
            return len(status["nodes"]) == len(members) == len(NUMBERS) and len(states) == 1 and not status["silent"]

        wait("three equal replicas of the directory", lambda: all(map(is_ready, self.nodes)))

    def wait_published(self, holder: Member, *pieces: str) -> None:
        wait(f"{holder} to publish {pieces}", lambda: all(node.lists(holder, *pieces) for node in self.nodes))

    @contextmanager
    def without_fallbacks(self) -> Iterator[None]:
        """Fails if an upgraded node refuses a channel, or if QUIC replaces TCP. Clients would notice neither."""
        counters = [(node, "fabric_refused_channel_total") for node in self.nodes if node.version == NEW]
        counters += [(node, "fabric_bulk_over_quic_total") for node in self.nodes]
        before = [node.metric(name) for node, name in counters]
        yield
        for (node, name), count in zip(counters, before, strict=True):
            assert node.metric(name) <= count, f"{name} has grown at {node}"

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()
            assert "panicked" not in node.log.read_text(), f"{node.log} has a panic"


@contextmanager
def chunks_from(source: Member, reader: Member) -> Iterator[None]:
    """Fails unless `source` sends the chunks of a file of LENGTH bytes, and `reader` accepts them."""
    sent, received = source.metric("content_sent_bytes_total"), reader.bytes_from_peers()
    yield
    sent, received = source.metric("content_sent_bytes_total") - sent, reader.bytes_from_peers() - received
    assert min(sent, received) >= LENGTH, f"of {LENGTH} bytes, {source} sent {sent:.0f}, and {reader} got {received:.0f} from peers"
