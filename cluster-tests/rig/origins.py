"""What the nodes cache: a web server and a folder whose files change, and two memcached servers."""

import hashlib
import http.server
import random
import re
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

MIB = 1 << 20
HOST = "10.0.0.254"
MEMCACHED_PORTS = (11211, 11212)
# The web server has a second port, for the origin with `pool_disks`.
POOLED_ORIGIN_PORT = 82
# The lengths of the files that change: some lie around the end of a chunk.
LENGTHS = [0, 1, 700, 65536, 300_000, MIB - 1, MIB, MIB + 1, 2_500_000]
LARGE = 4 * MIB + 17
# With `pool_disks`, each segment of this length has one owner.
SLICE = 16 * MIB
# The lengths of the pooled files that change. All but the first have two segments.
POOLED_LENGTHS = [SLICE + length for length in LENGTHS]
# Maximum length of a file.
MAX_LENGTH = 40 * MIB
# Each file is a slice of these bytes, at an offset that its name decides. So bytes of another file, version or offset differ.
NOISE = random.Random(0).randbytes(MAX_LENGTH + 28 * MIB)


def offset(name: str) -> int:
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") % (len(NOISE) - MAX_LENGTH)


def content(name: str, start: int, end: int) -> memoryview:
    return memoryview(NOISE)[offset(name) + start : offset(name) + end]


def is_content(name: str, start: int, body: bytes) -> bool:
    return NOISE.startswith(body, offset(name) + start)


class Origins:
    """`/LENGTH/NAME` of the web server never changes. `/changing/N` and the folder's file `N` have LENGTHS[N] bytes, and versions.

    `/segmented/N` has POOLED_LENGTHS[N] bytes, and changes at the same times."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # For each file, the time at which each of its versions was complete.
        self.versions: list[list[float]] = [[] for _ in LENGTHS]
        # The number of large files. All nodes read each, so their caches evict.
        self.large = 0
        self.is_filling = True
        self.reset_share = 0.0
        folder.mkdir()
        for index in range(len(LENGTHS)):
            self.change(index)
        for port in MEMCACHED_PORTS:
            subprocess.Popen(["memcached", "-u", "nobody", "-l", HOST, "-p", str(port), "-t", "1", "-m", "16"], start_new_session=True)
        for port in (80, POOLED_ORIGIN_PORT):
            threading.Thread(target=Server(self, port).serve_forever, daemon=True).start()
        threading.Thread(target=self.keep_changing, daemon=True).start()

    def change(self, index: int) -> None:
        versions, new = self.versions[index], self.folder.with_suffix(".new")
        new.write_bytes(content(f"folder/{index}@{len(versions)}", 0, LENGTHS[index]))
        versions.append(float("inf"))
        new.rename(self.folder / str(index))
        versions[-1] = time.monotonic()

    def keep_changing(self) -> None:
        while True:
            time.sleep(2)
            self.large += 8 if self.is_filling else 1
            self.change(random.randrange(len(LENGTHS)))


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, origins: Origins, port: int) -> None:
        super().__init__((HOST, port), Handler)
        self.origins = origins

    def server_bind(self) -> None:
        """Binds without looking up the host's name."""
        self.socket.bind(self.server_address)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    # Connections of a node that was cut off would stay for ever.
    timeout = 120
    server: Server

    def handle(self) -> None:
        try:
            super().handle()
        except OSError:
            # The node was killed, or needs no more.
            return

    def do_GET(self) -> None:
        origins = self.server.origins
        _, first, rest = self.path.split("/")
        if first == "changing":
            name, length = f"web/{rest}@{len(origins.versions[int(rest)]) - 1}", LENGTHS[int(rest)]
        elif first == "segmented":
            name, length = f"pooled/{rest}@{len(origins.versions[int(rest)]) - 1}", POOLED_LENGTHS[int(rest)]
        else:
            name, length = self.path, int(first)
        body = self.send_head(name, length)
        if random.random() < origins.reset_share:
            self.wfile.write(body[: random.randrange(len(body) + 1)])
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            socket.close(self.connection.detach())
            self.close_connection = True
        else:
            self.wfile.write(body)

    do_HEAD = do_GET

    def send_head(self, name: str, length: int) -> memoryview:
        """Sends the status and the headers, and returns the body."""
        tag = f'"{hashlib.sha256(name.encode()).hexdigest()}"'
        part = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        status, start, end, headers = 200, 0, length, {"ETag": tag, "Accept-Ranges": "bytes"}
        if self.headers.get("If-Match", tag) != tag:
            status, end = 412, 0
        elif self.headers.get("If-None-Match") == tag:
            status, end = 304, 0
        elif part and self.headers.get("If-Range", tag) == tag and int(part[1]) < length:
            status, start, end = 206, int(part[1]), min(int(part[2] or length) + 1, length)
            headers["Content-Range"] = f"bytes {start}-{end - 1}/{length}"
        if status != 304:
            headers["Content-Length"] = str(end - start)
        self.send_response(status)
        for header, value in headers.items():
            self.send_header(header, value)
        self.end_headers()
        return content(name, start, start if self.command == "HEAD" else end)

    def log_message(self, *_: object) -> None:
        pass
