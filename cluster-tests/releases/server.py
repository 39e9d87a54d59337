"""The HTTP origin of the checks. It counts the bytes of each file that it sends to each node."""

import hashlib
import re
import socketserver
import threading
from collections import Counter
from dataclasses import dataclass, field

from ..rig import origins

PORT = 8080
URL = f"http://{origins.HOST}:{PORT}"


@dataclass
class File:
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)
    # The `Authorization` that a request needs.
    login: str | None = None
    # The second half of a response waits for this event.
    resume: threading.Event | None = None
    # Bytes of the body that were transferred, by the node's address.
    transferred: Counter[str] = field(default_factory=Counter)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__((origins.HOST, PORT), Handler)
        # By path, which is the same here and at a node.
        self.files: dict[str, File] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(origins.Handler):
    server: Server

    def do_GET(self) -> None:
        file = self.server.files.get(self.path)
        if not file or file.login != self.headers["Authorization"]:
            return self.reply(401 if file else 404, {"Content-Length": "0"})
        status, body = 200, file.body
        headers = {"ETag": f'"{hashlib.sha256(body).hexdigest()}"', "Accept-Ranges": "bytes", **file.headers}
        if self.headers["If-None-Match"] == headers["ETag"]:
            return self.reply(304, headers)
        if part := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", "")):
            start, end = int(part[1]), min(int(part[2] or len(body)) + 1, len(body))
            status, body, headers["Content-Range"] = 206, body[start:end], f"bytes {start}-{end - 1}/{len(body)}"
        self.reply(status, {**headers, "Content-Length": str(len(body))})
        if self.command == "GET":
            self.send_body(file, body)

    do_HEAD = do_GET

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.files[self.path] = File(body, transferred=Counter({self.client_address[0]: len(body)}))
        self.reply(201, {"Content-Length": "0"})

    def reply(self, status: int, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def send_body(self, file: File, body: bytes) -> None:
        half = len(body) // 2
        # A request for a single byte only revalidates.
        if half:
            file.transferred[self.client_address[0]] += len(body)
            self.wfile.write(body[:half])
            if file.resume:
                file.resume.wait()
        self.wfile.write(body[half:])
