"""A client that reads from the cache of its own rack, and checks every byte."""

import ctypes
import http.client
from contextlib import closing

from ..rig.expectations import expect
from ..rig.nodes import FILES_PORT
from ..rig.origins import is_content
from ..rig.sandbox import TIMEOUT_S
from .cache import Cache

LIBC = ctypes.CDLL(None)
CLONE_NEWNET = 0x40000000
PIECE_BYTES = 256 << 10


def download(cache: Cache, name: str, length: int) -> None:
    """Reads a whole file. The calling thread moves into the rack and stays there, so its bytes do not pass the switch."""
    with cache.network.open() as network:
        expect(LIBC.setns(network.fileno(), CLONE_NEWNET) == 0, f"entering the namespace of rack {cache.number} failed")
    path, offset = f"/{length}/{name}", 0
    title = f"{path} in rack {cache.number}"
    connection = http.client.HTTPConnection(cache.address, FILES_PORT, timeout=TIMEOUT_S)
    with cache.reading(f"/web{path}", length), closing(connection):
        connection.request("GET", f"/web{path}")
        response = connection.getresponse()
        expect(response.status == 200, f"{title}: status {response.status}")
        while piece := response.read(PIECE_BYTES):
            expect(is_content(path, offset, piece), f"{title}: wrong bytes after offset {offset}")
            offset += len(piece)
    expect(offset == length, f"{title}: the body has {offset} bytes")
