"""containerd fetches a public image from Docker Hub. Each pull gets a new token, and blobs redirect to signed URLs of a CDN."""

from urllib.parse import urlsplit

from ...rig.nginx import etag, header, location
from ...rig.web.clients.images import containerd_daemon
from ...rig.web.hosts.registries import OCI
from ...rig.web.messages import to_json
from ...rig.web.samples import sha256
from ..job import MIB, Client, Host, Job, Site, noise

REGISTRY = Host("registry-1.docker.io", immutable_paths="/sha256:")
TOKENS, CDN = Host("auth.docker.io"), Host("production.cloudflare.docker.com")
REPOSITORY = "team/app"
LAYERS_MIB = [24, 16, 12, 8, 2, 1, 1]
MANIFEST = f"{OCI}.manifest.v1+json"
CHALLENGE = f'Bearer realm="{TOKENS.url}/token",service="registry.docker.io",scope="repository:{REPOSITORY}:pull"'
# The registry accepts any token.
AUTHORIZE = f"""
    if ($http_authorization !~ ^Bearer) {{ return 401; }}
    add_header WWW-Authenticate '{CHALLENGE}' always;
"""


class Containerd(Job):
    name, workload = "containerd", f"{sum(LAYERS_MIB)} MiB in {len(LAYERS_MIB)} layers"
    hosts = (REGISTRY, TOKENS, CDN)
    node_keys = "kind = 'registry'"
    is_large = True

    def publish(self, site: Site) -> None:
        self.blobs: dict[str, bytes] = {}
        layers = [self._blob(site, "layer.v1.tar", noise(f"layer{number}", mib * MIB)) for number, mib in enumerate(LAYERS_MIB)]
        system = {"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": [layer["digest"] for layer in layers]}}
        config = self._blob(site, "config.v1+json", to_json(system))
        manifest = to_json({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers})
        digest, folder = f"sha256:{sha256(manifest)}", f"/v2/{REPOSITORY}/manifests/"
        for reference in ["1", digest]:
            site.add(REGISTRY, folder + reference, manifest)
        site.configure(
            REGISTRY, AUTHORIZE, location(folder, f"default_type {MANIFEST};", etag(digest), header("Docker-Content-Digest", digest))
        )
        site.configure(TOKENS, """default_type application/json; return 200 '{"token":"$request_id","expires_in":300}';""")
        site.configure(CDN, header("Cache-Control", "public, max-age=14400"))

    def _blob(self, site: Site, kind: str, data: bytes) -> dict[str, object]:
        """Publishes a blob, and returns its descriptor. The registry answers its HEAD, and redirects its GET."""
        name = sha256(data)
        self.blobs[name], digest = data, f"sha256:{name}"
        site.add(CDN, f"/{name}/data", data)
        redirect = f"if ($request_method = GET) {{ return 307 {CDN.url}/{name}/data?verify=$request_id; }}"
        head = [f"alias {CDN.name}/{name}/data;", header("Docker-Content-Digest", digest)]
        site.configure(REGISTRY, location(f"= /v2/{REPOSITORY}/blobs/{digest}", redirect, *head))
        return {"mediaType": f"{OCI}.{kind}", "digest": digest, "size": len(data)}

    def run(self, client: Client) -> None:
        # containerd names the registry in the query, so a node needs no path. With `server`, it cannot fall back to the origin.
        client.write("certs.d/docker.io/hosts.toml", "server = '{0}'\n[host.'{0}']".format(urlsplit(client.url)._replace(path="").geturl()))
        with containerd_daemon(client):
            client.timed(f"ctr --address ~/socket content fetch --hosts-dir certs.d docker.io/{REPOSITORY}:1 >/dev/null")
        client.expect_files("root/*/blobs/sha256/{}", self.blobs)
