"""Two nodes in different racks, with the bucket's store as their origin."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from ..sandbox import Sandbox
from ..web.nodes import SHARED_PORT, Node, connected
from .store import HOST

# The keys of the `[[origin]]` beyond its name and URL. The guide to private buckets has the same ones.
SETTINGS = ['kind = "s3"', 'permission_folders = ["/lake/sets/*/*/"]']


@contextlib.contextmanager
def new_fleet(sandbox: Sandbox, binary: Path, scheme: str) -> Iterator[list[str]]:
    """Runs nodes with empty caches, and yields their URLs as proxies. The nodes reach the store with `scheme`."""
    first = Node(sandbox, binary, 1)
    second = Node(sandbox, binary, 2)
    origin = "\n".join(["[[origin]]", "name = 's3'", f"url = '{scheme}://{HOST}/'", *SETTINGS])
    try:
        with connected(first, second, lambda _: origin):
            yield [f"http://{node.address}:{SHARED_PORT}" for node in [first, second]]
    finally:
        for node in [first, second]:
            shutil.rmtree(node.home / "disk", ignore_errors=True)
