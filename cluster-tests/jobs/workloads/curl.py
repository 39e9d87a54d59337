"""curl downloads one large file from a CDN."""

from ...rig.nginx import header
from ..job import MIB, Client, Host, Job, Site, noise

CDN = Host("downloads.example")
SIZE_MIB = 256


class Curl(Job):
    name, workload = "curl", f"a file of {SIZE_MIB} MiB"
    hosts = (CDN,)
    serial_bytes = SIZE_MIB * MIB
    is_large = True

    def publish(self, site: Site) -> None:
        self.data = noise("large", SIZE_MIB * MIB)
        site.add(CDN, "/large", self.data)
        site.configure(CDN, header("Cache-Control", "public, max-age=86400"))

    def run(self, client: Client) -> None:
        client.timed(f"curl -fsSO {client.url}/large")
        client.expect_files("{}", {"large": self.data})
