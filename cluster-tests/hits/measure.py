"""Fills both caches once, and lets them take turns in each workload."""

import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import batched, islice
from pathlib import Path

from ..rig.cpu import cpu_seconds, machine_cpu_seconds
from ..rig.expectations import Failure, expect
from ..rig.file_origin import FileOrigin
from ..rig.sandbox import Sandbox
from .caches import HOST, ORIGIN, Cache, NginxCache, NodeCache
from .client import Client
from .table import Result, Sample
from .workloads import File, Read, Workload

# Maximum number of files that one run of the client stores, and its connections.
FILL_BATCH_FILES = 10_000
FILL_READERS = 8
# Maximum number of passes until the node has all files. It drops what a busy drive cannot take.
FILL_PASSES = 8
# Maximum share of a measurement's bytes that may come from the origin.
MAX_MISS_SHARE = 0.01


@dataclass(frozen=True)
class Plan:
    workloads: list[Workload]
    runs: int
    # Minimum length of a measurement.
    seconds: float


def measure_all(folder: Path, binary: Path, plan: Plan) -> Iterator[Result]:
    sandbox = Sandbox(folder, [HOST])
    sandbox.relocate({HOST: "127.0.0.1"})
    files = list(dict.fromkeys(file for workload in plan.workloads for file in workload.files))
    origin = FileOrigin(sandbox)
    for length in {file.length for file in files}:
        origin.add_random(length)
    # BBR paces with a timer for each packet. In a virtual machine, those can take half of a sender's CPU time.
    origin.run("ip route replace local 127.0.0.1 dev lo table local congctl cubic")
    bench = Bench(origin, NodeCache(sandbox, binary, files), NginxCache(sandbox), plan)
    with origin.running(ORIGIN), bench.node.running(), bench.nginx.running():
        start = time.monotonic()
        bench.fill(files)
        print(f"filled both caches in {time.monotonic() - start:.0f} s", file=sys.stderr)
        for workload in plan.workloads:
            yield from bench.compare(workload)


class Bench:
    def __init__(self, origin: FileOrigin, node: Cache, nginx: Cache, plan: Plan) -> None:
        self.origin = origin
        self.node = node
        self.nginx = nginx
        self.plan = plan
        self.client = Client(origin.sandbox)

    def fill(self, files: list[File]) -> None:
        for batch in batched(map(Read, files), FILL_BATCH_FILES, strict=False):
            self._fetched_bytes(self.nginx, batch)
        self.origin.run("sync --file-system .")
        for _ in range(FILL_PASSES):
            if not sum(self._fetched_bytes(self.node, batch) for batch in batched(map(Read, files), FILL_BATCH_FILES, strict=False)):
                return
        raise Failure(f"the node has not stored all files in {FILL_PASSES} passes")

    def compare(self, workload: Workload) -> Iterator[Result]:
        caches = [self.node, self.nginx]
        batches = {cache: workload.batches() for cache in caches}
        for cache in caches:
            for batch in islice(batches[cache], workload.warm_up_batches):
                self.client.fetch(cache.url(tls=False), batch, workload.readers)
        for _ in range(self.plan.runs):
            for tls in [False, True]:
                samples = {cache: self._sample(cache, batches[cache], workload.readers, tls=tls) for cache in caches}
                yield Result(workload.title, workload.readers, tls, samples[self.node], samples[self.nginx])
            caches.reverse()

    def _fetched_bytes(self, cache: Cache, batch: tuple[Read, ...]) -> int:
        """Reads the batch, and returns the bytes that the origin has sent for it."""
        self.client.fetch(cache.url(tls=False), batch, FILL_READERS)
        return self.origin.take_traffic().body_bytes

    def _sample(self, cache: Cache, batches: Iterator[tuple[Read, ...]], readers: int, *, tls: bool) -> Sample:
        sample = Sample()
        self.origin.take_traffic()
        cpu_before = cpu_seconds(cache)
        drive_before = cache.drive_bytes()
        while sample.seconds < self.plan.seconds:
            batch = next(batches)
            # This program's own work on the batch is not the machine's cost of serving it.
            machine_before = machine_cpu_seconds() - time.process_time()
            sample.seconds += self.client.fetch(cache.url(tls=tls), batch, readers)
            sample.machine_cpu_seconds += machine_cpu_seconds() - time.process_time() - machine_before
            sample.body_bytes += sum(read.length for read in batch)
        sample.cpu_seconds = cpu_seconds(cache) - cpu_before
        sample.drive_bytes = cache.drive_bytes() - drive_before
        missed = self.origin.take_traffic().body_bytes
        expect(missed <= MAX_MISS_SHARE * sample.body_bytes, f"{cache.name} has fetched {missed} bytes of cached files again")
        return sample
