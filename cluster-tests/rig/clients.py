"""The load. Each client sends one kind of request to one node, and checks every byte of the answers."""

import http.client
import json
import random
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import BinaryIO

from .nodes import FILES_PORT, NUMBERS, POOL_PORT, Node
from .origins import LARGE, LENGTHS, POOLED_LENGTHS, SLICE, Origins, content, is_content
from .report import Report

# A request hangs if it takes longer than the longest fault and the recovery from it.
HANG_S = 60
# Slower requests are among the events.
SLOW_S = 5
# Other nodes may miss the writes of a node that is cut off, for `lease_ms`: see docs/consistency.md.
CUT_OFF_LAG_S = 1.1
SMALL = 900


class WrongAnswer(Exception):
    """An answer that no fault excuses. Other exceptions are failed requests, which a fault may cause."""


class Cut(ConnectionError):
    """A response that ended before its Content-Length."""


class Client:
    pause_s = 0.5

    def __init__(self, node: Node, origins: Origins, report: Report) -> None:
        self.node, self.origins, self.report = node, origins, report
        # The end of the first request of an unbroken row of good ones. Only requests that began after `counts_from` count.
        self.served_since: float | None = None
        self.counts_from = 0.0
        self.failure = "no answer yet"
        self.lock = threading.Lock()

    def __str__(self) -> str:
        return f"{type(self).__name__} at {self.node}"

    def request(self) -> int:
        """Sends a request and checks its answer. Returns the number of bytes that were checked."""
        raise NotImplementedError

    def forget_service(self, now: float) -> None:
        with self.lock:
            self.served_since, self.counts_from = None, now

    def run(self) -> None:
        while True:
            began, is_good = time.monotonic(), False
            try:
                self.report.count(self.request())
                is_good = True
            except (OSError, http.client.HTTPException) as error:
                self.failure = repr(error)[:200]
                self.report.count_failure(f"{self}: {self.failure}")
            except (WrongAnswer, LookupError, ValueError) as error:
                self.report.fail(f"{self}: {error!r:.200}")
            now = time.monotonic()
            if now - began >= HANG_S:
                self.report.fail(f"{self}: a request hung for {now - began:.0f} s")
            elif now - began >= SLOW_S:
                self.report.note(f"{self}: a request took {now - began:.1f} s")
            with self.lock:
                if not is_good:
                    self.served_since = None
                elif self.served_since is None and began >= self.counts_from:
                    self.served_since = now
            time.sleep(self.pause_s if is_good else 0.5)

    def download(self, path: str, length: int, check: Callable[[int, bytes, http.client.HTTPResponse], None]) -> int:
        """Reads a file or a range of it. `check` gets the offset and the bytes, also those of a response that was cut."""
        start, end, headers = 0, length, {}
        if length > 1000 and random.random() < 0.2:
            start = random.randrange(length - 64)
            end = random.randint(start + 64, length)
            headers["Range"] = f"bytes={start}-{end - 1}"
        connection = http.client.HTTPConnection(self.node.address, FILES_PORT, timeout=HANG_S)
        try:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            if response.status not in (200, 206):
                raise ConnectionError(f"{path}: {response.status} {response.read(100)!r}")
            # A server may ignore a range.
            start, end = (start, end) if response.status == 206 else (0, length)
            if response.length not in (None, end - start):
                raise WrongAnswer(f"{path} {headers}: Content-Length is {response.length}")
            pieces = []
            try:
                while piece := response.read1(1 << 18):
                    pieces.append(piece)
            finally:
                body = b"".join(pieces)
                check(start, body, response)
            if response.length:
                raise Cut(f"{path}: cut after {len(body)} bytes")
            if len(body) != end - start:
                raise WrongAnswer(f"{path} {headers}: complete with {len(body)} bytes")
            return len(body)
        finally:
            connection.close()

    def download_constant(self, length: int, name: object, origin: str = "web") -> int:
        def check(start: int, body: bytes, response: http.client.HTTPResponse) -> None:
            if not is_content(f"/{length}/{name}", start, body):
                raise WrongAnswer(f"/{origin}/{length}/{name}: wrong bytes from {start} on, from {response.getheader('X-Cache')}")

        return self.download(f"/{origin}/{length}/{name}", length, check)

    def download_changing(self, origin: str, path: str, lengths: list[int], lag_s: float) -> int:
        """Reads a file that must be of one version, and not of one that was replaced more than `lag_s` ago."""
        index, began = random.randrange(len(lengths)), time.monotonic()
        versions = self.origins.versions[index]

        def check(start: int, body: bytes, response: http.client.HTTPResponse) -> None:
            matches = (number for number in reversed(range(len(versions))) if is_content(f"{origin}/{index}@{number}", start, body))
            version = next(matches, None)
            if version is None:
                raise WrongAnswer(f"{path}{index}: wrong bytes from {start} on, from {response.getheader('X-Cache')}")
            if version + 1 < len(versions) and versions[version + 1] < began - lag_s:
                # A node that serves its copy because it cannot reach the origin must say so.
                is_excused = "stale-if-error" in response.getheader("Cache-Status", "")
                raise (ConnectionError if is_excused else WrongAnswer)(f"{path}{index}: old version, {response.getheader('Cache-Status')}")

        try:
            return self.download(f"{path}{index}", lengths[index], check)
        except Cut:
            # If the file was replaced during the download, the origin no longer has the bytes that the node lacks.
            if versions[-1] < began:
                raise
            return self.download_changing(origin, path, lengths, lag_s)


