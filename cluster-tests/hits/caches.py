"""The two caches, in front of the same origin."""

import contextlib
import os
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

from ..rig import nginx
from ..rig.cpu import processes
from ..rig.sandbox import Sandbox, Shell
from .cgroup import memory_limit
from .workloads import MIB, File

# The name in the certificate of both caches.
HOST = "cache.example"
ORIGIN = "127.0.0.1:8000"
LIMIT_MIB = 1024
# The node's disk is this much larger than all files, so that it evicts nothing.
CAPACITY_FACTOR = 1.5
MIN_CAPACITY_MIB = 1024


class Cache(Shell):
    name: str

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox = sandbox

    def url(self, *, tls: bool) -> str:
        raise NotImplementedError

    def start(self, prefix: list[str]) -> contextlib.AbstractContextManager[None]:
        """Runs the cache with `prefix` before its command, and with its files in the folder `cache`."""
        raise NotImplementedError

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the cache under the memory limit, and deletes its files afterwards."""
        try:
            with memory_limit(f"{self.sandbox.folder.name}-{self.name}", LIMIT_MIB * MIB) as prefix, self.start(prefix):
                yield
        finally:
            shutil.rmtree(self.home / "cache", ignore_errors=True)

    def drive_bytes(self) -> int:
        """Returns the bytes that the cache's processes have read from the drive."""
        counters = [Path(f"/proc/{pid}/io").read_text().splitlines() for pid in processes(self)]
        return sum(int(line.split()[1]) for lines in counters for line in lines if line.startswith("read_bytes:"))


class NodeCache(Cache):
    name = "node"

    def __init__(self, sandbox: Sandbox, binary: Path, files: list[File]) -> None:
        super().__init__(sandbox)
        self.binary = binary
        self.capacity_mib = max(MIN_CAPACITY_MIB, round(sum(file.length for file in files) * CAPACITY_FACTOR / MIB))

    def url(self, *, tls: bool) -> str:
        # A port with TLS also accepts plain HTTP from the node's own machine.
        return f"https://{HOST}:9340/web" if tls else f"http://{HOST}:9340/web"

    def start(self, prefix: list[str]) -> contextlib.AbstractContextManager[None]:
        configuration = f"""
            node.data = '{self.home}/data'
            [content]
            disk = '{self.home}/cache'
            capacity = '{self.capacity_mib}MiB'
            tls = {{ certificate = '{self.sandbox.certificate}', key = '{self.sandbox.key}' }}
            [[origin]]
            name = 'web'
            url = 'http://{ORIGIN}/'
            honor_max_age = true
        """
        self.write("node.toml", configuration)
        return self.serve([*prefix, str(self.binary), "run", "--config=node.toml"], ready="ready:")


class NginxCache(Cache):
    name = "nginx"

    def url(self, *, tls: bool) -> str:
        return f"https://{HOST}" if tls else f"http://{HOST}"

    def start(self, prefix: list[str]) -> contextlib.AbstractContextManager[None]:
        directives = f"""
            access_log off; tcp_nopush on; open_file_cache max=4096; output_buffers 2 64k;
            proxy_cache_path cache levels=1:1 keys_zone=cache:32m inactive=1d use_temp_path=off loader_files=1000000 loader_threshold=1m;
            proxy_cache cache; proxy_cache_key $uri; proxy_cache_lock on;
            proxy_http_version 1.1; proxy_set_header Connection ''; proxy_buffer_size 32k; proxy_buffers 4 64k;
            upstream origin {{ server {ORIGIN}; keepalive 64; }}
            server {{ listen 80 reuseport; listen 443 ssl reuseport; location / {{ proxy_pass http://origin; }} }}
        """
        return nginx.running(self.sandbox, self, directives, shlex.join(prefix), workers=os.process_cpu_count() or 1)
