"""The stages that each row passes. All rows share the nodes, and finish a stage before the next one begins."""

import itertools
import re
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ...rig.expectations import Failure, expect
from ...rig.sandbox import CommandFailed, Sandbox, wait
from ...rig.web.clients import Machine
from ...rig.web.hosts.files import FILLER_MIB
from ...rig.web.internet import Internet
from ...rig.web.nodes import CAPACITY_MIB, MEMORY_MIB, Mirror, Node, peers_like
from ...rig.web.samples import NO_COPY, ONE_COPY, sample_for
from .report import Report
from .rows import ROWS, Row

# Filler that turns the memory cache over. A chunk becomes hot with its third read, unless the second one has just brought it into memory.
MEMORY_TURN_MIB = MEMORY_MIB + 32
# Filler between two looks at the disk.
STEP_MIB = 32
# Eviction runs until so much of the disk is free.
RESERVE_MIB = 128
# Maximum filler for one turn of the disk.
MAX_TURN_MIB = 8 * CAPACITY_MIB
FILLER = Mirror("http://filler.example")

# Does something with a row's sample, and returns the word for the row's cell.
Action = Callable[[Row, Machine], str]


class Life:
    def __init__(self, sandbox: Sandbox, internet: Internet, binary: Path, rows: list[Row], report: Report) -> None:
        self.sandbox, self.internet, self.rows, self.report = sandbox, internet, rows, report
        self.node = Node(sandbox, binary, 0)
        self.filler_numbers = itertools.count()

    def run(self, turns: int) -> None:
        node, mirrors = self.node, [*dict.fromkeys(row.mirror for row in ROWS), FILLER]
        with node.mirroring(mirrors):
            missing = node.presets() - {node.settings[row.mirror].preset for row in ROWS}
            expect(not missing, f"rows.py has no row for the presets {missing}")
            # One row runs at a time, because filler that passes during a prefetch would become hot.
            self.stage("pin", node, self.pin, ONE_COPY, is_pinned=True, concurrency=1)
            for _ in range(turns - 1):
                self.fill_until_evicted(self.read_filler())
            self.stage("cold", node, self.pull_beside_filler, ONE_COPY)
            self.stage("warm", node, self.pull, NO_COPY)
            read_once = self.read_filler()
            self.fill(MEMORY_TURN_MIB)
            self.stage("hot", node, self.pull, NO_COPY)
            self.fill_until_evicted(read_once)
            # A node that stops during an eviction loses the hot chunks that it has not yet copied to another region.
            wait("the end of the eviction", lambda: node.free_disk_mib() >= RESERVE_MIB)
        with node.mirroring(mirrors):
            # The outage comes first, because a response of the origin would replace what the node has lost.
            with self.internet.outage(503):
                expect(node.get(read_once)[0] == 503, "the disk has not turned over: it still has an old file that was read once")
                self.stage("restart-503", node, self.pull, NO_COPY)
                self.stage("pinned-503", node, self.pull, NO_COPY, is_pinned=True)
            self.stage("restart", node, self.pull, NO_COPY)
            self.stage("pinned", node, self.pull, NO_COPY, is_pinned=True)
        with peers_like(node) as (first, second):
            self.stage("peer-cold", first, self.pull, ONE_COPY)
            # One pull must be enough for an outage.
            with self.internet.outage(522):
                self.stage("522", first, self.pull, NO_COPY)
            self.stage("from-peer", second, self.pull, NO_COPY)

    def stage(self, title: str, node: Node, action: Action, cost: range, is_pinned: bool = False, concurrency: int = 4) -> None:
        """Fills a column of the report. A pinned sample is a row's second one, which no client reads before the restart."""

        def cell(row: Row) -> None:
            machine = Machine(self.sandbox, node.settings[row.mirror], sample_for(row.name + ("-pinned" if is_pinned else "")))
            machine.environment |= row.credentials
            exchanges = self.internet.exchanges[machine.sample] = []
            try:
                outcome = action(row, machine)
                sent = sum(exchange.sent_bytes for exchange in exchanges)
                expect(sent in cost, f"the origin sent {sent} bytes, and should send {cost.start} to {cost.stop}")
                blocked = sum(exchange.is_blocked for exchange in exchanges)
                expect(blocked == 0, f"{blocked} requests tried to bypass the node")
                if row.stranger:
                    row.stranger(Machine(self.sandbox, machine.settings, machine.sample))
                self.report.passed(row.name, title, outcome)
            except Failure as failure:
                self.report.failed(row.name, title, failure, exchanges)
            shutil.rmtree(machine.home)

        start = time.monotonic()
        with ThreadPoolExecutor(concurrency) as pool:
            list(pool.map(cell, [row for row in self.rows if row.prefetch or not is_pinned]))
        # Some URLs name no sample, such as the tiles of Go's checksum database. No cell has checked those.
        bypasses = [exchange for exchange in self.internet.exchanges.pop("", []) if exchange.is_blocked]
        if bypasses:
            self.report.failed("any-client", title, Failure(f"{len(bypasses)} requests tried to bypass the node"), bypasses)
        print(f"{title} took {time.monotonic() - start:.1f} s", flush=True)
        if "FAILED" in self.report.cells[title].values():
            print(*(line for line in node.read("log").splitlines() if " WARN " in line), sep="\n", flush=True)

    def pull(self, row: Row, machine: Machine) -> str:
        must_fail = self.internet.outage_status and row.outage_error
        try:
            row.client(machine)
        except CommandFailed as failure:
            if must_fail and re.search(row.outage_error, str(failure)):
                return "refused"
            raise
        expect(not must_fail, "the client got the sample, although only the origin can permit that")
        return "ok"

    def pull_beside_filler(self, row: Row, machine: Machine) -> str:
        """The disk keeps a mostly hot region as a whole, which would hide a record that is not hot. So filler lies between the samples."""
        self.read_filler()
        return self.pull(row, machine)

    def pin(self, row: Row, machine: Machine) -> str:
        # The disk would keep a mostly pinned region as a whole.
        self.read_filler()
        output = machine.run(self.node.command(f"get {row.mirror.name}/{row.prefetch.format(machine.sample)} --nodes all --pin 1h"))
        expect(", pinned" in output, output)
        return "ok"

    def read_filler(self) -> str:
        """Reads a new file, and returns its path."""
        path = f"/{FILLER.name}/{next(self.filler_numbers)}"
        expect(self.node.get(path)[0] == 200, f"the node does not serve {path}")
        return path

    def fill(self, mib: int) -> None:
        for _ in range(mib // FILLER_MIB):
            self.read_filler()

    def fill_until_evicted(self, path: str) -> None:
        """Turns the disk over, until it has lost the filler at `path`. All older chunks have then had their turn."""
        for _ in range(MAX_TURN_MIB // STEP_MIB):
            self.fill(STEP_MIB)
            listing = self.node.run(self.node.command(f"ls {FILLER.name}"))
            if not re.search(rf"100 % cached  {Path(path).name}$", listing, re.MULTILINE):
                return
        raise Failure(f"the disk has not turned over after {MAX_TURN_MIB} MiB")