class LargeFiles(Client):
    """Reads each new large file, and else sometimes an older one, which is on the disk or evicted."""

    pause_s = 0.2
    read = 0

    def request(self) -> int:
        if self.read < self.origins.large:
            self.read = max(self.read + 1, self.origins.large - 8)
            return self.download_constant(LARGE, self.read)
        time.sleep(1)
        return self.download_constant(LARGE, self.read - random.randrange(100))


class SmallFiles(Client):
    """Reads new small files, which other nodes read at about the same time, and older ones."""

    pause_s = 0.2

    def request(self) -> int:
        return self.download_constant(SMALL, int(time.monotonic() * 3) - random.choice([0, 0, 5, 400]))


class WebFiles(Client):
    def request(self) -> int:
        return self.download_changing("web", "/web/changing/", LENGTHS, 0)


class FolderFiles(Client):
    # Seconds for which a node may serve a replaced file.
    lag_s = 0

    def request(self) -> int:
        return self.download_changing("folder", "/folder/", LENGTHS, self.lag_s)


class PooledFiles(Client):
    """Reads pooled files of one to three segments: new ones, which other nodes read at about the same time, and older ones."""

    pause_s = 1
    lengths = (SMALL, LARGE, SLICE + 1, 2 * SLICE + LARGE)

    def request(self) -> int:
        number = int(time.monotonic() / 2) - random.choice([0, 0, 5, 150])
        return self.download_constant(self.lengths[number % len(self.lengths)], f"pooled-{number}", "pooled")


class ChangingPooledFiles(Client):
    """Requires that all segments of a response are of the current version, although their owners differ."""

    pause_s = 2

    def request(self) -> int:
        return self.download_changing("pooled", "/pooled/segmented/", POOLED_LENGTHS, 0)


@dataclass
class Key:
    """A key of memcached with one writer. Its values are numbered."""

    name: str
    written: int = 0
    acknowledged: int = 0
    # The latest acknowledged writes, each with the time from which all nodes must know it.
    due: tuple[tuple[int, float], ...] = ()
    # Writes without a reply, which may take effect at any later time.
    unsure: set[int] = field(default_factory=set)

    def value(self, number: int) -> bytes:
        return b"%d %b" % (number, content(f"{self.name}@{number}", 0, 200))


