"""Judges a download or an upload. The rule is that a transfer that would finish directly finishes through a node, with the same bytes.

A wrong response is always a failure. A cut, an error status or a long wait is a failure unless `Excuse` lists its cause.
"""

from dataclasses import dataclass
from enum import StrEnum

from .clock import Period
from .download import Download, Ending
from .files import Access
from .history import REQUEST_ID, Exchange, History
from .settings import MAX_AGE_S, REMEMBER_S, Fault
from .tokens import LEEWAY_S, parse_token
from .upload import Upload

# Maximum wait for progress. It leaves a node the time to replace two stalled connections in a row.
MAX_WAIT_S = 20
# `Date` and `Age` have whole seconds, so a lifetime may end this much later.
ROUNDING_S = 1
# The faults that delay a response, but do not end it.
DELAYS = {Fault.STALL, Fault.TRICKLE}


class Problem(StrEnum):
    WRONG_HEAD = "wrong status or headers"
    WRONG_BYTES = "wrong bytes"
    WRONG_LENGTH = "short body that looks complete"
    OLD_VERSION = "old version"
    EXPIRED_TOKEN = "expired token accepted"
    NO_PERMIT = "hit without a permit"
    NOT_DIRECT = "response that the store would not give"
    WRONG_UPLOAD = "wrong body at the origin"
    REPEATED_UPLOAD = "upload sent twice"
    LOST_UPLOAD = "accepted upload that the origin lacks"
    CUT = "cut"
    ERROR = "error status"
    LONG_WAIT = "long wait"


class Excuse(StrEnum):
    CHANGED = "the file changed"
    NODE_DIED = "the client's node died"
    NODE_FROZEN = "the client's node was frozen"
    NODE_UPGRADED = "an upgrade closed the connection between two requests"
    SAME_AS_DIRECT = "the origin spoiled the client's first request"
    TOKEN_REFUSED = "the token expired before the status line, and the client got the origin's 401"
    NO_TOKEN_TO_RESUME = "a fault forced a new request, and the token had expired by then"


@dataclass(frozen=True)
class Finding:
    problem: Problem
    excuse: Excuse | None = None


def judge(download: Download, history: History) -> list[Finding]:
    if problem := find_wrong_response(download, history):
        return [Finding(problem)]
    problems = []
    if download.ending == Ending.CUT:
        problems.append(Problem.CUT)
    elif has_error_status(download):
        problems.append(Problem.ERROR)
    if download.longest_wait_s > MAX_WAIT_S:
        problems.append(Problem.LONG_WAIT)
    return [Finding(problem, find_excuse(problem, download, history)) for problem in problems]


def judge_upload(upload: Upload, history: History) -> list[Finding]:
    if problem := find_wrong_upload(upload):
        return [Finding(problem)]
    faults = history.faults_of(upload.node, upload.period)
    findings = []
    if upload.error:
        excuse = None
        if Fault.KILL in faults:
            excuse = Excuse.NODE_DIED
        elif Fault.UPGRADE in faults and not upload.is_first_on_connection and not upload.receipts:
            excuse = Excuse.NODE_UPGRADED
        findings.append(Finding(Problem.CUT, excuse))
    if upload.wait_s > MAX_WAIT_S:
        findings.append(Finding(Problem.LONG_WAIT, Excuse.NODE_FROZEN if Fault.FREEZE in faults else None))
    return findings


def find_wrong_upload(upload: Upload) -> Problem | None:
    for receipt in upload.receipts:
        if receipt.wrong_piece is not None or (receipt.is_complete and receipt.received_bytes != upload.length):
            return Problem.WRONG_UPLOAD
    if len(upload.receipts) > 1:
        return Problem.REPEATED_UPLOAD
    if upload.response is None:
        return None
    if upload.response != (upload.expected_status, upload.response_body):
        return Problem.WRONG_HEAD
    if upload.expected_status == 200 and not any(receipt.is_complete for receipt in upload.receipts):
        return Problem.LOST_UPLOAD
    return None


def has_error_status(download: Download) -> bool:
    """Returns whether the status is one that only a fault explains."""
    if download.status is None or download.expected:
        return False
    return download.status in (401, 429) or download.status >= 500


def find_wrong_response(download: Download, history: History) -> Problem | None:
    if download.status is None or has_error_status(download):
        return None
    if download.expected is None:
        return Problem.WRONG_HEAD
    if download.wrong_piece:
        return Problem.WRONG_BYTES
    if download.ending == Ending.COMPLETE and download.received_bytes < len(download.expected.span):
        return Problem.WRONG_LENGTH

    is_public = download.request.file.access == Access.PUBLIC
    if is_public and is_stale_after_failure(download, history):
        return None
    fresh = freshness_period(download)
    if not any(version.period.overlaps(fresh) for version in download.versions):
        return Problem.OLD_VERSION
    if not is_public and download.status < 400 and parse_token(download.request.headers).expires + LEEWAY_S < fresh.start:
        return Problem.EXPIRED_TOKEN
    return None


