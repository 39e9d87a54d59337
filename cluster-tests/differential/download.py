"""A client's request, and the record of its response. The body is checked as it arrives, and is not stored."""

from dataclasses import dataclass, replace
from enum import StrEnum

from ..rig.origins import is_content
from .clock import Period, now
from .direct import Response, direct_response, validator
from .files import File, Version

# A wait ends when this many further bytes have arrived. So a trickle counts as one long wait.
PROGRESS_BYTES = 256 << 10


class Protocol(StrEnum):
    HTTP1 = "HTTP/1.1"
    PIPELINED = "pipelined HTTP/1.1"
    HTTP2 = "HTTP/2"


class Ending(StrEnum):
    COMPLETE = "complete"
    ABORTED = "aborted by the client"
    CUT = "cut"


@dataclass(frozen=True)
class Request:
    file: File
    headers: dict[str, str]
    # The client aborts when it has more than this many bytes.
    abort_after_bytes: int | None = None


class Download:
    def __init__(self, request: Request, node: int, protocol: Protocol) -> None:
        self.request = request
        self.node = node
        self.protocol = protocol
        self.period = Period()
        self.status: int | None = None
        self.headers: dict[str, str] = {}
        self.received_bytes = 0
        # Stays None if the connection has ended before this request's turn.
        self.ending: Ending | None = None
        self.error = ""
        # The versions for which direct access gets this status and these headers.
        self.versions: list[Version] = []
        # The direct response with this status and these headers.
        self.expected: Response | None = None
        # The offsets in the body of the first piece that has a wrong byte.
        self.wrong_piece: range | None = None
        self.longest_wait_s = 0.0
        self.begin_wait()

    def begin_wait(self) -> None:
        self.waiting_since = now()
        self.awaited_bytes = self.received_bytes + PROGRESS_BYTES

    def end_wait(self) -> None:
        self.longest_wait_s = max(self.longest_wait_s, now() - self.waiting_since)

    def receive_head(self, status: int, headers: dict[str, str]) -> None:
        self.status = status
        self.headers = headers
        for version in self.request.file.versions:
            for response in acceptable_responses(self.request, version):
                if has_head(response, status, headers):
                    self.versions.append(version)
                    self.expected = response

    def receive_body(self, piece: bytes) -> None:
        start = self.received_bytes
        self.received_bytes += len(piece)
        if self.status in (200, 206) and self.expected and not self.wrong_piece:
            is_too_long = self.received_bytes > len(self.expected.span)
            if is_too_long or not is_content(self.expected.body_name, self.expected.span.start + start, piece):
                self.wrong_piece = range(start, self.received_bytes)
        if self.received_bytes >= self.awaited_bytes:
            self.end_wait()
            self.begin_wait()

    def should_abort(self) -> bool:
        limit = self.request.abort_after_bytes
        return limit is not None and self.received_bytes > limit

    def finish(self, ending: Ending, error: str = "") -> None:
        self.end_wait()
        self.period.end = now()
        self.ending = ending
        self.error = error


def acceptable_responses(request: Request, version: Version) -> list[Response]:
    file = request.file
    responses = [direct_response(file, version, replica, request.headers) for replica in range(file.replicas)]
    if not file.has_ranges:
        # A cache may apply a range that the origin ignores.
        responses.append(direct_response(replace(file, has_ranges=True), version, 0, request.headers))
    return responses


def has_head(response: Response, status: int, headers: dict[str, str]) -> bool:
    """Returns whether `response` has this status and, for a success, the same validator, range and length."""
    if status != response.status:
        return False
    if status not in (200, 206):
        return True
    if "content-length" in response.headers and headers.get("content-length") != response.headers["content-length"]:
        return False
    return validator(headers) == validator(response.headers) and headers.get("content-range") == response.headers.get("content-range")
