"""Stock memcached servers, and stock clients that check each value."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from pymemcache import Client, MemcacheError

from ..rig.expectations import expect, wait
from .machines import inside, start
from .network import CACHES, VIP

PORT = 11211
TIMEOUT_S = 10
KEY = "counter"
WRITE_INTERVAL_S = 3
# Reads are frequent enough to make the key hot between two writes.
READ_INTERVAL_S = 0.02


def start_servers() -> None:
    for machine, address in CACHES.items():
        start_server(machine, address, VIP, PORT)


def start_server(machine: str, address: str, vip: str, port: int) -> None:
    # If memcached changed its user, it would outlive this program.
    start(machine, "memcached", "--user=root", f"--port={port}", f"--udp-port={port}", f"--listen={vip},{address}")


def connect(address: str) -> Client:
    return Client((address, PORT), connect_timeout=TIMEOUT_S, timeout=TIMEOUT_S, no_delay=True, default_noreply=False)


class Counter:
    """A client in rack 2 counts a key up, and one in rack 1 reads it at the virtual address."""

    def __init__(self) -> None:
        self.sent = 0
        self.acknowledged = 0
        # A write without a reply may take effect at any later time.
        self.unanswered: set[int] = set()
        self.reads = 0
        self.last_read = 0
        self.wrong: list[str] = []
        self.errors: list[Exception] = []
        self.stop = Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor() as threads:
            try:
                writer = threads.submit(self.repeat, "client2", "10.0.2.254", self.write, WRITE_INTERVAL_S)
                wait("the first write", lambda: self.acknowledged, timeout_s=60, interval_s=0.1)
                reader = threads.submit(self.repeat, "client1", VIP, self.read, READ_INTERVAL_S)
                yield
            finally:
                self.stop.set()
            writer.result()
            reader.result()

    def check(self, *, after_restarts: bool = False) -> None:
        """Checks that both clients make progress, and that no value was wrong. Only a restart may fail requests."""
        sent = self.sent
        wait("a new value at the reader", lambda: self.last_read > sent, timeout_s=60, interval_s=0.1)
        print(f"memcached: {self.reads} reads, {sent} writes, {len(self.wrong)} wrong values, {len(self.errors)} errors", flush=True)
        expect(not self.wrong, f"wrong values: {self.wrong}")
        expect(after_restarts or not self.errors, f"failed requests: {self.errors}")
        self.errors.clear()

    def repeat(self, machine: str, address: str, request: Callable[[Client], None], interval_s: float) -> None:
        client = connect(address)
        with inside(machine):
            while not self.stop.wait(interval_s):
                try:
                    request(client)
                except (OSError, MemcacheError) as error:
                    self.errors.append(error)

    def write(self, client: Client) -> None:
        self.sent += 1
        self.unanswered.add(self.sent)
        expect(client.set(KEY, self.sent), "the value was not stored")
        self.unanswered.remove(self.sent)
        self.acknowledged = self.sent

    def read(self, client: Client) -> None:
        oldest = self.acknowledged
        value = int(client.get(KEY, default=0))
        if not oldest <= value <= self.sent and value not in self.unanswered:
            self.wrong.append(f"{value} after the write of {oldest}")
        self.reads += 1
        self.last_read = value
