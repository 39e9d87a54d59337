"""TCP connections for the clients and the origin.

They use plain sockets. asyncio's streams read ahead, which hides a slow reader, and drop their buffer at a reset.
"""

import asyncio
import contextlib
import math
import socket
from collections.abc import Iterable

import h11

# Maximum length of one read or write.
PIECE_BYTES = 256 << 10
# A connection fails if it receives nothing for this long. All faults are shorter.
SILENCE_TIMEOUT_S = 60


class Transport:
    def __init__(self, tcp: socket.socket, read_bytes_per_s: float = math.inf, timeout_s: float | None = SILENCE_TIMEOUT_S) -> None:
        tcp.setblocking(False)
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.tcp = tcp
        self.read_bytes_per_s = read_bytes_per_s
        self.timeout_s = timeout_s

    async def connect(self, address: str, port: int) -> None:
        async with asyncio.timeout(self.timeout_s):
            await asyncio.get_running_loop().sock_connect(self.tcp, (address, port))

    async def send(self, data: bytes | None) -> None:
        if data:
            await asyncio.get_running_loop().sock_sendall(self.tcp, data)

    async def receive(self) -> bytes:
        async with asyncio.timeout(self.timeout_s):
            data = await asyncio.get_running_loop().sock_recv(self.tcp, PIECE_BYTES)
        await asyncio.sleep(len(data) / self.read_bytes_per_s)
        return data

    async def is_readable_within(self, timeout_s: float) -> bool:
        """Reads nothing. A read that a timeout cancels could lose its bytes."""
        loop = asyncio.get_running_loop()
        readable = asyncio.Event()
        loop.add_reader(self.tcp, readable.set)
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(readable.wait(), timeout_s)
        finally:
            loop.remove_reader(self.tcp)
        return readable.is_set()

    async def next_event(self, parser: h11.Connection) -> object:
        while (event := parser.next_event()) is h11.NEED_DATA:
            parser.receive_data(await self.receive())
        return event


def decode_headers(pairs: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Joins the values of a repeated header with commas."""
    values: dict[str, list[str]] = {}
    for name, value in pairs:
        values.setdefault(name.decode(), []).append(value.decode())
    return {name: ", ".join(parts) for name, parts in values.items()}
