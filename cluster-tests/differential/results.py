"""Counts the downloads and uploads, describes each failure, and prints the summary."""

from collections import Counter, defaultdict
from pathlib import Path

from ..rig.origins import MIB
from .clock import now, timestamp
from .download import Download
from .history import History
from .oracle import judge, judge_upload, origin_faults, own_exchanges
from .store_oracle import Call, folder_hits, judge_call
from .tokens import parse_token
from .totals import Totals
from .upload import Upload

# A failure lists the node events from this long before its request. An old process drains for some time after its upgrade.
EVENTS_BEFORE_S = 30
# A failure at a store lists this many earlier calls of its job.
CALLS_BEFORE = 40
# A line of progress is printed after this many requests.
PROGRESS_REQUESTS = 5000


class Results:
    def __init__(self, history: History, folder: Path) -> None:
        self.history = history
        self.folder = folder
        self.totals = Totals()
        # `counts[topic][value]` is a number of requests, such as `counts["statuses"]["206"]`.
        self.counts: dict[str, Counter[str]] = defaultdict(Counter)
        self.folder_hits: Counter[str] = Counter()
        self.excused: Counter[str] = Counter()
        self.failures: Counter[str] = Counter()
        # These logs exist even if they stay empty, so that their copies replace those of an earlier run.
        (folder / "failures.log").touch()
        (folder / "excused.log").touch()

    def record(self, download: Download) -> None:
        self.totals.add(download)
        self.counts["protocols"][download.protocol] += 1
        self.counts["statuses"][str(download.status)] += 1
        self.counts["endings"][str(download.ending)] += 1
        self.counts["cache outcomes"][cache_outcome(download)] += 1
        for finding in judge(download, self.history):
            if finding.excuse:
                self.excuse(f"{finding.problem}: {finding.excuse}", describe(download, self.history))
            else:
                self.fail(f"{finding.problem}: {circumstances(download, self.history)}", describe(download, self.history))
        if self.totals.requests % PROGRESS_REQUESTS == 0:
            print(self.progress())

    def record_upload(self, upload: Upload) -> None:
        self.counts["uploads"][upload.kind] += 1
        for finding in judge_upload(upload, self.history):
            if finding.excuse:
                self.excuse(f"upload, {finding.problem}: {finding.excuse}", describe_upload(upload, self.history))
            else:
                self.fail(f"upload, {finding.problem}: {upload.kind}", describe_upload(upload, self.history))

    def record_call(self, call: Call, earlier: list[Call]) -> None:
        self.counts["calls to stores"][f"{call.method} {call.status}"] += 1
        self.folder_hits.update(folder_hits(call, earlier))
        for finding in judge_call(call, earlier, self.history):
            if finding.excuse:
                self.excuse(f"store, {finding.problem}: {finding.excuse}", f"  {call}")
            else:
                self.fail(
                    f"store, {finding.problem}: {call.status}, direct {call.direct.status}", describe_call(call, earlier, self.history)
                )

    def excuse(self, kind: str, details: str) -> None:
        self.excused[kind] += 1
        self.append_log("excused.log", f"{kind}\n{details}\n")

    def fail(self, kind: str, details: str) -> None:
        self.failures[kind] += 1
        text = f"FAILURE {kind}\n{details}\n"
        print(text)
        self.append_log("failures.log", text)

    def append_log(self, name: str, text: str) -> None:
        with (self.folder / name).open("a") as log:
            print(text, file=log)

    def progress(self) -> str:
        totals = self.totals
        return f"{totals.requests} requests and {totals.received_bytes // MIB} MiB in {now():.0f} s, with {self.failures.total()} failures"

    def write_history(self) -> None:
        lines = [f"{exchange} {path}" for path, exchanges in self.history.exchanges.items() for exchange in exchanges]
        lines.extend(str(event) for event in self.history.node_events)
        self.append_log("history.log", "\n".join(sorted(lines)))

    def print_summary(self) -> None:
        exchanges = self.history.all_exchanges()
        print(f"origin: {len(exchanges)} requests, {sum(exchange.sent_bytes for exchange in exchanges) // MIB} MiB")
        print_counts("faults of the origin", Counter(exchange.fault for exchange in exchanges if exchange.fault))
        print_counts("faults of nodes", Counter(event.fault for event in self.history.node_events))
        for topic, counts in self.counts.items():
            print_counts(topic, counts)
        print_counts("hits by the permit of a folder", self.folder_hits)
        for title, kinds in [("excused", self.excused), ("failures", self.failures)]:
            print(f"{title}: {kinds.total()}")
            for kind, count in sorted(kinds.items()):
                print(f"{count:7} {kind}")
        print(f"{'FAIL' if self.failures else 'PASS'}: {self.progress()}")


