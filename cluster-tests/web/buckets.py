"""Real readers and writers of a private bucket in MinIO, with two connected nodes as their proxies. It needs root.

The store's name leads clients to an address at which nothing listens. So a job fails if it bypasses its node.
"""

import argparse
import filecmp
import random
from dataclasses import replace
from pathlib import Path

from ..rig.buckets import readers
from ..rig.buckets.fleet import new_fleet
from ..rig.buckets.readers import DATA_SETS, Readers, Route
from ..rig.buckets.store import DATABASE, HOST, Credentials, Store, lasting_credentials
from ..rig.expectations import Failure, expect
from ..rig.isolation import isolate
from ..rig.sandbox import FOR_NODES, CommandFailed, Sandbox

TEST_TIMEOUT_S = 1100
# The number of connections of these readers does not grow with the number of cores. Each connection costs a request.
READERS = ["s3a", "pyarrow", "boto3"]
# S3A uploads and copies a file of this size in several parts.
LARGE_FILE_BYTES = 140_000_000


def later_runs_need_few_requests(jobs: Readers, reader: str, user: Credentials, proxies: list[str]) -> None:
    def cost(run: str, proxy: str) -> tuple[int, int]:
        jobs.read(reader, Route(user, proxy))
        requests = jobs.store.new_requests()
        body_bytes = sum(request.body_bytes for request in requests)
        print(f"{reader}, {run}: {len(requests)} requests and {body_bytes} bytes at the store")
        return len(requests), body_bytes

    jobs.store.new_requests()
    first_requests, first_bytes = cost("first run", proxies[0])
    for run, proxy in [("second run", proxies[0]), ("at the other node", proxies[1])]:
        requests, body_bytes = cost(run, proxy)
        expect(requests > 0, f"{reader}, {run}: the store has not seen the new connections")
        expect(requests <= first_requests / 3, f"{reader}, {run}: too many requests")
        expect(body_bytes <= first_bytes / 100, f"{reader}, {run}: too many bytes")


def others_are_refused(jobs: Readers, reader: str, user: Credentials, proxy: str) -> None:
    """The folder of `reader` is cached, and `user` has just read it."""
    bob = Route(lasting_credentials("bob"), proxy)
    # Bob may list the folder, so his job fails only at a file.
    try:
        jobs.read(reader, bob)
    except CommandFailed as failure:
        expect(any(word in str(failure) for word in ["AccessDenied", "ACCESS_DENIED", "403"]), f"bob's job has another error: {failure}")
    else:
        raise Failure(f"bob's {reader} has read a folder of alice")

    cached = {"table": f"{DATABASE}/table/0.parquet", "images": f"{DATABASE}/images/0.jpg"}[DATA_SETS[reader]]
    own = f"{DATABASE}/bob/own"
    statuses = jobs.client(bob).statuses(own, own, cached)
    expect(statuses == [200, 200, 403], f"after his own folder, bob gets {statuses}")
    expect(jobs.client(Route(user, proxy)).statuses(cached) == [200], "alice is refused")
    statuses = jobs.client(Route(replace(user, secret="wrong"), proxy)).statuses(cached)
    expect(statuses == [403], f"alice's key id without her secret gets {statuses}")


def s3a_writes(jobs: Readers, route: Route) -> None:
    """S3A sends `CONNECT` for `copyFromLocalFile`, and for the rename of a large file."""
    store = jobs.store
    file = store.home / "upload"
    for length in [1000, LARGE_FILE_BYTES]:
        file.write_bytes(random.Random(length).randbytes(length))
        for command in ["create", "copy"]:
            key = f"/out/{command}-{length}"
            jobs.s3a(route, f"{command} {file} {key}.part")
            jobs.s3a(route, f"rename {key}.part {key}")
            store.mc(f"cp store/lake{key} download")
            expect(filecmp.cmp(file, store.home / "download", shallow=False), f"{key} has wrong bytes")
            print(f"s3a has written {key}")
    expect(".part" not in store.mc("ls store/lake/out/"), "a rename has left its source")


def a_new_file_is_found(jobs: Readers, route: Route) -> None:
    """Lists still go to the store, so a job sees a file that was added to its cached folder behind the nodes' back."""
    table = f"{DATABASE}/table"
    before = int(jobs.s3a(route, f"sum /{table}").split()[1])
    jobs.store.mc(f"cp {table}/0.parquet store/lake/{table}/new.parquet")
    after = int(jobs.s3a(route, f"sum /{table}").split()[1])
    added = int(jobs.s3a(route, f"sum /{table}/0.parquet").split()[1])
    expect(after == before + added, f"the sum is {after}, not {before} + {added}")


def run(folder: Path, binary: Path) -> None:
    sandbox = Sandbox(folder, [HOST])
    store = Store(sandbox)
    with store.running(FOR_NODES), readers.running(store) as jobs:
        alice = store.temporary_credentials("alice")
        for reader in READERS:
            with new_fleet(sandbox, binary, "https") as proxies:
                later_runs_need_few_requests(jobs, reader, alice, proxies)
                for proxy in proxies:
                    others_are_refused(jobs, reader, alice, proxy)
        with new_fleet(sandbox, binary, "https") as proxies:
            s3a_writes(jobs, Route(alice, proxies[0]))
            a_new_file_is_found(jobs, Route(alice, proxies[1]))


parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.web.buckets", description=__doc__)
parser.add_argument("binary", type=Path)
parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
options = parser.parse_args()
if not options.folder:
    raise SystemExit(isolate("buckets", TEST_TIMEOUT_S))
run(options.folder, options.binary.resolve())
