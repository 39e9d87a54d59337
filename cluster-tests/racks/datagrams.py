"""Plain traffic: numbered datagrams that no filter and no pool of the node names."""

import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

from ..rig.expectations import Timeout, expect, wait
from .machines import inside
from .network import COLLECTOR

PORT = 5000
CLIENT = "10.0.1.1"
INTERVAL_S = 0.01


class Flow:
    """Datagrams in one direction."""

    def __init__(self, sender: str, receiver: str, address: str) -> None:
        with inside(sender):
            self.sender = socket.socket(type=socket.SOCK_DGRAM)
        with inside(receiver):
            self.receiver = socket.socket(type=socket.SOCK_DGRAM)
        self.receiver.bind((address, PORT))
        self.receiver.setblocking(False)
        self.sent = 0
        self.missing: set[int] = set()

    def send(self) -> None:
        self.sent += 1
        self.missing.add(self.sent)
        self.sender.sendto(str(self.sent).encode(), self.receiver.getsockname())

    def receive(self) -> None:
        with suppress(BlockingIOError):
            while True:
                number = int(self.receiver.recv(2048))
                expect(number in self.missing, f"datagram {number} has arrived twice")
                self.missing.remove(number)

    def is_complete(self) -> bool:
        self.receive()
        return not self.missing

    def finish(self) -> None:
        """Checks that all datagrams arrive, and closes the sockets."""
        with suppress(Timeout):
            wait("all datagrams", self.is_complete, timeout_s=10, interval_s=0.1)
        expect(not self.missing, f"{len(self.missing)} of {self.sent} datagrams are lost: {sorted(self.missing)}")
        self.sender.close()
        self.receiver.close()


@contextmanager
def without_loss() -> Iterator[None]:
    """Sends datagrams between client1 and the collector, in both directions. Each must arrive once."""
    flows = [Flow("client1", "collector", COLLECTOR), Flow("collector", "client1", CLIENT)]
    stop = Event()

    def send() -> None:
        while not stop.wait(INTERVAL_S):
            for flow in flows:
                flow.send()
                flow.receive()

    with ThreadPoolExecutor() as threads:
        sending = threads.submit(send)
        try:
            wait("the first datagrams", lambda: flows[-1].sent, timeout_s=30, interval_s=INTERVAL_S)
            yield
        finally:
            stop.set()
        sending.result()
    for flow in flows:
        flow.finish()
    print(f"plain traffic: all {sum(flow.sent for flow in flows)} datagrams have arrived", flush=True)
