"""A stream of syslog lines from rack 1 to the collector."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle
from threading import Event

from ..rig.expectations import expect, wait
from .machines import inside
from .network import COLLECTOR

ADDRESS = (COLLECTOR, 514)
MESSAGES = ["error", "fatal", "fatal error"] + 7 * ["all is well"]
INTERVAL_S = 0.02


class Stream:
    def __init__(self) -> None:
        with inside("client1"):
            self.sender = socket.socket(type=socket.SOCK_DGRAM)
        with inside("collector"):
            self.collector = socket.socket(type=socket.SOCK_DGRAM)
        self.collector.bind(ADDRESS)
        self.collector.setblocking(False)
        self.sent: list[str] = []
        self.received: set[str] = set()

    @contextmanager
    def filtered_by(self, *words: str) -> Iterator[None]:
        """Sends lines while the filter has one of `words`. Each line with all the words must arrive, and no line without any."""
        first = len(self.sent)
        stop = Event()
        with ThreadPoolExecutor() as threads:
            sending = threads.submit(self.send, stop)
            try:
                yield
            finally:
                stop.set()
            sending.result()
        lines = set(self.sent[first:])
        wanted = {line for line in lines if all(word in line for word in words)}
        allowed = {line for line in lines if any(word in line for word in words)}
        wait("all matching lines", lambda: wanted and wanted <= self.receive(), timeout_s=30, interval_s=0.1)
        arrived = lines & self.received
        expect(arrived <= allowed, f"these lines have passed the filter: {arrived - allowed}")
        print(f"stream: {len(arrived)} of {len(lines)} lines have passed", flush=True)

    def send(self, stop: Event) -> None:
        messages = cycle(MESSAGES)
        while not stop.wait(INTERVAL_S):
            self.sent.append(f"{len(self.sent)}: {next(messages)}")
            self.sender.sendto(self.sent[-1].encode(), ADDRESS)
            self.receive()

    def receive(self) -> set[str]:
        """Returns all lines that have arrived so far."""
        with suppress(BlockingIOError):
            while True:
                self.received.add(self.collector.recv(2048).decode())
        return self.received
