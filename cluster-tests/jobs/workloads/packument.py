"""curl reads the page of an npm package with many versions. A cache must rewrite its links for every client but npm."""

import base64
import gzip

from ...rig.expectations import expect
from ...rig.nginx import header
from ...rig.web.messages import to_json
from ..job import Client, Host, Job, Site, noise

SIZE_MB = 10


class Packument(Job):
    name = "packument"
    node_keys = "kind = 'npm'"

    def __init__(self, has_gzip: bool) -> None:
        form = "gzip" if has_gzip else "plain"
        self.workload = f"{SIZE_MB} MB, {form}"
        self.host = Host(f"{form}-pages.example", has_links=True, has_gzip=has_gzip)
        self.hosts = (self.host,)

    def publish(self, site: Site) -> None:
        versions = {}
        length = 0
        while length < SIZE_MB * 1e6:
            version = f"1.{len(versions)}.0"
            versions[version] = self._entry(version)
            length += len(to_json({version: versions[version]}))
        self.page = to_json({"name": "large", "dist-tags": {"latest": "1.0.0"}, "versions": versions})
        site.add(self.host, "/large", self.page)
        site.configure(self.host, "default_type application/json; gzip on; gzip_types application/json; gzip_proxied any;")
        site.configure(self.host, header("Cache-Control", "public, max-age=300"), header("Vary", "accept-encoding, accept"))

    def _entry(self, version: str) -> dict[str, object]:
        """Returns the entry of a version. As in a real page, its dependencies compress well, and its hashes do not."""
        dist = {
            "tarball": f"{self.host.url}/large/-/large-{version}.tgz",
            "shasum": noise(f"shasum {version}", 20).hex(),
            "integrity": "sha512-" + base64.b64encode(noise(f"integrity {version}", 64)).decode(),
            "signatures": [{"sig": base64.b64encode(noise(f"signature {version}", 72)).decode()}],
        }
        dependencies = {f"@team/library-{number}": f"^{number % 9}.{number}.0" for number in range(50)}
        return {"name": "large", "version": version, "homepage": "https://team.example/large", "dependencies": dependencies, "dist": dist}

    def run(self, client: Client) -> None:
        self.fetch(client, 1)
        self.check(client)

    def fetch(self, client: Client, count: int) -> None:
        """Reads the page `count` times over one connection. The time is curl's own, without its start and without decompression."""
        encoding = "gzip" if self.host.has_gzip else "identity"
        requests = " ".join(f"-o page{number} {client.url}/large" for number in range(count))
        times = client.run(f"curl -fsS --fail-early -H 'Accept-Encoding: {encoding}' -w '%{{time_total}} ' {requests}")
        client.seconds += sum(map(float, times.split()))

    def check(self, client: Client) -> int:
        """Checks the encoding and the links of all fetched pages, and returns their total length as they were sent."""
        expected = self.page.replace(self.host.url.encode(), client.url.encode())
        length = 0
        for file in client.home.glob("page*"):
            body = file.read_bytes()
            length += len(body)
            if self.host.has_gzip:
                expect(body.startswith(b"\x1f\x8b"), "the page is not compressed with gzip")
                body = gzip.decompress(body)
            expect(body == expected, "the page has wrong links or wrong bytes")
        return length
