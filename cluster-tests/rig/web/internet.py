"""The server behind all mocks. It records what they send, keeps clients behind a firewall, and makes outages."""

import contextlib
import http.client
import socket
import ssl
import threading
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from ..sandbox import FOR_CLIENTS, Sandbox
from .messages import Host, Request, Response, negotiate


@dataclass
class Exchange:
    request: Request
    status: int
    # The length of the response, including its headers.
    sent_bytes: int
    # Whether a client has tried to bypass the node.
    is_blocked: bool

    def __str__(self) -> str:
        return f"{self.status} {self.sent_bytes:>7} B  {self.request.method} {self.request.host}{self.request.target[:150]}"


class Internet:
    def __init__(self, sandbox: Sandbox, hosts: dict[str, Host], open_to_clients: set[str]) -> None:
        # `exchanges[sample]` lists the requests for a sample, in their order.
        self.exchanges: dict[str, list[Exchange]] = defaultdict(list)
        self.outage_status: int | None = None
        self._hosts, self._open_to_clients = hosts, open_to_clients
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(sandbox.certificate, sandbox.key)
        secure = tls.wrap_socket(socket.create_server(("", 443)), server_side=True, do_handshake_on_connect=False)
        for listener in [socket.create_server(("", 80)), secure]:
            threading.Thread(target=self._accept, args=[listener], daemon=True).start()

    @contextlib.contextmanager
    def outage(self, status: int) -> Iterator[None]:
        """Makes all hosts answer with `status` for the time of the block."""
        self.outage_status = status
        yield
        self.outage_status = None

    def _accept(self, listener: socket.socket) -> None:
        while True:
            with contextlib.suppress(OSError):
                threading.Thread(target=self._serve, args=[listener.accept()[0]], daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as stream:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while line := stream.readline():
                method, target, _ = line.decode().split()
                parsed = http.client.parse_headers(stream)
                headers = {name.lower(): ", ".join(parsed.get_all(name, [])) for name in parsed}
                request = Request(method, target, headers, stream.read(int(headers.get("content-length", 0))))
                connection.sendall(self._answer(request, is_client=connection.getsockname()[0] == FOR_CLIENTS))

    def _answer(self, request: Request, is_client: bool) -> bytes:
        is_blocked = is_client and request.host not in self._open_to_clients
        if is_blocked:
            response = Response(403, b"the firewall blocks this host")
        elif self.outage_status:
            response = Response(self.outage_status, b"unavailable")
        elif request.host not in self._hosts:
            response = Response(404, f"there is no host {request.host}".encode())
        else:
            response = self._hosts[request.host](request)
        response = negotiate(request, response)
        head = f"HTTP/1.1 {response.status} {http.client.responses.get(response.status, 'Unknown')}\r\n"
        head += "".join(f"{name}: {value}\r\n" for name, value in response.headers.items())
        message = f"{head}\r\n".encode() + (b"" if request.method == "HEAD" else response.body)
        self.exchanges[request.sample].append(Exchange(request, response.status, len(message), is_blocked))
        return message
