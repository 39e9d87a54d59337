"""Commands for which the reader's node calls its peers."""

import json
import subprocess
from random import randbytes

from .fleet import DEADLINE_S, LENGTH, NEW, Fleet, Member, NotApplicableError, wait
from .server import URL, File
from .web import assert_sent_once


def prefetch_and_where(fleet: Fleet, source: Member, reader: Member) -> None:
    name, node = f"plain/prefetched-{source.number}", f"{source.number:016x}"
    file = fleet.server.files[f"/{name}"] = File(randbytes(LENGTH))
    reader.command("get", name, "--nodes", node)
    assert_sent_once({name: file}, source)
    # The directory has only the first of the four chunks, so this count is the source's answer.
    wait(f"the chunks of {source}", lambda: reader.query("where", name)["copies"].get(node) == 4)


def fleet_status(_: Fleet, source: Member, reader: Member) -> None:
    def is_reported() -> bool:
        health = {node["id"]: node["health"] for node in json.loads(reader.ask("/api/fleet", DEADLINE_S))["nodes"]}
        # A node is degraded until the check of HDFS starts the NameNode.
        return health[f"{source.number:016x}"] in ("healthy", "degraded")

    wait(f"the report of {source}", is_reported)


def new_key_is_refused(fleet: Fleet, source: Member, reader: Member) -> None:
    """The reader tries to share a key that the source does not know."""
    if source.version == NEW:
        raise NotApplicableError(f"{source} knows all keys")
    fleet_status(fleet, source, reader)
    with reader.file.open("a") as file:
        file.write(f'[[origin]]\nname = "shared"\nurl = "{URL}/shared/"\nstale_if_error = true\nfleet = true\n')
    applied = subprocess.run(reader.command_line("config", "apply"), capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    reader.configure()
    assert applied.returncode == 1 and "needs release 0.9.0" in applied.stderr, applied
    assert f"({source.number:016x}) runs " in applied.stderr, applied.stderr
    assert reader.query("config", "show")["version"] == 0, "the refused change was stored"


def forget(fleet: Fleet, source: Member, reader: Member) -> None:
    """Caches a file at all nodes, and purges it. Only the origin can have it afterwards."""
    name = f"plain/purged-{source.number}"
    file = fleet.server.files[f"/{name}"] = File(randbytes(LENGTH))
    for node in fleet.nodes:
        node.expect(f"/{name}", file.body)
    leaf = name.split("/")[-1]
    wait(f"all nodes to list {name}", lambda: all(leaf in node.command("ls", "plain") for node in fleet.nodes))
    reader.command("forget", name)
    for node in fleet.nodes:
        assert leaf not in node.command("ls", "plain"), f"{node} still lists {name}"
    file.transferred.clear()
    reader.expect(f"/{name}", file.body)
    assert file.transferred.total() >= LENGTH, f"{name} came from a cache after its purge"
