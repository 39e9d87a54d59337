"""`pip install` from PyPI."""

from urllib.parse import urlsplit

from ..job import PYTHON_PACKAGES, Client, Host, Job, Site, payloads
from .python_index import publish_wheels

INDEX, FILES = Host("pypi.org", has_links=True), Host("files.pythonhosted.org")
COUNT, SIZE_KB = 8, 200


class Pip(Job):
    name, workload = "pip", f"{COUNT} wheels of {SIZE_KB} KB"
    hosts = (INDEX, FILES)
    node_keys = f"kind = 'packages'\nlinks = ['{FILES.url}']"

    def publish(self, site: Site) -> None:
        self.payloads = payloads(COUNT, SIZE_KB * 1000)
        publish_wheels(site, INDEX, FILES, self.payloads)

    def run(self, client: Client) -> None:
        options = f"--disable-pip-version-check --retries 0 --target site --index-url {client.url}/simple"
        if client.url.startswith("http:"):
            options += f" --trusted-host {urlsplit(client.url).hostname}"
        client.timed(f"PYTHONPATH='{PYTHON_PACKAGES}' PIP_CONFIG_FILE=/dev/null python3 -m pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)