class Keys(Client):
    """Writes the key of its node, and reads all keys so often that they are hot. No value may be older than the last acknowledged one."""

    pause_s = 0.03

    def __init__(self, node: Node, origins: Origins, report: Report, keys: list[Key]) -> None:
        super().__init__(node, origins, report)
        self.keys = keys
        self.stream: BinaryIO | None = None

    def request(self) -> int:
        stream, self.stream = self.stream, None
        if not stream:
            with socket.create_connection((self.node.address, POOL_PORT), HANG_S) as connection:
                stream = connection.makefile("rwb")
        checked = self.write(stream, self.keys[self.node.number - 1]) if random.random() < 0.03 else self.read(stream)
        self.stream = stream
        return checked

    def write(self, stream: BinaryIO, key: Key) -> int:
        key.written += 1
        key.unsure.add(key.written)
        value = key.value(key.written)
        line = self.send(stream, b"set %b 0 0 %d\r\n%b\r\n" % (key.name.encode(), len(value), value))
        if line != b"STORED\r\n":
            raise WrongAnswer(f"set {key.name}: {line!r}")
        key.unsure.remove(key.written)
        key.acknowledged = key.written
        key.due = (*key.due[-100:], (key.written, time.monotonic() + (CUT_OFF_LAG_S if self.node.is_cut_off else 0)))
        return len(line)

    def read(self, stream: BinaryIO) -> int:
        key = random.choice(self.keys)
        least, number, now = key.acknowledged, 0, time.monotonic()
        if key is not self.keys[self.node.number - 1]:
            least = max((written for written, due in key.due if due <= now), default=0)
        reply = self.send(stream, b"get %b\r\n" % key.name.encode())
        if reply != b"END\r\n":
            length = int(reply.split()[3])
            rest = stream.read(length + 7)
            if len(rest) < length + 7:
                raise ConnectionError("closed within a value")
            number, reply = int(rest.split()[0]), reply + rest
            if reply != b"VALUE %b 0 %d\r\n%b\r\nEND\r\n" % (key.name.encode(), length, key.value(number)):
                raise WrongAnswer(f"get {key.name}: {reply!r}")
        if number < least and number not in key.unsure:
            raise WrongAnswer(f"get {key.name}: value {number} after {least} was acknowledged")
        return len(reply)

    def send(self, stream: BinaryIO, request: bytes) -> bytes:
        stream.write(request)
        stream.flush()
        line = stream.readline()
        if not line.endswith(b"\r\n") or line.startswith(b"SERVER_ERROR"):
            raise ConnectionError(line or "closed")
        return line


class Health(Client):
    """Requires that the directory has a leader, that all parts run, that the cache uses each drive, and that all nodes pool them."""

    pause_s = 1

    def request(self) -> int:
        status = json.loads(self.node.ask("/api/status", HANG_S))
        for part in status["parts"]:
            if not part["runs"]:
                raise ConnectionError(f"{part['name']} does not run: {part['troubles']}")
        store = status.get("content", {}).get("store", {})
        self.report.note_counters(self.node, status["node"]["uptime_seconds"], store.get("counters", {}))
        self.report.note_tables(self.node, self.node.ask("/metrics", HANG_S).decode())
        bypassed = [drive["bypassed"] for drive in store.get("drives", [])]
        if len(bypassed) != len(self.node.drives) or any(bypassed):
            raise ConnectionError(f"a drive is not used: {bypassed}")
        pools = status["content"]["disk_pools"]
        if [pool["nodes"] for pool in pools] != [len(NUMBERS)]:
            raise ConnectionError(f"the disk pool is incomplete: {pools}")
        if not all(shard["leader"] for shard in json.loads(self.node.ask("/api/directory", HANG_S))["shards"]):
            raise ConnectionError("the directory has no leader")
        return 0


def start_clients(nodes: list[Node], origins: Origins, report: Report) -> list[Client]:
    keys = [Key(f"key{node.number}") for node in nodes]
    kinds = (Health, LargeFiles, SmallFiles, WebFiles, FolderFiles, PooledFiles, ChangingPooledFiles)
    clients = [kind(node, origins, report) for node in nodes for kind in kinds]
    clients += [Keys(node, origins, report, keys) for node in nodes]
    for client in clients:
        threading.Thread(target=client.run, daemon=True).start()
    return clients
