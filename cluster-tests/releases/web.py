"""HTTP origins. The origin must send each body once, and only to the source. So the reader can only have it from that peer."""

import hashlib
import json
import threading
from contextlib import ExitStack
from random import randbytes

from ..rig.nodes import FILES_PORT
from ..rig.origins import MIB
from .fleet import LENGTH, Fleet, Member
from .server import URL, File


def assert_sent_once(files: dict[str, File], source: Member) -> None:
    for path, file in files.items():
        expected = {source.address: len(file.body)}
        assert file.transferred == expected, f"{path}: the origin transferred {dict(file.transferred)}, and not {expected}"


def cache(fleet: Fleet, source: Member, files: dict[str, File], **headers: str) -> None:
    fleet.server.files.update(files)
    for path, file in files.items():
        source.expect(path, file.body, **headers)
    for path in files:
        fleet.wait_published(source, path.replace(":", "/").rsplit("/", 1)[1], "32=record")


def read(fleet: Fleet, source: Member, reader: Member, files: dict[str, File], **headers: str) -> None:
    fleet.server.files.update(files)
    for path, file in files.items():
        reader.expect(path, file.body, **headers)
    assert_sent_once(files, source)


def image(origin: str, tag: str) -> dict[str, File]:
    """Returns a manifest and its layer."""

    def digest(body: bytes) -> str:
        return f"sha256:{hashlib.sha256(body).hexdigest()}"

    layer = randbytes(LENGTH)
    manifest = json.dumps({"schemaVersion": 2, "layers": [{"digest": digest(layer), "size": LENGTH}]}).encode()
    headers = {"Content-Type": "application/vnd.oci.image.manifest.v1+json", "Docker-Content-Digest": digest(manifest)}
    return {f"/{origin}/v2/app/manifests/{tag}": File(manifest, headers), f"/{origin}/v2/app/blobs/{digest(layer)}": File(layer)}


def cached_bodies(fleet: Fleet, source: Member, reader: Member) -> None:
    """Reads several files, because their names decide which node is the arbiter."""
    lengths = (700, 65536, MIB - 1, MIB, MIB + 1, LENGTH)
    files = {f"/plain/body-{source.number}-{length}": File(randbytes(length)) for length in lengths}
    cache(fleet, source, files)
    read(fleet, source, reader, files)


def cached_range(fleet: Fleet, source: Member, reader: Member) -> None:
    path, file = f"/plain/range-{source.number}", File(randbytes(LENGTH))
    cache(fleet, source, {path: file})
    reader.expect(path, file.body[1_000_000:2_200_000], Range="bytes=1000000-2199999")
    assert_sent_once({path: file}, source)


def private_body(fleet: Fleet, source: Member, reader: Member) -> None:
    path, login = f"/plain/private-{source.number}", "Bearer reader"
    files = {path: File(randbytes(LENGTH), login=login)}
    cache(fleet, source, files, Authorization=login)
    with reader.open(path) as response:
        assert response.status == 401, f"an anonymous client got status {response.status}"
    read(fleet, source, reader, files, Authorization=login)


def running_download(fleet: Fleet, source: Member, reader: Member) -> None:
    """Two nodes join the distribution tree while the source has only half of the body."""
    path, resume = f"/plain/running-{source.number}", threading.Event()
    file = fleet.server.files[path] = File(randbytes(2 * LENGTH), resume=resume)
    with ExitStack() as stack:
        responses = [stack.enter_context(node.open(path)) for node in (source, reader, fleet.nodes[2])]
        resume.set()
        assert all(response.read() == file.body for response in responses), f"{path}: wrong bytes"
    assert_sent_once({path: file}, source)


def cached_image(fleet: Fleet, source: Member, reader: Member) -> None:
    files = image("registry", f"tag-{source.number}")
    cache(fleet, source, files)
    read(fleet, source, reader, files)


def cached_index(fleet: Fleet, source: Member, reader: Member) -> None:
    """Only an index is cached with a weak validator. It is cached for one `Host`, so both racks use the same name."""
    files = {f"/packages/dists/Release-{source.number}": File(b"Suite: stable\n" * 500, {"ETag": 'W/"1"'})}
    cache(fleet, source, files, Host="cache.example")
    read(fleet, source, reader, files, Host="cache.example")


def cached_page(fleet: Fleet, source: Member, reader: Member) -> None:
    """The links of a page must lead to the client's own node, also if the page comes from a peer."""
    name = f"app-{source.number}"
    fleet.server.files[f"/packages/simple/{name}/"] = File(f'<a href="{URL}/packages/a.whl">'.encode(), {"Content-Type": "text/html"})
    for node in (source, reader, fleet.nodes[2], reader):
        node.expect(f"/packages/simple/{name}/", f'<a href="http://{node.address}:{FILES_PORT}/packages/a.whl">'.encode())
        fleet.wait_published(source, name, "32=record")


def wheel_of_another_kind(fleet: Fleet, source: Member, reader: Member) -> None:
    files = {f"/python/app-{source.number}.0-py3-none-any.whl": File(randbytes(LENGTH))}
    cache(fleet, source, files)
    read(fleet, source, reader, files)


def body_without_section(fleet: Fleet, source: Member, reader: Member) -> None:
    read(fleet, source, reader, {f"/plain-{source.number}/body": File(randbytes(LENGTH))})


def image_without_section(fleet: Fleet, source: Member, reader: Member) -> None:
    read(fleet, source, reader, image(f"registry-{source.number}", "latest"))


def index_without_section(fleet: Fleet, source: Member, reader: Member) -> None:
    """The source rewrites the links, which must lead to the reader's node."""
    path, page = f"/packages-{source.number}/simple/app/", f'<a href="{URL}/packages-{source.number}/app.whl">app</a>'
    file = fleet.server.files[path] = File(page.encode(), {"Content-Type": "text/html"})
    reader.expect(path, page.replace(URL, f"http://{reader.address}:{FILES_PORT}").encode())
    assert_sent_once({path: file}, source)


def upload_without_section(fleet: Fleet, source: Member, reader: Member) -> None:
    path, body = f"/plain-{source.number}/upload", randbytes(LENGTH)
    with reader.open(path, body) as response:
        assert response.status == 201, f"{path}: {response.status} {response.read(200)!r}"
    assert fleet.server.files[path].body == body, f"{path}: wrong bytes"
    assert_sent_once({path: fleet.server.files[path]}, source)
