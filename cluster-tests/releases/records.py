"""A released node in a fleet whose directory has records, which that release cannot read."""

from random import randbytes

from .commands import purge
from .fleet import LENGTH, Fleet, Member, wait
from .server import File
from .web import assert_sent_once


def restart(node: Member, directory_keys: str = "") -> None:
    node.stop()
    node.configure()
    node.file.write_text(node.file.read_text().replace("[directory]", f"[directory]\n{directory_keys}"))
    node.start()
    wait(f"{node} to read the directory", lambda: node.query("directory", "ls", "/node"))


def released_node_beside_records(fleet: Fleet, old: Member, new: Member) -> None:
    """The last old node gives up its vote. It must work both if it sees the first record being written, and if it starts afterwards."""
    restart(old, "accept_shards = false")
    new.command("directory", "remove-node", old.number)
    new.command("forget", "plain/absent", "--nodes", new.number)
    assert new.query("directory", "ls", "/record"), "the purge has written no record"
    share(fleet, old, new, "running")
    restart(old)
    share(fleet, old, new, "restarted")
    members = [int(member["node"], 16) for member in new.query("directory", "status")["shards"][0]["members"]]
    assert old.number not in members, f"{old} has got a replica that it cannot read"


def share(fleet: Fleet, old: Member, new: Member, label: str) -> None:
    def check(source: Member, reader: Member) -> None:
        name, file = f"{label}-{source.number}", File(randbytes(LENGTH))
        (source.files / name).write_bytes(file.body)
        wait(f"the folder of {source}", lambda: reader.status_of(f"/folder-{source.number}/") == 200)
        reader.expect(f"/folder-{source.number}/{name}", file.body)
        fleet.server.files[f"/plain/{name}"] = file
        source.expect(f"/plain/{name}", file.body)
        wait(f"{source} to publish {name}", lambda: new.lists(source, name, "32=record"))
        reader.expect(f"/plain/{name}", file.body)
        assert_sent_once({name: file}, source)
        purge(fleet, source, f"plain/purged-{name}")

    check(old, new)
    check(new, old)
