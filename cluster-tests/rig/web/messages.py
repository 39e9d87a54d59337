"""The requests and responses of the mocks, and the parts of HTTP that all hosts have in common."""

import gzip
import hashlib
import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import parse_qs, unquote

from .samples import sample_in

# Minimum length of a body that a host compresses.
MIN_GZIP_BYTES = 1000


@dataclass
class Request:
    method: str
    target: str
    # The names are in lower case.
    headers: dict[str, str]
    body: bytes

    @property
    def host(self) -> str:
        return self.header("host").partition(":")[0]

    @property
    def path(self) -> str:
        return unquote(self.target.partition("?")[0])

    @property
    def sample(self) -> str:
        return sample_in(self.target)

    def header(self, name: str) -> str:
        return self.headers.get(name, "")

    def parameter(self, name: str) -> str:
        return " ".join(parse_qs(self.target.partition("?")[2]).get(name, []))


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    # Whether a client that accepts gzip gets it, chunked and with a weak ETag.
    compresses: bool = False
    has_ranges: bool = False


Host = Callable[[Request], Response]


def to_json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def static(body: bytes | None, headers: dict[str, str] | None = None, compresses: bool = False) -> Response:
    """Returns a file as an object store does, or 404 for `None`."""
    if body is None:
        return Response(404, b"Not Found")
    usual = {"Content-Type": "application/octet-stream", "Accept-Ranges": "bytes"}
    validators = {"ETag": f'"{hashlib.md5(body).hexdigest()}"', "Last-Modified": "Mon, 01 Jan 2024 00:00:00 GMT"}
    return Response(200, body, usual | validators | (headers or {}), compresses, has_ranges=True)


def negotiate(request: Request, response: Response) -> Response:
    """Applies `If-None-Match`, `Range` and `Accept-Encoding`, and frames the body."""
    status, body, headers = response.status, response.body, dict(response.headers)
    tag = headers.get("ETag", "").removeprefix("W/")
    wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", request.header("range")) if response.has_ranges and body else None
    is_gzip = response.compresses and not wanted and len(body) >= MIN_GZIP_BYTES and "gzip" in request.header("accept-encoding")
    if is_gzip and tag:
        headers["ETag"] = f"W/{tag}"
    if status == 200 and tag and tag in request.header("if-none-match"):
        return Response(304, b"", headers)
    if is_gzip:
        packed = gzip.compress(body, 1, mtime=0)
        headers |= {"Content-Encoding": "gzip", "Transfer-Encoding": "chunked"}
        return Response(status, b"%x\r\n%s\r\n0\r\n\r\n" % (len(packed), packed), headers)
    if wanted:
        first, last = int(wanted[1]), min(int(wanted[2] or len(body)), len(body) - 1)
        headers["Content-Range"] = f"bytes {first}-{last}/{len(body)}"
        status, body = 206, body[first : last + 1]
    return Response(status, body, headers | {"Content-Length": str(len(body))})
