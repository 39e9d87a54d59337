"""nginx as the cache of a rack.

Its cache manager sleeps for up to ten seconds, in which the cache would grow to several times `max_size`.
So this module deletes the least recently used files itself. nginx treats a deleted file as a miss.
"""

import contextlib
import hashlib
import shlex
import threading
from collections import Counter, OrderedDict
from collections.abc import Iterator
from pathlib import Path

from ..rig import nginx
from ..rig.expectations import expect
from ..rig.machines import mount_tmpfs
from ..rig.nodes import FILES_PORT
from ..rig.origins import HOST, MIB
from ..rig.sandbox import Sandbox, Shell, wait
from . import traffic
from .cache import MEMORY_BYTES, USABLE_DISK_BYTES, Cache

# Maximum size of all cached bodies. nginx has no memory cache, so it gets a node's memory as disk space.
CAPACITY_BYTES = USABLE_DISK_BYTES + MEMORY_BYTES
# Additional space for the headers, which take one page in each file.
HEADER_BYTES = MIB


class NginxCache(Cache):
    def __init__(self, number: int, folder: Path) -> None:
        super().__init__(number, folder)
        self.disk = mount_tmpfs(self.home / "cache", str(CAPACITY_BYTES + HEADER_BYTES))
        # The length of each cached path, from the least to the most recently used.
        self.lengths: OrderedDict[str, int] = OrderedDict()
        # The running reads of each path. Like nginx, the benchmark does not evict a file that is in use.
        self.readers: Counter[str] = Counter()
        self.lock = threading.Lock()

    @contextlib.contextmanager
    def running(self, sandbox: Sandbox) -> Iterator[None]:
        directives = f"""
            access_log off;
            proxy_cache_path {self.disk} keys_zone=cache:10m inactive=1d use_temp_path=off;
            proxy_cache cache; proxy_cache_key $uri; proxy_cache_valid 200 1d; proxy_cache_lock on;
            proxy_http_version 1.1; proxy_set_header Connection ''; proxy_buffer_size 64k; proxy_buffers 16 256k;
            upstream origin {{ server {HOST}; keepalive 16; }}
            server {{ listen {self.address}:{FILES_PORT}; location /web/ {{ proxy_pass http://origin/; }} }}
        """
        shell = Shell(sandbox.new_home(), sandbox.ca)
        with nginx.running(sandbox, shell, directives, shlex.join(self.inside)):
            yield
        expect(set(self.disk.iterdir()) == set(map(self._file, self.lengths)), f"the files of nginx {self.number} differ from its LRU list")

    @contextlib.contextmanager
    def reading(self, path: str, length: int) -> Iterator[None]:
        with self.lock:
            self.readers[path] += 1
            self.lengths[path] = length
            self.lengths.move_to_end(path)
            while sum(self.lengths.values()) > CAPACITY_BYTES:
                oldest = next(cached for cached in self.lengths if not self.readers[cached])
                del self.lengths[oldest]
                # nginx renames its temporary file only after it has sent the last byte.
                wait(f"nginx to cache {oldest}", self._file(oldest).exists)
                self._file(oldest).unlink()
        yield
        with self.lock:
            self.readers[path] -= 1

    def written_bytes(self) -> int:
        """nginx writes each response of the origin once."""
        return traffic.received_by(self)

    def _file(self, path: str) -> Path:
        return self.disk / hashlib.md5(path.encode()).hexdigest()
