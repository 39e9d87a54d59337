"""`uv pip install` from an index like PyPI. Unlike pip, uv sends its requests concurrently."""

from ..job import PYTHON_PACKAGES, Client, Host
from .python_index import InstallWheels


class Uv(InstallWheels):
    name = "uv"

    def __init__(self) -> None:
        # With pip's hosts, a cold cache would already have connections to the origin.
        super().__init__(Host("python-index.example", has_links=True), Host("wheels.example"), count=30, size_kb=100)

    def run(self, client: Client) -> None:
        options = f"--no-config --python python3 --target site --default-index {client.url}/simple"
        client.timed(f"UV_HTTP_RETRIES=0 '{PYTHON_PACKAGES}/bin/uv' pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)
