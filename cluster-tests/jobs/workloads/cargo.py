"""`cargo fetch` from the sparse index of crates.io. Without HTTP/2, cargo has only two requests in flight."""

import subprocess
from pathlib import Path

from ...rig.nginx import header, location
from ...rig.web.hosts.archives import tar_gz
from ...rig.web.messages import to_json
from ...rig.web.samples import sha256
from ..job import Client, Host, Job, Site, payloads

INDEX, FILES = Host("index.crates.io", has_links=True, needs_http2=True), Host("static.crates.io", needs_http2=True)
COUNT, SIZE_KB = 60, 40


def manifest(name: str) -> str:
    return f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2021"\n'


class Cargo(Job):
    name, workload = "cargo", f"{COUNT} crates of {SIZE_KB} KB"
    hosts = (INDEX, FILES)
    node_keys = f"kind = 'packages'\nlinks = ['{FILES.url}']"

    def publish(self, site: Site) -> None:
        self.payloads = payloads(COUNT, SIZE_KB * 1000)
        for name, data in self.payloads.items():
            crate = tar_gz(f"{name}-1.0.0", {"Cargo.toml": manifest(name).encode(), "src/lib.rs": b"", "data": data})
            site.add(INDEX, f"/pa/rt/{name}", to_json({"name": name, "vers": "1.0.0", "deps": [], "cksum": sha256(crate), "features": {}}))
            site.add(FILES, f"/crates/{name}/1.0.0/download", crate)
        site.add(INDEX, "/config.json", to_json({"dl": f"{FILES.url}/crates"}))
        site.configure(INDEX, header("Cache-Control", "public,max-age=600"), location("= /config.json", "default_type application/json;"))
        site.configure(FILES, header("Cache-Control", "public,max-age=31536000,immutable"))

    def run(self, client: Client) -> None:
        # rustup would find no toolchain in the client's empty home.
        toolchain = subprocess.check_output(["rustc", "--print", "sysroot"], cwd=Path(__file__).parent, text=True).strip()
        if client.url != INDEX.url:
            client.write(".cargo/config.toml", f'[source]\ncrates-io.replace-with = "cache"\ncache.registry = "sparse+{client.url}/"')
        client.write("app/Cargo.toml", manifest("app") + "[dependencies]\n" + "".join(f'{name} = "1"\n' for name in self.payloads))
        client.write("app/src/lib.rs", "")
        client.timed("cd app", f"PATH='{toolchain}/bin':$PATH CARGO_NET_RETRY=0 cargo fetch --quiet")
        client.expect_files(".cargo/registry/src/*/{}-1.0.0/data", self.payloads)
