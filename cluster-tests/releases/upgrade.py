"""A rolling upgrade under the load of the soak's clients, which check every byte. No request to a running node may fail."""

import threading
from contextlib import ExitStack
from pathlib import Path
from random import randbytes

from ..rig.clients import Client, FolderFiles, Key, Keys, LargeFiles, SmallFiles, WebFiles
from ..rig.report import Report
from .fleet import FAILURES, Fleet, Member, wait
from .server import File
from .web import assert_sent_once

# Requests that each client must complete before a node stops, while it is down, and when it is back.
REQUESTS = 3


class Load(threading.Thread):
    """Repeats the request of one client until it fails or `ended` is set."""

    def __init__(self, client: Client, ended: threading.Event) -> None:
        super().__init__(daemon=True)
        self.client, self.ended = client, ended
        self.requests = 0
        self.error: Exception | None = None
        # Holding this lock pauses the client between two requests.
        self.paused = threading.Lock()

    def wait_served(self) -> None:
        wait(f"service for {self.client}", lambda: self.client.request() >= 0)

    def assert_no_failure(self) -> None:
        assert not self.error, f"{self.client}: {self.error!r}"

    def run(self) -> None:
        try:
            while not self.ended.wait(self.client.pause_s / 4):
                with self.paused:
                    self.client.request()
                self.requests += 1
        except FAILURES as error:
            self.error = error


def wait_progress(loads: list[Load]) -> None:
    targets = {load: load.requests + REQUESTS for load in loads}
    wait("requests of all clients", lambda: all(load.error or load.requests >= target for load, target in targets.items()))
    for load in loads:
        load.assert_no_failure()


class MixedFolderFiles(FolderFiles):
    """Reads from nodes of both releases. One of 0.8.0 serves a replaced file for five seconds."""

    lag_s = 7


def upgrade(fleet: Fleet, node: Member, binary: Path, loads: list[Load]) -> None:
    """Drains a node as a load balancer would, and restarts it with the binary. It must keep its cache, and read from its peers."""
    name = f"kept-{node.number}"
    file = fleet.server.files[f"/plain/{name}"] = File(randbytes(700))
    node.expect(f"/plain/{name}", file.body)
    # Node 2 always has a replica of the directory.
    wait(f"{node} to publish {name}", lambda: fleet.nodes[1].lists(node, name, "seg=0"))
    # Only node 3 has the folder.
    drained = [load for load in loads if load.client.node is node or (node.number == 3 and isinstance(load.client, FolderFiles))]
    with ExitStack() as stack:
        for load in drained:
            stack.enter_context(load.paused)
        node.stop()
        try:
            wait_progress([load for load in loads if load not in drained])
        finally:
            node.start_upgraded(binary)
            fleet.wait_ready()
        for load in drained:
            load.wait_served()
    wait_progress(loads)
    wait(f"{node} to read from a peer", node.bytes_from_peers)
    node.expect(f"/plain/{name}", file.body)
    assert_sent_once({name: file}, node)


def clients(fleet: Fleet, key_prefix: str) -> list[Client]:
    arguments = [(node, fleet.origins, Report(fleet.folder / "events")) for node in fleet.nodes]
    found = [kind(*each) for each in arguments for kind in (LargeFiles, SmallFiles, MixedFolderFiles, WebFiles)]
    keys = [Key(f"{key_prefix}-{node.number}") for node in fleet.nodes]
    return found + [Keys(*each, keys) for each in arguments]


def upgrade_under_load(fleet: Fleet, node: Member, binary: Path) -> None:
    ended = threading.Event()
    loads = [Load(client, ended) for client in clients(fleet, f"load-{node.number}")]
    for load in loads:
        load.wait_served()
    for load in loads:
        load.start()
    try:
        wait_progress(loads)
        upgrade(fleet, node, binary, loads)
    finally:
        ended.set()
        for load in loads:
            load.join()
    for load in loads:
        load.assert_no_failure()
