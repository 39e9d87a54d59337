"""The web server behind all origins. It injects faults, and records each exchange."""

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import Callable, Coroutine
from email.utils import formatdate

import h11

from ..rig.origins import HOST, content
from .clock import now
from .direct import Response, direct_response, validator
from .files import Catalog, File
from .history import REQUEST_ID, Exchange, History
from .oracle import MAX_WAIT_S
from .origin_faults import OriginFaults
from .settings import Fault, Origin, Settings
from .tokens import LEEWAY_S, parse_token
from .transport import PIECE_BYTES, Transport, decode_headers
from .upload_server import UploadReceiver

# The duration of a stall or a trickle. A node that only waits for its end fails the test.
STALL_S = MAX_WAIT_S + 8
TRICKLE_BYTES_PER_S = 2000
# The possible delays before a response.
LATENCIES_S = (0, 0, 0.02, 0.1)


class Responder:
    """Writes one response."""

    def __init__(self, transport: Transport, parser: h11.Connection, exchange: Exchange) -> None:
        self.transport = transport
        self.parser = parser
        self.exchange = exchange

    async def send_head(self, response: Response) -> None:
        self.exchange.status = response.status
        self.exchange.validator = validator(response.headers)
        headers = [("date", formatdate(usegmt=True)), *response.headers.items()]
        await self.transport.send(self.parser.send(h11.Response(status_code=response.status, headers=headers)))

    async def send_body(self, body: memoryview, bytes_per_s: float) -> None:
        """Sends at least one piece a second."""
        piece_bytes = int(min(PIECE_BYTES, bytes_per_s))
        began = now()
        for start in range(0, len(body), piece_bytes):
            await asyncio.sleep(began + start / bytes_per_s - now())
            piece = bytes(body[start : start + piece_bytes])
            await self.transport.send(self.parser.send(h11.Data(piece)))
            self.exchange.sent_bytes += len(piece)

    async def send_faulty_body(self, body: memoryview, bytes_per_s: float, fault: Fault, offset: int) -> None:
        await self.send_body(body[:offset], bytes_per_s)
        if fault == Fault.TRICKLE:
            self.exchange.fault = fault
            await self.send_body(body[offset : offset + STALL_S * TRICKLE_BYTES_PER_S], TRICKLE_BYTES_PER_S)
        else:
            await self.interrupt(fault)
        await self.send_body(body[self.exchange.sent_bytes :], bytes_per_s)

    async def interrupt(self, fault: Fault) -> None:
        """Resets or stalls the connection."""
        self.exchange.fault = fault
        if fault == Fault.RESET:
            self.transport.tcp.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            raise ConnectionResetError
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.transport.receive(), STALL_S)
            raise ConnectionError("the node has closed the stalled connection")


async def listen(port: int, serve_connection: Callable[[socket.socket, str], Coroutine[None, None, None]]) -> None:
    with socket.create_server((HOST, port), backlog=1024) as listener:
        listener.setblocking(False)
        # With a small buffer, the recorded byte counts are close to what the node has read.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, PIECE_BYTES)
        async with asyncio.TaskGroup() as connections:
            while True:
                tcp, (sender, _) = await asyncio.get_running_loop().sock_accept(listener)
                connections.create_task(serve_connection(tcp, sender))


class Server:
    def __init__(self, settings: Settings, catalog: Catalog, history: History) -> None:
        self.settings = settings
        self.catalog = catalog
        self.history = history
        self.faults = OriginFaults(settings.faults)

    async def serve_connection(self, origin: Origin, tcp: socket.socket, sender: str) -> None:
        with tcp, contextlib.suppress(OSError):
            transport = Transport(tcp, timeout_s=None)
            parser = h11.Connection(h11.SERVER)
            while isinstance(request := await transport.next_event(parser), h11.Request):
                if request.method == b"PUT":
                    await UploadReceiver(transport, parser, self.history.uploads[f"/{origin.name}{request.target.decode()}"]).run()
                else:
                    await self.serve_read(transport, parser, request, sender)
                if parser.our_state is not h11.DONE or parser.their_state is not h11.DONE:
                    return
                parser.start_next_cycle()

    async def serve_read(self, transport: Transport, parser: h11.Connection, request: h11.Request, sender: str) -> None:
        # A read has no body, so the next event is the end of the message.
        await transport.next_event(parser)
        file = self.catalog.lookup(int(request.target.removeprefix(b"/")))
        exchange = Exchange(sender, request.method.decode(), decode_headers(request.headers))
        try:
            await self.respond(file, Responder(transport, parser, exchange))
            await transport.send(parser.send(h11.EndOfMessage()))
        finally:
            exchange.period.end = now()

    async def respond(self, file: File, responder: Responder) -> None:
        exchange = responder.exchange
        exchanges = self.history.exchanges[file.path]
        exchanges.append(exchange)
        first = next(other for other in exchanges if other.headers.get(REQUEST_ID) == exchange.headers.get(REQUEST_ID))
        choices = self.settings.choices(f"response {len(exchanges)} of {file.path}")
        fault = self.faults.choose(file, exchange.headers, exchange is first, choices)

        await asyncio.sleep(choices.choice(LATENCIES_S))
        if fault == Fault.ERRORS:
            exchange.fault = fault
            exchange.is_head_spoiled = True
            await responder.send_head(error_response(choices))
            return
        if has_expired(exchange, first):
            exchange.fault = Fault.EXPIRE
            await responder.send_head(Response(401))
            return
        # A quarter of the resets and stalls come before the status line.
        if fault in (Fault.RESET, Fault.STALL) and choices.random() < 0.25:
            exchange.is_head_spoiled = True
            await responder.interrupt(fault)
            fault = None

        response = direct_response(file, file.versions[-1], choices.randrange(file.replicas), exchange.headers)
        await responder.send_head(response)
        if exchange.method == "HEAD" or not response.span:
            return
        body = content(response.body_name, response.span.start, response.span.stop)
        if fault:
            await responder.send_faulty_body(body, file.bytes_per_s, fault, choices.randrange(len(body)))
        else:
            await responder.send_body(body, file.bytes_per_s)


def has_expired(exchange: Exchange, first: Exchange) -> bool:
    """Returns whether the origin refuses the token. `first` is the first exchange with the same request id."""
    expires = parse_token(exchange.headers).expires
    if exchange.period.start < first.period.start + LEEWAY_S:
        return expires < first.period.start
    return expires < exchange.period.start


def error_response(choices: random.Random) -> Response:
    response = Response(choices.choice([429, 500, 502, 503, 504]))
    if response.status == 429:
        response.headers["retry-after"] = "1"
    return response
