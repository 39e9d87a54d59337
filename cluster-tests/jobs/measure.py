"""Takes each job through the columns of the table, with new caches for each run and cap."""

import contextlib
import shutil
import sys
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path

from ..rig.cpu import cpu_seconds
from ..rig.expectations import Failure, expect
from ..rig.link import Link
from ..rig.sandbox import Sandbox, Shell
from ..rig.web.nodes import SHARED_PORT
from .clock import Clock, expect_ahead
from .job import Client, Job
from .origin import Origin, address_of
from .peers import Peers
from .proxy import Proxy, mirror_name
from .table import PageHit, Result, UplinkLoad
from .workloads.packument import Packument

# The round trip of the link to the origin.
ROUND_TRIP_S = 0.1
# The cap for each connection of the origin.
CAP_MB_S = 10
# Time without a packet on the link that ends a measurement. A handshake or a download is silent for at most one round trip.
IDLE_S = 3 * ROUND_TRIP_S
# Like `IDLE_S`, for a node that revalidates in the background. It may pause between those requests.
BACKGROUND_IDLE_S = 1.0
# The number of hits on a rewritten page whose mean is one measurement.
PAGE_HITS = 10


def measure_all(folder: Path, binary: Path, jobs: list[Job], runs: int) -> Iterator[Result]:
    hosts = [host for job in jobs for host in job.hosts]
    addresses = {host.name: address_of(host) for host in hosts} | {mirror_name(host): "127.0.0.1" for host in hosts}
    sandbox = Sandbox(folder, list(addresses))
    sandbox.relocate(addresses)
    origin = Origin(sandbox, Link(sandbox, ROUND_TRIP_S), jobs)
    large_jobs = [job for job in jobs if job.is_large]
    for _ in range(runs):
        if large_jobs:
            yield from Round(origin, binary, large_jobs, None).measure()
        yield from Round(origin, binary, jobs, CAP_MB_S).measure()


class Round:
    """One measurement of each job in each column, with one cap. The caches are empty at its start."""

    def __init__(self, origin: Origin, binary: Path, jobs: list[Job], cap_mb_s: int | None) -> None:
        self.origin = origin
        self.sandbox = origin.sandbox
        self.jobs = [job for job in jobs if not isinstance(job, Packument) and not job.uplink_mbit_s]
        self.uplink_jobs = [(job, job.uplink_mbit_s) for job in jobs if job.uplink_mbit_s]
        self.pages = [job for job in jobs if isinstance(job, Packument)]
        self.cap_mb_s = cap_mb_s
        self.proxy = Proxy(self.sandbox, jobs)
        self.peers = Peers(self.sandbox, binary, jobs)

    def measure(self) -> Iterator[Result]:
        try:
            with self._servers():
                # Pages come first, so that the CPU time includes no work that another job has left behind.
                for page in self.pages:
                    yield self._measure_hits(page, "nginx warm", self.proxy.url(page.host), self.proxy)
                    yield self._measure_hits(page, "node warm", self.peers.url(self.peers.first, page), self.peers.first)
                for job in self.jobs:
                    yield from self._first_columns(job)
                for job, mbit_s in self.uplink_jobs:
                    yield from self._on_full_uplink(job, mbit_s)
            # The restart also ends what two idle hours would end: connections, tokens and remembered permissions.
            with Clock(self.sandbox).ahead(self.origin.site, self.proxy, *self.peers.nodes), self._servers():
                expect_ahead("127.0.0.1", 80)
                expect_ahead(self.peers.first.address, SHARED_PORT)
                for job in self.jobs:
                    yield from self._later_columns(job)
        finally:
            self.proxy.delete_cache()
            self.peers.delete_caches()

    @contextlib.contextmanager
    def _servers(self) -> Iterator[None]:
        with self.origin.running():
            self.origin.link.cap(self.cap_mb_s)
            with self.proxy.running(), self.peers.running():
                yield

    def _first_columns(self, job: Job) -> Iterator[Result]:
        """Measures direct access, and cold and warm caches. The order matters, because a column warms the cache for the next."""
        direct = self._measure(job, "direct", job.hosts[0].url)
        if direct.seconds and self.cap_mb_s:
            expect(job.serial_bytes / direct.seconds <= self.cap_mb_s * 1e6, "the kernel has not applied the cap")
        yield direct
        for column in ["nginx cold", "nginx warm"]:
            yield self._measure(job, column, self.proxy.url(job.hosts[0]))
        for column in ["node cold", "node warm"]:
            yield self._measure(job, column, self.peers.url(self.peers.first, job))
        yield self._measure(job, "node from a peer", self.peers.url(self.peers.second, job))

    def _on_full_uplink(self, job: Job, mbit_s: int) -> Iterator[UplinkLoad]:
        link = self.origin.link
        host = job.hosts[0]
        urls = {"direct": host.url, "nginx cold": self.proxy.url(host), "node cold": self.peers.url(self.peers.first, job)}
        with link.limited(mbit_s):
            for column, url in urls.items():
                before = link.received_bytes()
                result = self._measure(job, column, url)
                yield UplinkLoad(**asdict(result), link_bytes=link.received_bytes() - before)

    def _later_columns(self, job: Job) -> Iterator[Result]:
        # The node comes last. So a late revalidation falls into another job's measurement, where its host identifies it.
        yield self._measure(job, "nginx two hours later", self.proxy.url(job.hosts[0]))
        yield self._measure(job, "node two hours later", self.peers.url(self.peers.first, job), BACKGROUND_IDLE_S)

    def _measure(self, job: Job, column: str, url: str, idle_s: float = IDLE_S) -> Result:
        seconds = _time(job, Client(self.sandbox, url))
        self.origin.link.wait_until_idle(idle_s)
        requests = self.origin.new_requests()
        other_hosts = set(requests) - {host.name for host in job.hosts}
        if other_hosts:
            print(f"{job.name} was disturbed by an earlier job's requests to {', '.join(other_hosts)}", file=sys.stderr)
            seconds = None
        return Result(job.name, job.workload, self.cap_mb_s, column, seconds, len(requests))

    def _measure_hits(self, page: Packument, column: str, url: str, cache: Shell) -> PageHit:
        client = Client(self.sandbox, url)
        hit = PageHit(page.name, page.workload, self.cap_mb_s, column, seconds=None, origin_requests=0)
        try:
            expect(self._measure(page, "cold", url).seconds, "the first request has failed")
            cpu_before = cpu_seconds(cache)
            page.fetch(client, PAGE_HITS)
            cpu_used = cpu_seconds(cache) - cpu_before
            length = page.check(client)
        except Failure as failure:
            print(f"{page.name} failed with {url}: {failure}", file=sys.stderr)
        else:
            hit = replace(hit, seconds=client.seconds / PAGE_HITS, cpu_seconds=cpu_used / PAGE_HITS, body_bytes=length // PAGE_HITS)
            shutil.rmtree(client.home)
        self.origin.link.wait_until_idle(IDLE_S)
        return replace(hit, origin_requests=len(self.origin.new_requests()))


def _time(job: Job, client: Client) -> float | None:
    try:
        job.run(client)
    except Failure as failure:
        print(f"{job.name} failed with {client.url}: {failure}", file=sys.stderr)
        return None
    shutil.rmtree(client.home)
    return client.seconds
