"""OCI registries, their token servers, and the store of their blobs."""

import base64
import functools
import io
import platform
import re
import secrets
import tarfile
from dataclasses import dataclass

from ..messages import Host, Request, Response, static, to_json
from ..samples import payload, sha256

OCI = "application/vnd.oci.image"
LOGIN = "operator:made-up-password"
# `_grants[authorization]` has the sample that a token is for, and whether the operator has asked for it.
_grants: dict[str, tuple[str, bool]] = {}


def layer(sample: str) -> bytes:
    """Returns the layer for this machine's platform: an archive with the sample's payload as the file `payload`."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as files:
        entry = tarfile.TarInfo("payload")
        entry.size = len(payload(sample))
        files.addfile(entry, io.BytesIO(payload(sample)))
    return archive.getvalue()


@functools.cache
def image(sample: str) -> dict[str, tuple[str, bytes]]:
    """Returns media types and bodies by digest or tag. The tag `1` has two platforms and an attestation, as BuildKit makes them."""
    objects = {}

    def add(kind: str, body: bytes) -> dict[str, object]:
        objects[f"sha256:{sha256(body)}"] = kind, body
        return {"mediaType": kind, "digest": f"sha256:{sha256(body)}", "size": len(body)}

    def manifest(system: str, cpu: str, data: bytes) -> dict[str, object]:
        blob, kind, machine = add(f"{OCI}.layer.v1.tar", data), f"{OCI}.manifest.v1+json", {"os": system, "architecture": cpu}
        config = add(f"{OCI}.config.v1+json", to_json({**machine, "rootfs": {"type": "layers", "diff_ids": [blob["digest"]]}}))
        return add(kind, to_json({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": [blob]})) | {"platform": machine}

    manifests = [
        manifest("linux", {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()], layer(sample)),
        manifest("linux", "s390x", payload(sample)[::10]),
        manifest("unknown", "unknown", sample.encode()),
    ]
    kind = f"{OCI}.index.v1+json"
    index = to_json({"schemaVersion": 2, "mediaType": kind, "manifests": manifests})
    add(kind, index)
    return objects | {"1": (kind, index)}


def token_server(request: Request) -> Response:
    if request.method != "GET":
        return Response(404)
    token = secrets.token_hex()
    _grants[f"Bearer {token}"] = request.sample, request.header("authorization") == f"Basic {base64.b64encode(LOGIN.encode()).decode()}"
    return Response(200, to_json({"token": token, "expires_in": 300}), {"Content-Type": "application/json"})


def has_operator_token(text: str) -> bool:
    return any(is_operator and token.removeprefix("Bearer ") in text for token, (_, is_operator) in _grants.copy().items())


def blob_store(request: Request) -> Response:
    return static(image(request.sample)[request.path.rpartition("/")[2]][1])


@dataclass
class Registry:
    """A registry that redirects the GET of a blob to a signed URL."""

    realm: str | None
    blobs_at: str = "https://blobs.example"
    is_private: bool = False
    pulls_need_token: bool = True
    has_etag: bool = True
    has_digest_with_get: bool = True
    allows_head_of_blob: bool = True

    def __call__(self, request: Request) -> Response:
        if self.realm == f"https://{request.host}{request.path}":
            return token_server(request)
        if request.path.startswith(self.blobs_at):
            return blob_store(request)
        headers = {"Docker-Distribution-Api-Version": "registry/2.0", "Content-Type": "application/json"}
        found = re.fullmatch("/v2/(.+)/(manifests|blobs)/(.+)", request.path)
        if self.realm and not self._allows(request):
            scope = f',scope="repository:{found[1]}:pull"' if found else ""
            headers["WWW-Authenticate"] = f'Bearer realm="{self.realm}",service="{request.host}"{scope}'
            return Response(401, to_json({"errors": [{"code": "UNAUTHORIZED", "message": "authentication required"}]}), headers)
        if not found or found[3] not in image(request.sample):
            return Response(200 if request.path == "/v2/" else 404, b"{}", headers)
        if (request.method, found[2]) == ("GET", "blobs"):
            return Response(307, b"", {"Location": f"{self.blobs_at}/{request.sample}/{found[3]}?Signature={secrets.token_hex(6)}"})
        kind, body = image(request.sample)[found[3]]
        headers["Content-Type"] = kind if found[2] == "manifests" else "application/octet-stream"
        if self.has_digest_with_get or request.method == "HEAD":
            headers["Docker-Content-Digest"] = f"sha256:{sha256(body)}"
        if self.has_etag:
            headers["ETag"] = f'"sha256:{sha256(body)}"'
        return Response(200, body, headers)

    def _allows(self, request: Request) -> bool:
        sample, is_operator = _grants.get(request.header("authorization"), (None, False))
        if not request.sample:
            return sample is not None
        if request.method == "HEAD" and "/blobs/" in request.path and not self.allows_head_of_blob:
            return False
        return not self.pulls_need_token or (sample == request.sample and (is_operator or not self.is_private))


def kubernetes(request: Request) -> Response:
    """Redirects manifests too (kubernetes/registry.k8s.io, cmd/archeio/docs/request-handling.md)."""
    if request.path == "/v2/":
        return Response(200, b"", {"Docker-Distribution-Api-Version": "registry/2.0"})
    location = "https://us-west2-docker.pkg.dev/v2/k8s-artifacts-prod/images" + request.path.removeprefix("/v2")
    return Response(307, b"", {"Location": location, "Content-Type": "text/html; charset=utf-8"})


HOSTS: dict[str, Host] = {
    "registry-1.docker.io": Registry("https://auth.docker.io/token"),
    "auth.docker.io": token_server,
    "ghcr.io": Registry("https://ghcr.io/token"),
    "quay.io": Registry("https://quay.io/v2/auth", pulls_need_token=False, has_etag=False),
    "registry.k8s.io": kubernetes,
    "us-west2-docker.pkg.dev": Registry(None, blobs_at="/artifacts-downloads", has_etag=False),
    # ECR sends no digest with the GET of a manifest, and answers the HEAD of a blob with 401 (aws/containers-roadmap#1931, #2671).
    "public.ecr.aws": Registry("https://public.ecr.aws/token/", has_etag=False, has_digest_with_get=False, allows_head_of_blob=False),
    # This private registry has its token server on another host, as Docker Hub has.
    "registry.corp.example": Registry("https://auth.corp.example/token", is_private=True),
    "auth.corp.example": token_server,
    # This private registry is its own token server, as ghcr.io is.
    "images.corp.example": Registry("https://images.corp.example/token", is_private=True),
    "blobs.example": blob_store,
}
