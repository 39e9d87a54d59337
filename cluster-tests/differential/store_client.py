"""A client's connection to a node, for the requests to a private store."""

import itertools
import socket
import struct

import h11

from .clock import now
from .fleet import CacheNode
from .store_oracle import Call, Connection
from .transport import Transport, decode_headers

CONNECTION_NUMBERS = itertools.count()


class StoreClient:
    def __init__(self, node: CacheNode, node_port: int, address: str) -> None:
        self.node = node
        self.node_port = node_port
        self.open(address, 0)

    def open(self, address: str, port: int) -> None:
        tcp = socket.socket()
        # The close is a reset, so that the port is free at once.
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        tcp.bind((address, port))
        self.transport = Transport(tcp)
        self.is_connected = False
        self.connection = Connection(next(CONNECTION_NUMBERS), self.node.number, *tcp.getsockname(), opened=now())

    def close(self) -> None:
        self.transport.tcp.close()

    def reconnect(self) -> None:
        """The next call has a new connection from the same address and port."""
        self.close()
        self.open(self.connection.address, self.connection.port)

    async def send(self, call: Call) -> None:
        """Records the response or the error in `call`."""
        parser = h11.Connection(h11.CLIENT)
        try:
            if not self.is_connected:
                await self.transport.connect(self.node.address, self.node_port)
                self.is_connected = True
            await self.exchange(call, parser)
        except (OSError, h11.RemoteProtocolError) as error:
            call.error = repr(error)
        call.period.end = now()
        if parser.their_state is not h11.DONE:
            self.reconnect()

    async def exchange(self, call: Call, parser: h11.Connection) -> None:
        request = h11.Request(method=call.method, target=call.target, headers=list(call.headers.items()))
        body = bytes(int(call.headers.get("content-length", 0)))
        await self.transport.send(b"".join(parser.send(event) for event in (request, h11.Data(body), h11.EndOfMessage())))
        head = await self.transport.next_event(parser)
        if not isinstance(head, h11.Response):
            raise ConnectionError(f"expected a response, but got {head}")
        pieces = []
        while isinstance(event := await self.transport.next_event(parser), h11.Data):
            pieces.append(event.data)
        call.receive(head.status_code, decode_headers(head.headers), b"".join(pieces))
