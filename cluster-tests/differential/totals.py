"""Judges a whole run. The nodes must spare the origin, and the run must have had hits and faults."""

from dataclasses import dataclass

from .download import Download
from .history import History
from .settings import Fault

# Maximum requests at the origin for each request of a client. A miss may cost a revalidation at two nodes, and the request for the body.
MAX_REQUEST_RATIO = 2.0
# Maximum bytes from the origin for each byte that clients have read. Direct access costs at least this.
MAX_BYTE_RATIO = 1.0
# Minimum share of the requests that the client's own node has answered from its cache.
MIN_HIT_SHARE = 0.05
# A run that enables a fault of one of these groups must have met one. Stalls and trickles are too rare to demand each kind.
FAULT_GROUPS = {
    "the origin": {Fault.RESET, Fault.ERRORS, Fault.STALL, Fault.TRICKLE},
    "a node": {Fault.KILL, Fault.FREEZE, Fault.UPGRADE},
}


@dataclass
class Totals:
    """The sums over the downloads of all clients."""

    requests: int = 0
    received_bytes: int = 0
    # With or without a revalidation.
    hits: int = 0

    def add(self, download: Download) -> None:
        self.requests += 1
        self.received_bytes += download.received_bytes
        self.hits += download.headers.get("cache-status", "").endswith(("; hit", "detail=revalidated"))


def judge_run(totals: Totals, history: History, enabled: frozenset[Fault]) -> list[str]:
    """Returns the rules that a run has broken."""
    exchanges = history.all_exchanges()
    failures = []
    if len(exchanges) > MAX_REQUEST_RATIO * totals.requests:
        failures.append("too many requests at the origin")
    if sum(exchange.sent_bytes for exchange in exchanges) > MAX_BYTE_RATIO * totals.received_bytes:
        failures.append("too many bytes from the origin")
    if totals.hits < max(1, MIN_HIT_SHARE * totals.requests):
        failures.append("too few hits")
    injected = {exchange.fault for exchange in exchanges} | {event.fault for event in history.node_events}
    failures.extend(f"no fault of {name}" for name, group in FAULT_GROUPS.items() if group & enabled and not group & injected)
    return failures
