"""Go's checksum database (go.dev/ref/mod#checksum-database). Its log has one record, and is signed with a made-up key."""

import base64
import functools
import hashlib
import io
import subprocess
import tempfile
import zipfile
from pathlib import Path

from ..messages import Host, Request, Response
from ..samples import sample_for, sha256
from . import archives

NAME = "sum.golang.org"
# The only module in the log. The URL of a tile names no module, so samples cannot have logs of their own.
SAMPLE = sample_for("go")
MODULE = f"team.example/{SAMPLE}"
# An Ed25519 key in PKCS #8 (RFC 8410), whose seed is all zeros.
PRIVATE_KEY = bytes.fromhex("302e020100300506032b657004220420") + bytes(32)
# The public half of that key, after the byte by which Go names Ed25519.
PUBLIC_KEY = b"\x01" + bytes.fromhex("3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29")
KEY_ID = hashlib.sha256(f"{NAME}\n".encode() + PUBLIC_KEY).digest()[:4]


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def verifier_key() -> str:
    """Returns the public key as it stands in `GOSUMDB`."""
    return f"{NAME}+{KEY_ID.hex()}+{to_base64(PUBLIC_KEY)}"


def sign(text: str) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "key").write_bytes(PRIVATE_KEY)
        Path(folder, "text").write_text(text)
        command = ["openssl", "pkeyutl", "-sign", "-rawin", "-keyform", "DER", "-inkey", "key", "-in", "text"]
        return subprocess.check_output(command, cwd=folder)


def checksum(files: dict[str, bytes]) -> str:
    """Returns the checksum of files as it stands in go.sum."""
    listing = hashlib.sha256()
    for name, data in sorted(files.items()):
        listing.update(f"{sha256(data)}  {name}\n".encode())
    return f"h1:{to_base64(listing.digest())}"


@functools.cache
def bodies() -> dict[str, bytes]:
    """Returns the body for each path of the database."""
    with zipfile.ZipFile(io.BytesIO(archives.go_module(SAMPLE))) as archive:
        archive_sum = checksum({name: archive.read(name) for name in archive.namelist()})
    manifest_sum = checksum({"go.mod": f"module {MODULE}\n".encode()})
    record = f"{MODULE} v1.0.0 {archive_sum}\n{MODULE} v1.0.0/go.mod {manifest_sum}\n"
    # The only leaf of the Merkle tree is also its root.
    leaf = hashlib.sha256(b"\x00" + record.encode()).digest()
    head = f"go.sum database tree\n1\n{to_base64(leaf)}\n"
    signature = f"\N{EM DASH} {NAME} {to_base64(KEY_ID + sign(head))}\n"
    return {f"/lookup/{MODULE}@v1.0.0": f"0\n{record}\n{head}\n{signature}".encode(), "/tile/8/0/000.p/1": leaf}


def database(request: Request) -> Response:
    if request.path not in bodies():
        return Response(404)
    return Response(200, bodies()[request.path], {"Cache-Control": "public, max-age=10800"})


HOSTS: dict[str, Host] = {NAME: database}
