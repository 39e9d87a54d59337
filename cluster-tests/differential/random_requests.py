"""Generates requests with tokens, ranges, conditions and aborts."""

import random

from ..rig.origins import MIB, SLICE
from .clock import now
from .download import Request
from .files import Access, File
from .history import REQUEST_ID
from .settings import Fault
from .tokens import ANONYMOUS, ROTATION_S, Token, expiring_token, parse_token

RANGE_LENGTHS = (1, 5000, 70_000, MIB, 3 * MIB, 8 * MIB)
# The number of ranges that a client reads in one pattern. Their length lets a node fetch ahead after about half of them.
PATTERN_RANGES = 10
PATTERN_RANGE_BYTES = MIB // 8


def whole_request(file: File, faults: frozenset[Fault], choices: random.Random) -> Request:
    headers = {REQUEST_ID: f"{choices.getrandbits(40):010x}"}
    token = random_token(file, faults, choices)
    if token != ANONYMOUS:
        headers["authorization"] = token.header()
    return Request(file, headers)


def range_request(file: File, faults: frozenset[Fault], choices: random.Random) -> Request:
    headers = whole_request(file, faults, choices).headers
    headers["range"] = random_range(file.versions[-1].length, choices)
    return Request(file, headers)


def pattern_requests(file: File, faults: frozenset[Fault], choices: random.Random) -> list[Request]:
    """Returns the ranges of one reader near the start of a file: consecutive, overlapping or scattered ones."""
    headers = whole_request(file, faults, choices).headers
    consecutive = [index * PATTERN_RANGE_BYTES for index in range(PATTERN_RANGES)]
    overlapping = [first * 7 // 8 for first in consecutive]
    scattered = [choices.randrange(MIB) for _ in range(PATTERN_RANGES)]
    requests = []
    for index, first in enumerate(choices.choice([consecutive, overlapping, scattered])):
        own = {REQUEST_ID: f"{headers[REQUEST_ID]}-{index}", "range": f"bytes={first}-{first + PATTERN_RANGE_BYTES - 1}"}
        requests.append(Request(file, headers | own))
    return requests


def random_request(file: File, faults: frozenset[Fault], choices: random.Random) -> Request:
    length = file.versions[-1].length
    headers = whole_request(file, faults, choices).headers
    if choices.random() < 0.5:
        headers["range"] = random_range(length, choices)
    if choices.random() < 0.12:
        headers.update(random_condition(file, parse_token(headers).user, "range" in headers, choices))
    if choices.random() < 0.15:
        return Request(file, headers, abort_after_bytes=choices.randint(0, length))
    return Request(file, headers)


def random_token(file: File, faults: frozenset[Fault], choices: random.Random) -> Token:
    anonymous_share = 0.75 if file.access == Access.PUBLIC else 0.05
    if choices.random() < anonymous_share:
        return ANONYMOUS
    user = choices.choice(["alice", "alice", "bob"])
    if Fault.EXPIRE not in faults or choices.random() < 0.4:
        return Token(user)
    if choices.random() < 0.03:
        # The client has missed a rotation, so its token has probably expired.
        return expiring_token(user, now() - ROTATION_S)
    return expiring_token(user, now())


def random_range(file_length: int, choices: random.Random) -> str:
    anywhere = choices.randint(0, file_length)
    chunk_start = anywhere // MIB * MIB
    near_slice_end = max(0, min(file_length, SLICE) - 9)
    first = choices.choice([0, anywhere, anywhere, chunk_start, near_slice_end])
    length = choices.choice(RANGE_LENGTHS)
    if choices.random() < 0.6:
        return f"bytes={first}-{first + length - 1}"
    return choices.choice([f"bytes={first}-", f"bytes=-{length}"])


def random_condition(file: File, user: str, has_range: bool, choices: random.Random) -> dict[str, str]:
    """Returns a conditional header with the validator of the current version or of the previous one."""
    known = file.headers(choices.choice(file.versions[-2:]), user, choices.randrange(file.replicas))
    if "etag" in known:
        value = known["etag"]
        names = ["if-none-match", "if-match"]
    else:
        value = known["last-modified"]
        names = ["if-modified-since", "if-unmodified-since"]
    if has_range and not value.startswith("W/"):
        names.append("if-range")
    return {choices.choice(names): value}
