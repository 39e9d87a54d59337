"""Judges a request for a private store. Either the store has answered it, or an earlier GET gives a permit for it.

A hit without a permit fails even if the store would have allowed it. So a run finds a wrong permit long before it leaks a byte.
"""

import re
from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum

from ..rig.origins import content
from .clock import Period
from .direct import Response
from .download import has_head
from .files import Version
from .history import Exchange, History
from .oracle import Excuse, Finding, Problem
from .settings import MUTABLE_NAME, REMEMBER_S, SETS, Fault
from .store import Blob, Login

PROXY_HEADERS = ("via", "forwarded", "x-forwarded-for")


class Hit(StrEnum):
    """The kinds of hits that only the permit of a folder explains. A run must have had each."""

    SIGNED = "with a signature"
    BEARER = "with a bearer token"
    KMS = "with a KMS key"
    POOLED = "with pooled disks"
    AFTER_WRITE = "after a write of another file"
    REFUSED = "that the store would refuse"


@dataclass(frozen=True)
class Connection:
    # Unique in a run, whereas the port may be reused.
    number: int
    node: int
    address: str
    port: int
    opened: float


@dataclass
class Call:
    """One request of a client, and its response."""

    connection: Connection
    login: Login
    method: str
    target: str
    headers: dict[str, str]
    blob: Blob
    # The response that the store would have given when the request was sent.
    direct: Response
    period: Period = field(default_factory=Period)
    # The requests that nodes have sent to the store for this call.
    exchanges: list[Exchange] = field(default_factory=list)
    # Stays None unless the whole response has arrived.
    status: int | None = None
    response_headers: dict[str, str] = field(default_factory=dict)
    error: str = ""
    # Whether the response equals `direct`.
    is_direct: bool = False
    # The versions of the blob for which a reader with all rights gets this response.
    versions: list[Version] = field(default_factory=list)
    # Whether `versions` has the one that the target names.
    is_current: bool = False

    def __str__(self) -> str:
        request = f"{self.period} {self.connection} {self.login} {self.method} {self.target} {self.headers}"
        response = f"{self.status} {self.response_headers} {self.error}; direct: {self.direct.status}"
        return "\n    ".join([request, response, *map(str, self.exchanges)])

    def receive(self, status: int, headers: dict[str, str], body: bytes) -> None:
        def is_response(response: Response) -> bool:
            expected = content(response.body_name, response.span.start, response.span.stop) if self.method == "GET" else b""
            return has_head(response, status, headers) and (status not in (200, 206) or body == bytes(expected))

        self.status = status
        self.response_headers = headers
        self.is_direct = is_response(self.direct)
        self.versions = [version for version in self.blob.file.versions if is_response(self.blob.response(version, self.headers))]
        self.is_current = self.blob.version(self.target) in self.versions


def judge_call(call: Call, earlier: list[Call], history: History) -> list[Finding]:
    """`earlier` has all former calls for the same folders. They have ended, and nothing has changed at the store during `call`."""
    if call.status is None:
        faults = history.faults_of(call.connection.node, Period(call.connection.opened, call.period.end))
        if Fault.KILL in faults:
            return [Finding(Problem.CUT, Excuse.NODE_DIED)]
        is_used = any(other.connection == call.connection for other in earlier)
        return [Finding(Problem.CUT, Excuse.NODE_UPGRADED if Fault.UPGRADE in faults and is_used and not call.exchanges else None)]
    if call.exchanges:
        return [] if call.is_direct else [Finding(Problem.NOT_DIRECT)]
    if not call.versions:
        return [Finding(Problem.NOT_DIRECT)]
    if not url_grants(call, earlier) and not folder_grants(call, earlier):
        return [Finding(Problem.NO_PERMIT)]
    writes = [write for write in writes_at_node(call, earlier) if write.blob is call.blob]
    if not call.is_current and any(call.versions[-1].period.end < write.period.end for write in writes):
        return [Finding(Problem.OLD_VERSION)]
    return []


def grants(call: Call, earlier: list[Call]) -> list[Call]:
    """Returns the GETs that the store has allowed within `remember_s`, for the same node, address and visible credentials."""
    return [
        other
        for other in earlier
        if call.period.start < other.period.end + REMEMBER_S
        and (other.connection.node, other.connection.address) == (call.connection.node, call.connection.address)
        and (other.login.key_id, other.login.token) == (call.login.key_id, call.login.token)
        and is_allowed_get(other)
    ]


def is_allowed_get(call: Call) -> bool:
    # Only a response with bytes proves the right to use a KMS key.
    statuses = (200, 206) if call.blob.kms_key else (200, 206, 304)
    return any(exchange.method == "GET" and exchange.status in statuses for exchange in call.exchanges)


def url_grants(call: Call, earlier: list[Call]) -> list[Call]:
    """Returns the grants for the same URL and version, and with the same signature if there is one."""
    etags = [call.blob.etag(version) for version in call.versions]
    return [
        grant
        for grant in grants(call, earlier)
        if (grant.target, grant.headers.get("authorization")) == (call.target, call.headers.get("authorization"))
        and any(exchange.validator in etags for exchange in grant.exchanges)
    ]


def folder_grants(call: Call, earlier: list[Call]) -> list[Call]:
    scope = folder_scope(call)
    # Outside `immutable_paths`, only `If-Match` shows that a version is current, because these jobs list nothing.
    if scope is None or (call.blob.name == MUTABLE_NAME and "if-match" not in call.headers):
        return []
    return [grant for grant in grants(call, earlier) if folder_scope(grant) == scope]


def folder_scope(call: Call) -> tuple[str, str | None, Connection | None] | None:
    """Returns the folder, the KMS key and, with a signature, the connection. Returns None if the call neither gives nor uses a permit."""
    path, _, query = call.target.partition("?")
    is_ambiguous = re.search(r"/(\.|%2e){1,2}/|%2f|//", path, re.IGNORECASE)
    if call.method == "PUT" or is_ambiguous or query not in ("", "x-id=GetObject") or not call.blob.folder.startswith(SETS):
        return None
    if not call.login.key_id:
        return call.blob.folder, call.blob.kms_key, None
    if any(name in call.headers for name in PROXY_HEADERS):
        return None
    return call.blob.folder, call.blob.kms_key, call.connection


def writes_at_node(call: Call, earlier: list[Call]) -> list[Call]:
    return [other for other in earlier if (other.method, other.status, other.connection.node) == ("PUT", 200, call.connection.node)]


def folder_hits(call: Call, earlier: list[Call]) -> list[Hit]:
    """Returns the kinds of `Hit` that a call is."""
    permits = folder_grants(call, earlier)
    if call.status not in (200, 206) or call.exchanges or not permits or url_grants(call, earlier):
        return []
    kinds = {
        Hit.SIGNED: call.login.key_id,
        Hit.BEARER: not call.login.key_id,
        Hit.KMS: call.blob.kms_key,
        Hit.POOLED: call.blob.file.origin.is_pooled,
        Hit.AFTER_WRITE: any(write.period.start > permits[-1].period.start for write in writes_at_node(call, earlier)),
        Hit.REFUSED: call.direct.status == 403,
    }
    return [kind for kind, applies in kinds.items() if applies]


def judge_hits(hits: Counter[str]) -> list[str]:
    """Returns the rules that a run has broken."""
    return [f"no hit by a folder's permit {kind}" for kind in Hit if not hits[kind]]
