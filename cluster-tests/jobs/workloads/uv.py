"""`uv pip install` from an index like PyPI. Unlike pip, uv sends its requests concurrently."""

from ..job import PYTHON_PACKAGES, Client, Host
from .python_index import InstallWheels


class UvInstall(InstallWheels):
    def run(self, client: Client) -> None:
        options = f"--no-config --python python3 --target site --default-index {client.url}/simple"
        client.timed(f"UV_HTTP_RETRIES=0 '{PYTHON_PACKAGES}/bin/uv' pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)


class Uv(UvInstall):
    name = "uv"

    def __init__(self) -> None:
        # With pip's hosts, a cold cache would already have connections to the origin.
        super().__init__(Host("python-index.example", has_links=True), Host("wheels.example"), count=30, size_kb=100)


class UvOnFullUplink(UvInstall):
    """Each download is so slow that a node considers a hedge."""

    name = "uplink"
    uplink_mbit_s = 25

    def __init__(self) -> None:
        super().__init__(Host("far-index.example", has_links=True), Host("far-wheels.example"), count=40, size_kb=1500)
        self.workload = f"uv, {self.workload}, {self.uplink_mbit_s} Mbit/s"
