"""`npm install` without a lock file. The public registry is behind Cloudflare, which adds a cookie to each response."""

import base64
import hashlib
import json

from ...rig.nginx import header, location
from ...rig.web.hosts.archives import tar_gz
from ...rig.web.messages import to_json
from ..job import Client, Host, Job, Site, payloads

# npm itself points the links of this host at its configured registry.
REGISTRY = Host("registry.npmjs.org")
COUNT, SIZE_KB = 20, 30
COOKIE = header("Set-Cookie", "_cfuvid=$request_id; path=/; domain=.npmjs.org; HttpOnly; Secure; SameSite=None")


class Npm(Job):
    name, workload = "npm", f"{COUNT} packages of {SIZE_KB} KB"
    hosts = (REGISTRY,)
    node_keys = "kind = 'npm'"

    def publish(self, site: Site) -> None:
        self.payloads = payloads(COUNT, SIZE_KB * 1000)
        for name, data in self.payloads.items():
            path, facts = f"/{name}/-/{name}-1.0.0.tgz", {"name": name, "version": "1.0.0"}
            package = tar_gz("package", {"package.json": to_json(facts), "data": data})
            integrity = "sha512-" + base64.b64encode(hashlib.sha512(package).digest()).decode()
            version = {**facts, "dist": {"tarball": REGISTRY.url + path, "integrity": integrity}}
            site.add(REGISTRY, f"/{name}.json", to_json({"name": name, "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}}))
            site.add(REGISTRY, path, package)
        index = [header("Cache-Control", "public, max-age=300"), header("Vary", "accept-encoding, accept")]
        site.configure(
            REGISTRY,
            location("/", "default_type application/json; try_files $uri.json =404;", COOKIE, *index),
            location(r"~ \.tgz$", COOKIE, header("Cache-Control", "public, immutable, max-age=31557600"), header("Age", 200_000)),
        )

    def run(self, client: Client) -> None:
        client.write("package.json", json.dumps({"dependencies": dict.fromkeys(self.payloads, "1.0.0")}))
        client.timed(f"npm install --registry={client.url}/ --fetch-retries=0 --no-audit --no-update-notifier --globalconfig=/dev/null")
        client.expect_files("node_modules/{}/data", self.payloads)
