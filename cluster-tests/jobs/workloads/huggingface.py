"""`snapshot_download` of a public model. Small files redirect within the hub, and weights to signed URLs of a CDN."""

from ...rig.nginx import etag, header, location
from ...rig.web.clients import PYTHON_CLIENTS
from ...rig.web.hosts.hub import COMMIT, git_id
from ...rig.web.messages import to_json
from ...rig.web.samples import sha256
from ..job import MIB, Client, Host, Job, Site, noise

HUB, CDN = Host("huggingface.co", immutable_paths="/[0-9a-f]{40}"), Host("us.aws.cdn.hf.co", immutable_paths="^/")
MODEL = "team/model"
SHARDS, SHARD_MIB = 4, 24
SMALL_FILES = ["config.json", "tokenizer.json", "README.md"]
AT_COMMIT = header("X-Repo-Commit", COMMIT)


class HuggingfaceHub(Job):
    name, workload = "huggingface_hub", f"{SHARDS} shards of {SHARD_MIB} MiB"
    hosts = (HUB, CDN)
    node_keys = "kind = 'huggingface'"
    is_large = True

    def publish(self, site: Site) -> None:
        small = {name: to_json([name, *range(1000)]) for name in SMALL_FILES}
        shards = {f"model-{number}.safetensors": noise(f"shard{number}", SHARD_MIB * MIB) for number in range(SHARDS)}
        self.files = small | shards
        listing = [_small_file(site, *file) for file in small.items()] + [_shard(site, *file) for file in shards.items()]
        facts = {"id": MODEL, "sha": COMMIT, "private": False, "gated": False, "siblings": [{"rfilename": name} for name in self.files]}
        site.add(HUB, "/model", to_json(facts))
        site.add(HUB, "/listing", to_json(listing))
        site.configure(
            HUB,
            "absolute_redirect off;",
            location(f"/api/models/{MODEL}", "default_type application/json; try_files /model =404;"),
            location(f"/api/models/{MODEL}/tree/", "default_type application/json; try_files /listing =404;"),
        )

    def run(self, client: Client) -> None:
        client.write("pull.py", f"import huggingface_hub\nhuggingface_hub.snapshot_download({MODEL!r})")
        client.timed(PYTHON_CLIENTS, f"HF_ENDPOINT={client.url} HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_PROGRESS_BARS=1 python3 pull.py")
        client.expect_files(".cache/huggingface/hub/*/snapshots/*/{}", self.files)


def _small_file(site: Site, name: str, data: bytes) -> dict[str, object]:
    path = f"/api/resolve-cache/models/{MODEL}/{COMMIT}/{name}"
    site.add(HUB, path, data)
    site.configure(HUB, location(f"= {path}", AT_COMMIT, etag(git_id(data))))
    return _resolve(site, name, data, header("X-Linked-ETag", f'"{git_id(data)}"'), f"return 307 {path};")


def _shard(site: Site, name: str, data: bytes) -> dict[str, object]:
    digest = sha256(data)
    site.add(CDN, f"/{digest}", data)
    headers = [header("X-Linked-ETag", f'"{digest}"'), header("X-Linked-Size", len(data)), header("Cache-Control", "no-store")]
    entry = _resolve(site, name, data, *headers, f"return 302 {CDN.url}/{digest}?Signature=$request_id;")
    return entry | {"lfs": {"oid": digest, "size": len(data), "pointerSize": 132}}


def _resolve(site: Site, name: str, data: bytes, *directives: str) -> dict[str, object]:
    """Publishes the redirect of a file, and returns its entry in the listing."""
    site.configure(HUB, location(f"~ ^/{MODEL}/resolve/(main|{COMMIT})/{name}$", AT_COMMIT, *directives))
    return {"type": "file", "path": name, "size": len(data), "oid": git_id(data)}
