"""The directory, with a leader of one release and a follower of the other."""

from random import randbytes

from .fleet import Fleet, Member, wait
from .server import File


def replication(fleet: Fleet, source: Member, reader: Member) -> None:
    """The third node is down, so each write needs both releases. The source leads."""

    def leader() -> int:
        return int(reader.query("directory", "status")["shards"][0]["leader"], 16)

    def make_source_lead() -> bool:
        if leader() == reader.number:
            # A node hands over its leadership when it stops.
            reader.stop()
            reader.start()
        return leader() == source.number

    far, name = fleet.nodes[2], f"replicated-{source.number}"
    file = fleet.server.files[f"/plain/{name}"] = File(randbytes(700))
    far.stop()
    try:
        wait(f"{source} to lead", make_source_lead)
        reader.expect(f"/plain/{name}", file.body)
        wait("the name at both replicas", lambda: source.lists(reader, name) and reader.lists(reader, name))
    finally:
        far.start()
        fleet.wait_ready()
