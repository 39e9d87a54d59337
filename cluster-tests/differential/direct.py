"""The response that direct access gets, by RFC 9110. The origin sends it, and the oracle compares a node's response with it."""

from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime

from .files import File, Uncacheable, Version
from .tokens import ANONYMOUS, parse_token


@dataclass
class Response:
    status: int
    headers: dict[str, str] = field(default_factory=lambda: {"content-length": "0"})
    # The body is the bytes `span` of the content with this name.
    body_name: str = ""
    span: range = range(0)


def direct_response(file: File, version: Version, replica: int, request: dict[str, str]) -> Response:
    """Returns the response to a GET with the headers `request`, if its token has not expired."""
    token = parse_token(request)
    if not file.allows(token.user):
        return Response(401 if token == ANONYMOUS else 403)
    headers = file.headers(version, token.user, replica)
    if not meets_precondition(request, headers):
        return Response(412)
    if is_not_modified(request, headers):
        return Response(304, headers)

    status = 200
    span = range(version.length)
    if file.has_ranges and applies_range(request, headers):
        span = parse_range(request["range"], version.length)
        if not span:
            return Response(416, {"content-range": f"bytes */{version.length}", "content-length": "0"})
        status = 206
        headers["content-range"] = f"bytes {span.start}-{span.stop - 1}/{version.length}"
    if file.has_ranges:
        headers["accept-ranges"] = "bytes"
    if file.uncacheable != Uncacheable.CHUNKED:
        headers["content-length"] = str(len(span))
    return Response(status, headers, file.body_name(version, token.user), span)


def validator(headers: dict[str, str]) -> str | None:
    return headers.get("etag") or headers.get("last-modified")


def matches_strongly(condition: str, headers: dict[str, str]) -> bool:
    return condition == validator(headers) and not condition.startswith("W/")


def meets_precondition(request: dict[str, str], headers: dict[str, str]) -> bool:
    if "if-match" in request:
        return matches_strongly(request["if-match"], headers)
    if "if-unmodified-since" in request and "last-modified" in headers:
        return parsedate_to_datetime(headers["last-modified"]) <= parsedate_to_datetime(request["if-unmodified-since"])
    return True


def is_not_modified(request: dict[str, str], headers: dict[str, str]) -> bool:
    if "if-none-match" in request:
        return headers.get("etag") in [etag.strip() for etag in request["if-none-match"].split(",")]
    if "if-modified-since" in request:
        # Like nginx, the origin requires the exact date.
        return request["if-modified-since"] == headers.get("last-modified")
    return False


def applies_range(request: dict[str, str], headers: dict[str, str]) -> bool:
    if "range" not in request:
        return False
    return "if-range" not in request or matches_strongly(request["if-range"], headers)


def parse_range(header: str, length: int) -> range:
    first, last = header.removeprefix("bytes=").split("-")
    if not first:
        return range(max(0, length - int(last)), length)
    if not last:
        return range(int(first), length)
    return range(int(first), min(int(last) + 1, length))
