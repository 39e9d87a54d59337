"""The record of the requests that the origin has received, and of the faults of nodes."""

from collections import defaultdict
from dataclasses import dataclass, field

from .clock import Period
from .files import File
from .settings import Fault, Origin
from .upload import Upload

# Nodes forward this header, and do not take it for a credential. It links a request at the origin to a client's request.
REQUEST_ID = "x-request-id"


@dataclass
class Exchange:
    """One request at the origin, and its response."""

    sender: str
    method: str
    headers: dict[str, str]
    period: Period = field(default_factory=Period)
    status: int | None = None
    validator: str | None = None
    sent_bytes: int = 0
    # Set only when the fault takes effect.
    fault: Fault | None = None
    # Whether the fault is an error status, or a reset or a stall before the status line.
    is_head_spoiled: bool = False

    def __str__(self) -> str:
        headers = "; ".join(f"{name}: {value}" for name, value in self.headers.items() if name not in ("host", "via"))
        response = f"{self.status} {self.validator or '-'}, {self.sent_bytes} bytes"
        fault = f", FAULT {self.fault}" if self.fault else ""
        return f"{self.period} {self.sender} {self.method} [{headers}] -> {response}{fault}"


@dataclass
class NodeEvent:
    node: int
    fault: Fault
    period: Period = field(default_factory=Period)

    def __str__(self) -> str:
        return f"{self.period} {self.fault} of node {self.node}"


class History:
    def __init__(self) -> None:
        # The exchanges of each path, in the order of their arrival.
        self.exchanges: dict[str, list[Exchange]] = defaultdict(list)
        # All uploads, by path.
        self.uploads: dict[str, Upload] = {}
        self.node_events: list[NodeEvent] = []
        # The node that the current or the next fault hits.
        self.victim: int | None = None

    def exchanges_in(self, file: File, period: Period) -> list[Exchange]:
        return [exchange for exchange in self.exchanges[file.path] if exchange.period.overlaps(period)]

    def exchanges_at(self, origin: Origin, period: Period) -> list[Exchange]:
        paths = [path for path in self.exchanges if path.startswith(f"/{origin.name}/")]
        return [exchange for path in paths for exchange in self.exchanges[path] if exchange.period.overlaps(period)]

    def all_exchanges(self) -> list[Exchange]:
        return [exchange for of_file in self.exchanges.values() for exchange in of_file]

    def node_events_in(self, period: Period) -> list[NodeEvent]:
        return [event for event in self.node_events if event.period.overlaps(period)]

    def faults_of(self, node: int, period: Period) -> list[Fault]:
        return [event.fault for event in self.node_events_in(period) if event.node == node]

    def is_down(self, node: int) -> bool:
        return any(event.node == node and event.fault != Fault.UPGRADE for event in self.node_events_in(Period()))
