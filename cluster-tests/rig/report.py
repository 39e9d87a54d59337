"""What the soak observes, and its verdict."""

import os
import re
import statistics
import threading
import time
from collections import Counter, defaultdict
from pathlib import Path

from .nodes import Node

RESOURCES = ("memory (MiB)", "of it in tables", "threads", "descriptors")
# A resource has leveled off if its median in the last third of the faults exceeds that in the middle third by at most its slack.
# A leak of 2 MiB a minute is 20 MiB in a third of the usual run.
SLACK = {"memory (MiB)": 12, "threads": 8, "descriptors": 16}
# Buffers, tables and the allocator's free lists fill during the first minutes, so a short run finds only a fast leak.
SHORT_RUN_S = 1200
SHORT_RUN_SLACK = {"memory (MiB)": 48, "threads": 14, "descriptors": 32}
SHOWN_VIOLATIONS = 10


class Report:
    def __init__(self, events: Path) -> None:
        self.events = events.open("w", buffering=1)
        self.lock = threading.RLock()
        self.began = time.monotonic()
        self.phase = "the start"
        self.nodes: list[Node] = []
        self.requests = self.bytes = 0
        self.failures: Counter[str] = Counter()
        self.recoveries: dict[str, list[tuple[float, str]]] = defaultdict(list)
        self.violations: list[str] = []
        self.has_crash = False
        self.is_sampling = True
        # For each node, the store's counters of each of its processes. The last also has the uptime.
        self.counters: dict[Node, list[dict[str, float]]] = defaultdict(lambda: [{"uptime": 0}])
        # For each node, the bytes and the limit of each table.
        self.tables: dict[Node, dict[str, tuple[int, int]]] = defaultdict(dict)
        # One sample a second, in the order of RESOURCES.
        self.samples: dict[Node, list[tuple[int, ...]]] = defaultdict(list)

    def note(self, text: str) -> None:
        """Adds a line to the file of events. Its time is UTC, as in the nodes' logs."""
        with self.lock:
            print(time.strftime("%H:%M:%S", time.gmtime()), f"{self.phase}: {text}", file=self.events)

    def fail(self, violation: str) -> None:
        self.note(f"VIOLATION: {violation}")
        self.violations.append(f"{self.phase}: {violation}")

    def begin_faults(self) -> None:
        self.samples.clear()

    def begin(self, phase: str) -> None:
        self.phase = phase.replace("_", " ")
        self.note("begins")

    def recovered(self, seconds: float, last_client: str) -> None:
        self.note(f"service was back after {seconds:.1f} s")
        self.recoveries[self.phase].append((seconds, last_client))

    def count(self, checked: int) -> None:
        with self.lock:
            self.requests += 1
            self.bytes += checked

    def count_failure(self, failure: str) -> None:
        with self.lock:
            self.failures[self.phase] += 1
            self.note(failure)

    def note_counters(self, node: Node, uptime: float, counters: dict[str, int]) -> None:
        processes = self.counters[node]
        if uptime < processes[-1]["uptime"]:
            processes.append({})
        processes[-1] = counters | {"uptime": uptime}

    def note_tables(self, node: Node, metrics: str) -> None:
        sizes, limits = (
            {
                f"{part} {table}": int(value)
                for part, table, value in re.findall(rf'smartswitch_(\w+)_{gauge}{{table="(\w+)"}} (\d+)', metrics)
            }
            for gauge in ("table_bytes", "table_capacity_bytes")
        )
        self.tables[node] = {table: (size, limits[table]) for table, size in sizes.items()}
        for table, size in sizes.items():
            if size > limits[table]:
                self.fail(f"the table `{table}` of {node} has {size} bytes, and its limit is {limits[table]}")

    def counter(self, name: str, nodes: list[Node]) -> int:
        return sum(process.get(name, 0) for node in nodes for process in self.counters[node])

    def watch(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        threading.Thread(target=self.keep_sampling, daemon=True).start()

    def keep_sampling(self) -> None:
        while not self.has_crash:
            time.sleep(1)
            for node in self.nodes:
                self.sample(node)

    def sample(self, node: Node) -> None:
        process = node.process
        if not process:
            return
        if process.poll() is not None and process is node.process:
            self.has_crash = True
            self.fail(f"{node} has ended by itself with {process.returncode}")
        try:
            resident, of_files = map(int, Path(f"/proc/{process.pid}/statm").read_text().split()[1:3])
            threads, descriptors = (len(os.listdir(f"/proc/{process.pid}/{folder}")) for folder in ("task", "fd"))
        except OSError:
            return
        # The kernel drops and loads the binary's pages as it likes.
        memory = (resident - of_files) * os.sysconf("SC_PAGESIZE") >> 20
        tables = sum(size for size, _ in self.tables[node].values()) >> 20
        if self.is_sampling:
            self.samples[node].append((memory, tables, threads, descriptors))

    def levels(self, node: Node) -> dict[str, list[int]]:
        """Returns for each resource its median in each third of the samples, and its peak."""
        samples = list(self.samples[node])
        if len(samples) < 3:
            return {}
        thirds = [slice(len(samples) * third // 3, len(samples) * (third + 1) // 3) for third in range(3)]
        series = dict(zip(RESOURCES, zip(*samples, strict=True), strict=True))
        return {name: [*(statistics.median_low(values[third]) for third in thirds), max(values)] for name, values in series.items()}

    def judge_growth(self) -> None:
        for node in (node for node in self.nodes if not node.is_restarted):
            levels = self.levels(node)
            for name, slack in (SHORT_RUN_SLACK if len(self.samples[node]) < SHORT_RUN_S else SLACK).items():
                _, middle, last, _ = levels[name]
                if last > middle + slack:
                    self.fail(f"{name} of {node} did not level off: {middle}, then {last}")

    def conclude(self) -> int:
        """Prints the report, and returns the exit status."""
        for node in self.nodes:
            with node.log.open(errors="replace") as log:
                self.violations += [f"{node}: {line.strip()}" for line in log if "panicked" in line]
        minutes, failed = (time.monotonic() - self.began) / 60, self.failures.total()
        print(f"{minutes:.1f} minutes, {self.requests:,} good requests, {failed:,} failed, {self.bytes / (1 << 30):.1f} GiB checked")
        print("chunks:", ", ".join(f"{self.counter(name, self.nodes):,} {name}" for name in ("evicted", "damaged", "disk_hits")))
        print(f"\n{'fault':18} times  failed requests  slowest recovery")
        for fault, recoveries in self.recoveries.items():
            seconds, client = max(recoveries)
            print(f"{fault:18} {len(recoveries):5}  {self.failures[fault]:15,}  {seconds:4.1f} s, {client}")
        print("\nmedians of each third of the run, and the peak")
        for node in self.nodes:
            levels = [f"{name} {a} {b} {c}, peak {peak}" for name, (a, b, c, peak) in self.levels(node).items()]
            print(f"{node}{'' if node.is_restarted else ', never restarted'}: {'; '.join(levels)}")
        for node in (node for node in self.nodes if not node.is_restarted):
            tables = [f"{table} {size >> 20} of {limit >> 20}" for table, (size, limit) in self.tables[node].items()]
            print(f"\ntables of {node} at the end (MiB): {', '.join(tables)}")
        print()
        for violation in self.violations[:SHOWN_VIOLATIONS]:
            print(violation)
        print(f"FAILED, violations: {len(self.violations)}" if self.violations else "PASSED")
        return 1 if self.violations else 0
