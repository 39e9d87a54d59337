"""Clients of a pool's VIP, over TCP and UDP, that check each value."""

import socket
import struct
from contextlib import suppress

from .expectations import expect

TCP_TIMEOUT_S = 30
UDP_TIMEOUT_S = 0.5
# The request id, the datagram's number, the number of datagrams, and a reserved field.
UDP_HEADER = struct.pack("!4H", 1, 0, 1, 0)
# Enough reads of one value to make its key hot.
UDP_READS = 20


class VipClients:
    """Counts a key up. Each TCP request has a new connection."""

    def __init__(self, address: tuple[str, int], key: str) -> None:
        self.address = address
        self.key = key
        self.value = 0
        self.udp_replies = 0

    def write_and_read(self) -> None:
        """Writes the next value over TCP, and reads it in both ways. A failed request raises an `OSError`, but datagrams may be lost."""
        self.write()
        self.check(self.ask_over_tcp(f"get {self.key}\r\n"))
        with suppress(TimeoutError, ConnectionRefusedError):
            self.read_over_udp()

    def write(self) -> None:
        self.value += 1
        reply = self.ask_over_tcp(f"set {self.key} 0 0 {len(str(self.value))}\r\n{self.value}\r\n")
        if reply != "STORED\r\n":
            raise ConnectionError(f"{self.address} has answered a write with {reply!r}")

    def read_over_udp(self) -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(UDP_TIMEOUT_S)
            client.connect(self.address)
            for _ in range(UDP_READS):
                client.send(UDP_HEADER + f"get {self.key}\r\n".encode())
                self.check(client.recv(2048).removeprefix(UDP_HEADER).decode())
                self.udp_replies += 1

    def ask_over_tcp(self, request: str) -> str:
        with socket.create_connection(self.address, TCP_TIMEOUT_S) as client, client.makefile(newline="") as replies:
            client.sendall(request.encode())
            reply = replies.readline()
            if reply.startswith("VALUE"):
                reply += replies.readline() + replies.readline()
        if not reply:
            raise ConnectionError(f"{self.address} has closed a new connection without a reply")
        return reply

    def check(self, reply: str) -> None:
        expected = f"VALUE {self.key} 0 {len(str(self.value))}\r\n{self.value}\r\nEND\r\n"
        expect(reply == expected, f"{self.address} has answered {reply!r} after the write of {self.value}")
