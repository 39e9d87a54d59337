"""The store's side of a connection. It injects no faults."""

import contextlib
import math
import socket

import h11

from ..rig.origins import content
from .clock import now
from .direct import Response
from .history import REQUEST_ID, Exchange
from .server import Responder
from .store import Store
from .transport import Transport, decode_headers


async def serve_store(store: Store, tcp: socket.socket, sender: str) -> None:
    with tcp, contextlib.suppress(OSError, h11.RemoteProtocolError):
        transport = Transport(tcp, timeout_s=None)
        parser = h11.Connection(h11.SERVER)
        while isinstance(request := await transport.next_event(parser), h11.Request):
            while isinstance(await transport.next_event(parser), h11.Data):
                pass
            exchange = Exchange(sender, request.method.decode(), decode_headers(request.headers))
            await respond(store, request.target.decode(), Responder(transport, parser, exchange))
            await transport.send(parser.send(h11.EndOfMessage()))
            exchange.period.end = now()
            if parser.our_state is not h11.DONE:
                return
            parser.start_next_cycle()


async def respond(store: Store, target: str, responder: Responder) -> None:
    exchange = responder.exchange
    store.exchanges.get(exchange.headers.get(REQUEST_ID, ""), []).append(exchange)
    response = store.answer(exchange.method, target, exchange.headers)
    if exchange.method == "PUT" and response.status == 200:
        file = store.lookup(target).file
        file.change(file.versions[-1].length)
    await responder.send_head(Response(response.status, {**response.headers, "x-amz-request-id": "1"}))
    if exchange.method == "GET":
        await responder.send_body(content(response.body_name, response.span.start, response.span.stop), math.inf)
