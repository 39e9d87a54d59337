"""`pip install` from PyPI."""

from urllib.parse import urlsplit

from ..job import PYTHON_PACKAGES, Client, Host
from .python_index import InstallWheels


class Pip(InstallWheels):
    name = "pip"

    def __init__(self) -> None:
        super().__init__(Host("pypi.org", has_links=True), Host("files.pythonhosted.org"), count=8, size_kb=200)

    def run(self, client: Client) -> None:
        options = f"--disable-pip-version-check --retries 0 --target site --index-url {client.url}/simple"
        if client.url.startswith("http:"):
            options += f" --trusted-host {urlsplit(client.url).hostname}"
        client.timed(f"PYTHONPATH='{PYTHON_PACKAGES}' PIP_CONFIG_FILE=/dev/null python3 -m pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)
