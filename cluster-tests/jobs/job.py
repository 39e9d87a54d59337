"""The parts of a job: its public hosts, their content, and its client."""

import abc
import os
import random
import time
from dataclasses import dataclass
from pathlib import Path

from ..rig.expectations import expect
from ..rig.file_origin import MODIFIED_S
from ..rig.sandbox import CACHE, CURL, Sandbox, Shell

MIB = 1 << 20
# The clients of requirements.txt.
PYTHON_PACKAGES = CACHE / "jobs/python"
# The clients of conda-forge.txt.
PROGRAMS = CURL.parent


@dataclass(frozen=True)
class Host:
    """A public host, and the way in which nginx caches it."""

    name: str
    scheme: str = "https"
    has_http2: bool = True
    # A regular expression for the paths that nginx caches whatever their headers say.
    immutable_paths: str = ""
    # Whether nginx rewrites links to the job's hosts in JSON bodies.
    has_links: bool = False
    # Whether nginx compresses JSON bodies after it has rewritten them.
    has_gzip: bool = False
    # Whether nginx caches slices, because the client reads ranges.
    is_sliced: bool = False
    # Whether nginx offers TLS, because the client needs HTTP/2 for concurrent requests.
    needs_http2: bool = False

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.name}"


class Site(Shell):
    """The origin's content. Each host has a folder, and directives for its `server` block."""

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.directives: dict[Host, str] = {}

    def add(self, host: Host, path: str, data: bytes) -> None:
        file = Path(f"{self.home}/{host.name}{path}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
        os.utime(file, (MODIFIED_S, MODIFIED_S))

    def configure(self, host: Host, *directives: str) -> None:
        self.directives[host] = "\n".join([self.directives.get(host, ""), *directives])


class Client(Shell):
    """A machine with an empty cache. It reaches the job's first host at `url`."""

    def __init__(self, sandbox: Sandbox, url: str) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.url, self.seconds = url, 0.0
        self.environment["PATH"] = f"{PROGRAMS}:{self.environment['PATH']}"
        self.environment |= dict.fromkeys(["CARGO_HTTP_CAINFO", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "PIP_CERT"], str(sandbox.ca))

    def timed(self, *lines: str) -> str:
        """Like `run`, but adds the script's time to `seconds`."""
        start = time.monotonic()
        output = self.run(*lines)
        self.seconds += time.monotonic() - start
        return output

    def expect_files(self, pattern: str, files: dict[str, bytes]) -> None:
        """Compares each file with the one that the glob `pattern` finds. `{}` stands for the file's name."""
        for name, data in files.items():
            found = [file.read_bytes() for file in self.home.glob(pattern.format(name))]
            expect(found == [data], f"{pattern.format(name)} is missing or has wrong bytes")


class Job(abc.ABC):
    name: str
    # The size of the job, for the table.
    workload: str
    # The client is configured with the first host, which links or redirects to the others.
    hosts: tuple[Host, ...]
    # The keys of the node's `[[origin]]` that describe the service: `kind` and `links`. All other settings are the same for all jobs.
    node_keys = ""
    # The bytes that the client reads over one connection, if they are enough to check the cap.
    serial_bytes = 0
    # Whether the job reads enough for the cap to matter. Only then does it also run without the cap.
    is_large = False
    # The bandwidth that all connections share, if the job is to fill the link.
    uplink_mbit_s: int | None = None

    @abc.abstractmethod
    def publish(self, site: Site) -> None:
        """Generates the content. It is called once, before `run`."""

    @abc.abstractmethod
    def run(self, client: Client) -> None:
        """Runs the client, and raises `Failure` unless its result is right."""


def noise(seed: str, length: int) -> bytes:
    """Returns reproducible bytes that do not compress."""
    source = random.Random(seed)
    return b"".join(source.randbytes(min(MIB, length - offset)) for offset in range(0, length, MIB))


def payloads(count: int, length: int) -> dict[str, bytes]:
    """Returns the payloads of the packages `part0`, `part1` and so on."""
    return {f"part{number}": noise(f"{length}/{number}", length) for number in range(count)}
