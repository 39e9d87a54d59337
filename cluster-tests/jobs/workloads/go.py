"""`go mod download` from a module proxy. The project has a go.sum, so go needs no checksum database."""

import base64
import hashlib

from ...rig.nginx import header
from ...rig.web.hosts.archives import zipped
from ...rig.web.messages import to_json
from ...rig.web.samples import sha256
from ..job import Client, Host, Job, Site, payloads

PROXY = Host("go-modules.example")
COUNT = 15
SIZE_KB = 50
VERSION = "v1.0.0"


def manifest(module: str) -> str:
    return f"module {module}\ngo 1.21\n"


def checksum(files: dict[str, bytes]) -> str:
    """Returns the hash that go.sum has for these files."""
    listing = "".join(f"{sha256(data)}  {name}\n" for name, data in sorted(files.items()))
    return "h1:" + base64.b64encode(hashlib.sha256(listing.encode()).digest()).decode()


class Go(Job):
    name = "go"
    workload = f"{COUNT} modules of {SIZE_KB} KB"
    hosts = (PROXY,)
    node_keys = "kind = 'packages'"

    def publish(self, site: Site) -> None:
        self.modules = {f"team.example/{name}": data for name, data in payloads(COUNT, SIZE_KB * 1000).items()}
        self.sums: list[str] = []
        for module, data in self.modules.items():
            go_mod = manifest(module).encode()
            files = {f"{module}@{VERSION}/go.mod": go_mod, f"{module}@{VERSION}/data": data}
            site.add(PROXY, f"/{module}/@v/{VERSION}.info", to_json({"Version": VERSION, "Time": "2023-11-14T00:00:00Z"}))
            site.add(PROXY, f"/{module}/@v/{VERSION}.mod", go_mod)
            site.add(PROXY, f"/{module}/@v/{VERSION}.zip", zipped(files))
            self.sums.append(f"{module} {VERSION} {checksum(files)}")
            self.sums.append(f"{module} {VERSION}/go.mod {checksum({'go.mod': go_mod})}")
        # Go's public proxy gives released files three hours.
        site.configure(PROXY, header("Cache-Control", "public, max-age=10800"))

    def run(self, client: Client) -> None:
        client.write("app/go.mod", manifest("app") + "".join(f"require {module} {VERSION}\n" for module in self.modules))
        client.write("app/go.sum", "\n".join(self.sums))
        # Telemetry would start a process that outlasts the job.
        client.run("go telemetry off")
        client.timed("cd app", f"GOPROXY={client.url} GOTOOLCHAIN=local go mod download")
        client.expect_files("go/pkg/mod/{}@*/data", self.modules)
