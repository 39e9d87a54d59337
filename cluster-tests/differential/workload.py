"""The clients. Each plays one scenario after the other, until the run has its number of requests."""

import asyncio
import contextlib
import itertools
import math
import random
import socket
from dataclasses import replace

from ..rig.nodes import FILES_PORT
from ..rig.origins import MIB
from .clock import Period, now
from .download import Download, Ending, Protocol, Request
from .files import FIRST_LARGE_FILE, Catalog, File, random_length
from .fleet import CacheNode
from .history import REQUEST_ID, History
from .http1 import Pipeline
from .http2 import Multiplexer
from .random_requests import pattern_requests, random_request, range_request, whole_request
from .results import Results
from .settings import Fault, Settings
from .transport import Transport
from .upload import random_upload
from .upload_client import Uploader

CLIENTS = 24
# The number of further clients that read only large files, so that each fault of a node meets running downloads.
LARGE_FILE_CLIENTS = 5
# A new file appears after this many scenarios.
SCENARIOS_PER_FILE = 5
# Most requests are for this many of the newest files.
POPULAR_FILES = 12
# The rate of a slow client. Its large downloads outlast tokens and upgrades.
SLOW_BYTES_PER_S = 4e6
# The receive buffer of a slow client. It is small, so that the node still has unsent bytes when it closes a connection.
SLOW_BUFFER_BYTES = 128 << 10
# Maximum number of requests on one connection.
MAX_BATCH = 4
# Maximum number of connections that a request may need to get its turn.
MAX_CONNECTIONS = MAX_BATCH + 1


