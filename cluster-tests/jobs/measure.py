"""Takes each job through the columns of the table, with new caches for each run and cap."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

from job import Client, Job
from link import Link
from origin import Origin, address_of
from peers import Peers
from proxy import Proxy, mirror_name
from sandbox import Failure, Sandbox, expect
from table import Result

# The caps for each connection of the origin.
CAPS_MB_S = [None, 10]


def measure_all(folder: Path, binary: Path, jobs: list[Job], runs: int) -> Iterator[Result]:
    hosts = [host for job in jobs for host in job.hosts]
    addresses = {host.name: address_of(host) for host in hosts} | {mirror_name(host): "127.0.0.1" for host in hosts}
    sandbox = Sandbox(folder, list(addresses))
    sandbox.relocate(addresses)
    link = Link(sandbox)
    origin, proxy = Origin(sandbox, link, jobs), Proxy(sandbox, jobs)
    with origin.running():
        for cap_mb_s in CAPS_MB_S * runs:
            link.cap(cap_mb_s)
            peers = Peers(sandbox, binary, jobs)
            with proxy.running(), peers.running():
                for job in jobs:
                    for column, url in _columns(job.hosts[0].url, proxy.url(job.hosts[0]), *(peers.url(node, job) for node in peers.nodes)):
                        seconds = _time(job, Client(sandbox, url))
                        if column == "direct" and seconds and cap_mb_s:
                            expect(job.serial_bytes / seconds <= cap_mb_s * 1e6, "the kernel has not applied the cap")
                        yield Result(job.name, job.workload, cap_mb_s, column, seconds, origin.new_requests())
            peers.delete_caches()


def _columns(origin: str, nginx: str, node: str, second_node: str) -> list[tuple[str, str]]:
    """Returns the title and the URL of each column. The order matters, because a column warms the cache for the next."""
    return [
        ("direct", origin),
        ("nginx cold", nginx),
        ("nginx warm", nginx),
        ("node cold", node),
        ("node warm", node),
        ("node from a peer", second_node),
    ]


def _time(job: Job, client: Client) -> float | None:
    try:
        job.run(client)
    except Failure as failure:
        print(f"{job.name} failed with {client.url}: {failure}", file=sys.stderr)
        return None
    shutil.rmtree(client.home)
    return client.seconds