def is_stale_after_failure(download: Download, history: History) -> bool:
    """Returns whether the node says `stale-if-error`, and the origin has indeed failed during the request."""
    file = download.request.file
    cache_status = download.headers.get("cache-status", "")
    if "stale-if-error/timeout" in cache_status:
        # After one timeout, a node does not wait for the origin's other files either.
        exchanges = history.exchanges_at(file.origin, download.period)
        return any(exchange.fault == Fault.STALL and exchange.is_head_spoiled for exchange in exchanges)
    return "stale-if-error" in cache_status and any(exchange.is_head_spoiled for exchange in history.exchanges_in(file, download.period))


def freshness_period(download: Download) -> Period:
    """Returns the period in which the origin must have confirmed the response."""
    file = download.request.file
    if not file.origin.has_lifetimes or file.uncacheable:
        return download.period
    if file.access == Access.PUBLIC and file.cache_control:
        return download.period.extended_back(max(MAX_AGE_S, REMEMBER_S) + ROUNDING_S)
    return download.period.extended_back(REMEMBER_S + ROUNDING_S)


def find_excuse(problem: Problem, download: Download, history: History) -> Excuse | None:
    file = download.request.file
    events = history.node_events_in(download.period)
    own_node_faults = history.faults_of(download.node, download.period)
    own = own_exchanges(download, history)
    own_faults = [exchange.fault for exchange in own]
    if Fault.KILL in own_node_faults and problem == Problem.CUT:
        return Excuse.NODE_DIED
    # A freeze also uses up the time in which the node would have retried an error.
    if Fault.FREEZE in own_node_faults and (problem == Problem.LONG_WAIT or (problem == Problem.ERROR and Fault.ERRORS in own_faults)):
        return Excuse.NODE_FROZEN
    if own and is_direct_effect(problem, download, own):
        return Excuse.SAME_AS_DIRECT
    if problem == Problem.ERROR:
        return Excuse.TOKEN_REFUSED if download.status == 401 and Fault.EXPIRE in own_faults else None

    # A change or an expired token only keeps a node from replacing a slow source. Neither is slow by itself.
    has_frozen_node = any(event.fault == Fault.FREEZE for event in events)
    if problem == Problem.LONG_WAIT and not (has_frozen_node or origin_faults(download, history) & DELAYS):
        return None
    if file.has_changed_in(download.period):
        return Excuse.CHANGED
    # An earlier change counts only if the source of the old version has failed. Otherwise a hit must have all its bytes.
    if has_joined_spoiled_response(download, history):
        return Excuse.CHANGED
    has_lost_node = any(event.fault != Fault.UPGRADE for event in events)
    if problem == Problem.CUT and has_lost_node and file.has_changed_in(freshness_period(download)):
        return Excuse.CHANGED

    # No cache that shares transfers can finish here: it needs a new request, and has no valid credentials for one.
    exchanges = history.exchanges_in(file, download.period)
    if problem == Problem.CUT and own and own[0].fault in DELAYS:
        exchanges.remove(own[0])
    is_broken = has_lost_node or any(exchange.fault not in (None, Fault.EXPIRE) for exchange in exchanges)
    if is_broken and is_token_refused(download, history):
        return Excuse.NO_TOKEN_TO_RESUME
    return None


def is_direct_effect(problem: Problem, download: Download, own: list[Exchange]) -> bool:
    """Returns whether the fault of the first of the client's `own` requests causes this problem with direct access too."""
    first = own[0]
    if problem == Problem.LONG_WAIT:
        return first.fault in DELAYS
    if problem == Problem.CUT:
        return first.fault == Fault.RESET
    # After a failover, the client gets the error of the last request.
    is_from_origin = any(exchange.status == download.status for exchange in own)
    is_reported_reset = download.status == 502 and any(exchange.fault == Fault.RESET and exchange.is_head_spoiled for exchange in own)
    return first.is_head_spoiled and first.fault not in DELAYS and (is_from_origin or is_reported_reset)


def has_joined_spoiled_response(download: Download, history: History) -> bool:
    """Returns whether the client reads a replaced version, and the origin has spoiled a response that was still sending it."""
    start = download.period.start
    if any(version.period.end >= start for version in download.versions):
        return False
    for exchange in history.exchanges_in(download.request.file, Period(start, start)):
        began = Period(exchange.period.start, exchange.period.start)
        has_version = any(version.period.overlaps(began) for version in download.versions)
        if has_version and exchange.fault in (Fault.RESET, Fault.STALL, Fault.TRICKLE):
            return True
    return False


def is_token_refused(download: Download, history: History) -> bool:
    """Returns whether the origin has refused the client's expired token. A node tries it once for all readers that have it."""
    token = download.request.headers.get("authorization", "")
    exchanges = history.exchanges_in(download.request.file, download.period)
    return any(exchange.fault == Fault.EXPIRE and exchange.headers.get("authorization") == token for exchange in exchanges)


def own_exchanges(download: Download, history: History) -> list[Exchange]:
    """Returns the requests that nodes have sent to the origin for this download."""
    request = download.request
    return [
        exchange
        for exchange in history.exchanges_in(request.file, download.period)
        if exchange.headers.get(REQUEST_ID) == request.headers[REQUEST_ID] and exchange.period.start >= download.period.start
    ]


def origin_faults(download: Download, history: History) -> set[Fault]:
    """Returns the faults of all the origin's responses for the file during this download."""
    return {exchange.fault for exchange in history.exchanges_in(download.request.file, download.period) if exchange.fault}
