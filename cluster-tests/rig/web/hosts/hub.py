"""The Hugging Face hub, as debug logs of its clients showed it in 2026. The owner of a repository chooses its files."""

import functools
import hashlib
import re
import secrets
from urllib.parse import quote

from ..messages import Host, Request, Response, static, to_json
from ..samples import payload, sha256

COMMIT = "c0" * 20
TOKEN = "hf_made_up"
FILE_INFO = "application/vnd.xet-fileinfo+json"
WEIGHTS = "model.safetensors"
# Entries on a page of a listing. It is so few that each listing has a second page.
PAGE_ENTRIES = 2


@functools.cache
def files(repository: str) -> dict[str, bytes]:
    owner, sample = repository.split("/")
    usual = {"config.json": to_json({"name": sample}), "vocab.json": to_json([sample, *range(1000)]), WEIGHTS: payload(sample)}
    further = {
        "empty": {"__init__.py": b""},
        # The path looks like that of a listing, and the text has links that the node would rewrite there.
        "plants": {"train/tree/rows.jsonl": to_json({"url": "/wiki/Oak", "source": f"https://huggingface.co/{repository}"})},
    }
    return usual | further.get(owner, {})


def git_id(data: bytes) -> str:
    return hashlib.sha1(b"blob %d\0%s" % (len(data), data)).hexdigest()


def xet_hash(sample: str) -> str:
    return sha256(sample.encode())


def small_file_location(path: str, repository: str, name: str) -> str:
    """Returns the URL to which the `path` of a small file redirects."""
    query = f"{quote(path, safe='')}=&etag=%22{git_id(files(repository)[name])}%22"
    return f"/api/resolve-cache/models/{repository}/{COMMIT}/{quote(name)}?{query}"


def api(value: object, headers: dict[str, str]) -> Response:
    text = to_json(value)
    return Response(200, text, {"Content-Type": "application/json", "ETag": f'W/"{sha256(text)[:27]}"', "Vary": "Origin"} | headers)


def listing(request: Request, repository: str) -> Response:
    first = int(request.parameter("cursor") or 0)
    end, entries = first + PAGE_ENTRIES, []
    for name, data in list(files(repository).items())[first:end]:
        entry = {"type": "file", "path": name, "size": len(data), "oid": git_id(data)}
        if name == WEIGHTS:
            entry |= {"lfs": {"oid": sha256(data), "size": len(data), "pointerSize": 132}, "xetHash": xet_hash(request.sample)}
        entries.append(entry)
    link = f'<https://huggingface.co{request.path}?recursive=true&expand=false&cursor={end}>; rel="next"'
    return api(entries, {"Link": link} if end < len(files(repository)) else {})


def resolve(request: Request, repository: str, name: str) -> Response:
    headers = {"X-Repo-Commit": COMMIT, "Accept-Ranges": "bytes", "Content-Type": "text/plain; charset=utf-8", "Vary": "Origin, Accept"}
    data, xet = files(repository)[name], xet_hash(request.sample)
    if name != WEIGHTS:
        location = small_file_location(request.path, repository, name)
        return Response(307, b"Temporary Redirect.", headers | {"X-Linked-ETag": f'"{git_id(data)}"', "Location": location})
    headers |= {"X-Linked-ETag": f'"{sha256(data)}"', "X-Linked-Size": str(len(data)), "X-Xet-Hash": xet}
    headers["Link"] = (
        f'<https://huggingface.co/api/models/{repository}/xet-read-token/{COMMIT}>; rel="xet-auth", '
        f'<https://cas-server.xethub.hf.co/v1/reconstructions/{xet}>; rel="xet-reconstruction-info"'
    )
    # A client that accepts Xet's description gets it in place of the redirect (@huggingface/hub, src/lib/file-download-info.ts).
    if FILE_INFO in request.header("accept"):
        return api({"hash": xet, "size": len(data)}, headers | {"Content-Type": FILE_INFO})
    # The redirect to the signed URL has `no-store` (a capture of September 2026).
    location = f"https://us.aws.cdn.hf.co/{request.sample}?Signature={secrets.token_hex(6)}"
    return Response(302, b"Found.", headers | {"Location": location, "Cache-Control": "no-store"})


def hub(request: Request) -> Response:
    # A gated repository has a public listing and private files.
    is_gated = "/gated/" in request.path
    if is_gated and "/resolve" in request.path and request.header("authorization") != f"Bearer {TOKEN}":
        return Response(401, b"restricted", {"X-Error-Code": "GatedRepo"})
    if found := re.fullmatch(rf"/api/resolve-cache/models/(\w+/\w+)/{COMMIT}/(.+)", request.path):
        # Text comes with gzip and chunked (huggingface_hub, `http_get`).
        data = files(found[1])[found[2]]
        headers = {"X-Repo-Commit": COMMIT, "Content-Type": "text/plain; charset=utf-8", "ETag": f'"{git_id(data)}"', "Vary": "Origin"}
        return Response(200, data, headers, compresses=True, has_ranges=True)
    if found := re.fullmatch(r"/api/models/(\w+/\w+)/tree/\w+", request.path):
        return listing(request, found[1])
    if found := re.fullmatch(r"/api/models/(\w+/\w+)(/revision/\w+)?", request.path):
        siblings = [{"rfilename": name} for name in files(found[1])]
        return api({"id": found[1], "sha": COMMIT, "private": False, "gated": is_gated and "manual", "siblings": siblings}, {})
    if (found := re.fullmatch(r"/(\w+/\w+)/resolve/\w+/(.+)", request.path)) and found[2] in files(found[1]):
        return resolve(request, found[1], found[2])
    return Response(404, b"Entry not found", {"X-Repo-Commit": COMMIT, "X-Error-Code": "EntryNotFound"})


def cdn(request: Request) -> Response:
    """The ETag looks like the SHA-256 digest of the file, but is Xet's hash."""
    return static(payload(request.sample), {"ETag": f'"{xet_hash(request.sample)}"'})


HOSTS: dict[str, Host] = {"huggingface.co": hub, "us.aws.cdn.hf.co": cdn}
