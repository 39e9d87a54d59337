"""An origin for benchmarks that need many files, or new ones in each round."""

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path

from . import nginx
from .sandbox import Sandbox, Shell

# The modification time of all files. A recent `Last-Modified` would be a weak validator.
MODIFIED_S = 1_700_000_000


@dataclass(frozen=True)
class Traffic:
    requests: int
    body_bytes: int


class FileOrigin(Shell):
    """An nginx that serves `/LENGTH/NAME` for any name, from one file for each length.

    Files are public, and have a lifetime. But a name that begins with `private` has none, and needs any `Authorization` header.
    """

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox = sandbox

    def add_random(self, length: int) -> None:
        self.run(f"head -c {length} /dev/urandom >random")
        self.add(self.home / "random")

    def add(self, file: Path) -> int:
        """Moves a file into the origin, and returns its length."""
        length = file.stat().st_size
        os.utime(file, (MODIFIED_S, MODIFIED_S))
        file.rename(self.file(length))
        return length

    def file(self, length: int) -> Path:
        return self.home / str(length)

    def running(self, *addresses: str, prefix: str = "") -> contextlib.AbstractContextManager[None]:
        """Serves at the addresses, which are `HOST:PORT`. `prefix` is put before nginx's command."""
        send_file = "try_files $1 =404;"
        private = nginx.location(r"~ ^(/\d+)/private", "if ($http_authorization = '') { return 403; }", send_file)
        public = nginx.location(r"~ ^(/\d+)/", send_file, nginx.header("Cache-Control", "public, max-age=86400"))
        listen = " ".join(f"listen {address};" for address in addresses)
        directives = f"""
            log_format short '$body_bytes_sent'; access_log requests short; default_type application/octet-stream;
            server {{ {listen} root .; {private} {public} }}
        """
        return nginx.running(self.sandbox, self, directives, prefix)

    def take_traffic(self) -> Traffic:
        """Returns the responses that have ended since the last call."""
        lengths = self.read("requests").split()
        os.truncate(self.home / "requests", 0)
        return Traffic(len(lengths), sum(map(int, lengths)))