class Workload:
    def __init__(self, settings: Settings, nodes: list[CacheNode], catalog: Catalog, history: History, results: Results) -> None:
        self.settings = settings
        self.nodes = nodes
        self.catalog = catalog
        self.history = history
        self.results = results
        self.scenario_numbers = itertools.count()
        self.large_file_numbers = itertools.count(FIRST_LARGE_FILE)
        self.started_requests = 0

    async def run(self) -> None:
        async with asyncio.TaskGroup() as clients:
            for _ in range(CLIENTS):
                clients.create_task(self.run_client())
            for _ in range(LARGE_FILE_CLIENTS):
                clients.create_task(self.run_large_file_client())

    async def run_client(self) -> None:
        weights = {
            self.single: 30,
            self.range_then_whole: 10,
            self.patterns: 6,
            self.batch: 40,
            self.repetition: 14,
            self.crowd: 6,
            self.uploads: 15,
        }
        while self.started_requests < self.settings.requests:
            number = next(self.scenario_numbers)
            choices = self.settings.choices(f"scenario {number}")
            (scenario,) = choices.choices(list(weights), weights=list(weights.values()))
            newest_file = POPULAR_FILES + number // SCENARIOS_PER_FILE
            await scenario(newest_file, choices)

    async def run_large_file_client(self) -> None:
        """Downloads each new large file twice at once. Half of the files have a cached range by then."""
        while self.started_requests < self.settings.requests:
            file = self.catalog.lookup(next(self.large_file_numbers))
            choices = self.settings.choices(f"readers of {file.path}")
            node = self.choose_node(choices, preferred=self.history.victim)
            if choices.random() < 0.5:
                await self.fetch([range_request(file, self.settings.faults, choices)], node, Protocol.HTTP1, choices)
            await asyncio.gather(self.read_whole(file, node, choices), self.read_whole(file, self.choose_node(choices), choices))

    async def read_whole(self, file: File, node: CacheNode, choices: random.Random) -> None:
        requests = [whole_request(file, self.settings.faults, choices)]
        protocol = choices.choice(list(Protocol))
        if protocol == Protocol.PIPELINED:
            requests.append(range_request(file, self.settings.faults, choices))
        await self.fetch(requests, node, protocol, choices)

    async def range_then_whole(self, newest_file: int, choices: random.Random) -> None:
        """A client reads a range of a new file, and then all of it. Sometimes the file changes in between."""
        file = self.catalog.lookup(newest_file + 2)
        node = self.choose_node(choices)
        await self.fetch([range_request(file, self.settings.faults, choices)], node, Protocol.HTTP1, choices)
        if choices.random() < 0.2:
            self.schedule_change(file, 0, choices)
            await asyncio.sleep(0.1)
        await self.read_whole(file, node, choices)

    async def patterns(self, newest_file: int, choices: random.Random) -> None:
        """Two clients read the longest of some new files in short ranges. Sometimes the file changes meanwhile."""
        files = [self.catalog.lookup(newest_file + ahead) for ahead in range(3, 7)]
        file = max(files, key=lambda file: file.versions[-1].length)
        await asyncio.gather(self.read_pattern(file, choices), self.read_pattern(file, choices))

    async def read_pattern(self, file: File, choices: random.Random) -> None:
        node = self.choose_node(choices)
        for request in pattern_requests(file, self.settings.faults, choices):
            if choices.random() < 0.03:
                self.schedule_change(file, choices.uniform(0, 0.1), choices)
            await self.fetch([request], self.choose_node(choices, preferred=node.number), Protocol.HTTP1, choices)

    async def single(self, newest_file: int, choices: random.Random) -> None:
        """One request has a connection to itself."""
        request = self.new_request(self.choose_file(newest_file, choices), choices)
        await self.fetch([request], self.choose_node(choices), Protocol.HTTP1, choices)

    async def batch(self, newest_file: int, choices: random.Random) -> None:
        """Several requests share a connection."""
        files = [self.choose_file(newest_file, choices) for _ in range(choices.randint(2, MAX_BATCH))]
        requests = [self.new_request(file, choices) for file in files]
        await self.fetch(requests, self.choose_node(choices), choices.choice([Protocol.PIPELINED, Protocol.HTTP2]), choices)

    async def repetition(self, newest_file: int, choices: random.Random) -> None:
        """A client repeats a request with exactly the same headers, as `remember_s` requires for a hit."""
        request = self.new_request(self.choose_file(newest_file, choices), choices)
        node = self.choose_node(choices)
        await self.fetch([request], node, Protocol.HTTP1, choices)
        if choices.random() < 0.2:
            self.schedule_change(request.file, 0, choices)
        for _ in range(2):
            await asyncio.sleep(choices.uniform(0.1, 0.3))
            await self.fetch([replace(request, abort_after_bytes=None)], node, Protocol.HTTP1, choices)

    async def crowd(self, newest_file: int, choices: random.Random) -> None:
        """Clients of several nodes request a new file at once."""
        file = self.catalog.lookup(newest_file + 1)
        async with asyncio.TaskGroup() as readers:
            for _ in range(6):
                protocol = choices.choice([Protocol.HTTP1, Protocol.HTTP2])
                readers.create_task(self.fetch([self.new_request(file, choices)], self.choose_node(choices), protocol, choices))

    async def uploads(self, newest_file: int, choices: random.Random) -> None:
        """A client sends uploads and then a read on one connection, until a response closes it."""
        node = self.choose_node(choices)
        opened = now()
        with socket.socket() as tcp:
            transport = Transport(tcp)
            # After a failure to connect, the first upload fails and is judged.
            with contextlib.suppress(ConnectionError):
                await transport.connect(node.address, FILES_PORT)
            for index in range(choices.randint(1, MAX_BATCH - 1)):
                upload = random_upload(self.settings, node.number, choices)
                upload.period = Period(opened)
                upload.is_first_on_connection = index == 0
                self.history.uploads[upload.path] = upload
                if not await Uploader(transport, upload).run():
                    return
            download = Download(self.new_request(self.choose_file(newest_file, choices), choices), node.number, Protocol.HTTP1)
            self.started_requests += 1
            await Pipeline(transport, [download], depth=1).run()
        # An old process closes its idle connections, and a killed one closes all. The client then retries (RFC 9112, section 9.3.2).
        faults = self.history.faults_of(node.number, Period(opened))
        if download.status is None and (Fault.UPGRADE in faults or Fault.KILL in faults):
            await self.fetch([with_new_id(download.request)], self.choose_node(choices), Protocol.HTTP1, choices)
        else:
            self.results.record(download)

    def choose_file(self, newest_file: int, choices: random.Random) -> File:
        oldest_file = newest_file - POPULAR_FILES if choices.random() < 0.75 else 0
        return self.catalog.lookup(choices.randint(oldest_file, newest_file))

    def choose_node(self, choices: random.Random, preferred: int | None = None) -> CacheNode:
        """Avoids a dead or frozen node, because requests to it would test nothing."""
        shuffled = choices.sample(self.nodes, len(self.nodes))
        shuffled.sort(key=lambda node: node.number != preferred)
        return next(node for node in shuffled if not self.history.is_down(node.number))

    def new_request(self, file: File, choices: random.Random) -> Request:
        """Returns a random request. Sometimes the file changes soon afterwards."""
        if choices.random() < 0.015:
            self.schedule_change(file, choices.random(), choices)
        return random_request(file, self.settings.faults, choices)

    def schedule_change(self, file: File, delay_s: float, choices: random.Random) -> None:
        length = choices.choice([file.versions[-1].length, random_length(choices)])
        if Fault.CHANGE in self.settings.faults:
            asyncio.get_running_loop().call_later(delay_s, file.change, length)

    async def fetch(self, requests: list[Request], node: CacheNode, protocol: Protocol, choices: random.Random) -> None:
        """Sends the requests, and records their results. Requests that do not get their turn move to a new connection."""
        self.started_requests += len(requests)
        connections = 0
        while requests:
            downloads = [Download(request, node.number, protocol) for request in requests]
            await run_connection(downloads, node, protocol, choices)
            connections += 1
            requests = []
            for download in downloads:
                if download.ending is None and connections == MAX_CONNECTIONS:
                    download.finish(Ending.CUT, f"unanswered on {connections} connections")
                if download.ending is None:
                    requests.append(with_new_id(download.request))
                else:
                    self.results.record(download)


def with_new_id(request: Request) -> Request:
    return replace(request, headers={**request.headers, REQUEST_ID: request.headers[REQUEST_ID] + "-again"})


async def run_connection(downloads: list[Download], node: CacheNode, protocol: Protocol, choices: random.Random) -> None:
    slow_share = 0.7 if downloads[0].request.file.number >= FIRST_LARGE_FILE else 0.2
    is_slow = choices.random() < slow_share
    with socket.socket() as tcp:
        if is_slow:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_BUFFER_BYTES)
        transport = Transport(tcp, SLOW_BYTES_PER_S if is_slow else math.inf)
        try:
            await transport.connect(node.address, FILES_PORT)
        except OSError as error:
            for download in downloads:
                download.finish(Ending.CUT, repr(error))
            return
        if protocol == Protocol.HTTP2:
            await Multiplexer(transport, downloads, window_bytes=choices.choice([64 << 10, MIB, 4 * MIB])).run()
        else:
            await Pipeline(transport, downloads, depth=choices.randint(1, len(downloads))).run()
