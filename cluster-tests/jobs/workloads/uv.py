"""`uv pip install` from an index like PyPI. Unlike pip, uv sends its requests concurrently."""

from ..job import PYTHON_PACKAGES, Client, Host, Job, Site, payloads
from .python_index import publish_wheels

# With pip's hosts, a cold cache would already have connections to the origin.
INDEX = Host("python-index.example", has_links=True)
FILES = Host("wheels.example")
COUNT = 30
SIZE_KB = 100


class Uv(Job):
    name = "uv"
    workload = f"{COUNT} wheels of {SIZE_KB} KB"
    hosts = (INDEX, FILES)
    node_keys = f"kind = 'packages'\nlinks = ['{FILES.url}']"

    def publish(self, site: Site) -> None:
        self.payloads = payloads(COUNT, SIZE_KB * 1000)
        publish_wheels(site, INDEX, FILES, self.payloads)

    def run(self, client: Client) -> None:
        options = f"--no-config --python python3 --target site --default-index {client.url}/simple"
        client.timed(f"UV_HTTP_RETRIES=0 '{PYTHON_PACKAGES}/bin/uv' pip install {options} {' '.join(self.payloads)}")
        client.expect_files("site/{}/data", self.payloads)
