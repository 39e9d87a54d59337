"""Files in folders."""

from random import randbytes

from .fleet import LENGTH, Fleet, Member, chunks_from


def own_folder(_: Fleet, source: Member, reader: Member) -> None:
    """Only the source knows where its folder is."""
    body = randbytes(LENGTH)
    (source.files / "own.bin").write_bytes(body)
    reader.expect(f"/folder-{source.number}/own.bin", body)
    with reader.open(f"/folder-{source.number}/") as listing:
        assert b"own.bin" in listing.read(), "the listing lacks the file"


def cached_file(fleet: Fleet, source: Member, reader: Member) -> None:
    """The folder is at the distant node, so the source's cache is nearer."""
    name, body = f"cached-{source.number}", randbytes(LENGTH)
    (fleet.nodes[2].files / name).write_bytes(body)
    source.expect(f"/folder-3/{name}", body)
    fleet.wait_published(source, name, "seg=0")
    with chunks_from(source, reader):
        reader.expect(f"/folder-3/{name}", body)