def print_counts(topic: str, counts: Counter[str]) -> None:
    print(f"{topic}: {', '.join(f'{value} ({count})' for value, count in counts.most_common()) or 'none'}")


def cache_outcome(download: Download) -> str:
    """Returns the first parameter that the client's own node has put in `Cache-Status`, such as `hit` or `fwd=miss`."""
    own_entry = download.headers.get("cache-status", "").split(", ")[-1]
    _, *parameters = own_entry.split("; ")
    return parameters[0] if parameters else "none"


def circumstances(download: Download, history: History) -> str:
    """Names the likely causes of a failure, to group it with similar ones."""
    file = download.request.file
    faults: set[str] = {*file.faults(), *origin_faults(download, history)}
    if not origin_faults(download, history):
        for event in history.node_events_in(download.period):
            faults.add(f"{'own' if event.node == download.node else 'peer'} {event.fault}")
    if download.versions and download.versions[-1].period.end < download.period.start:
        faults.add("earlier change")
    return f"{'pooled' if file.origin.is_pooled else 'not pooled'}, {' + '.join(sorted(faults)) or 'no fault'}"


def describe_upload(upload: Upload, history: History) -> str:
    lines = [f"{upload.period} {upload}", "node events:"]
    lines.extend(f"  {event}" for event in history.node_events_in(upload.period.extended_back(EVENTS_BEFORE_S)))
    return "\n".join(f"  {line}" for line in lines)


def describe_call(call: Call, earlier: list[Call], history: History) -> str:
    lines = [str(call), "earlier calls, the latest first:", *map(str, reversed(earlier[-CALLS_BEFORE:])), "node events:"]
    lines.extend(f"  {event}" for event in history.node_events_in(call.period.extended_back(EVENTS_BEFORE_S)))
    return "\n".join(f"  {line}" for line in lines)


def describe(download: Download, history: History) -> str:
    request = download.request
    file = request.file
    lines = [
        f"request: {download.period} node {download.node}, {download.protocol}, GET {file.path} {request.headers}",
        f"response: {download.status} {download.headers}",
        f"body: {download.received_bytes} bytes, longest wait {download.longest_wait_s:.1f} s, {download.ending} {download.error}",
    ]
    if download.wrong_piece:
        lines.append(f"the first wrong byte is in {download.wrong_piece} of the body")
    token = parse_token(request.headers)
    if token.expires < download.period.end:
        lines.append(f"the token expired at {timestamp(token.expires)}")
    lines.append(f"file {file}")
    lines.extend(f"  {version.period} version {version.number}, {version.length} bytes" for version in file.versions)
    lines.append("requests at the origin (* for this client):")
    own = own_exchanges(download, history)
    lines.extend(f"{'*' if exchange in own else ' '} {exchange}" for exchange in history.exchanges[file.path])
    lines.append("node events:")
    lines.extend(f"  {event}" for event in history.node_events_in(download.period.extended_back(EVENTS_BEFORE_S)))
    return "\n".join(f"  {line}" for line in lines)
