"""Hosts of plain files: S3, a Git LFS server, a web server, and the filler that turns a disk over."""

import random
from urllib.parse import unquote

from ..messages import Host, Request, Response, static, to_json
from ..samples import payload, sha256

ACCESS_KEY = "MADEUPKEY"
# The length of a file of filler. It exceeds that of a sample.
FILLER_MIB = 4
FILLER = random.Random(0).randbytes(FILLER_MIB << 20)
# Lets a file of a plain server outlast an outage.
MAY_BE_STALE = {"Cache-Control": "stale-if-error=86400"}


def s3(request: Request) -> Response:
    """Has the buckets `public` and `private`. It checks only the access key; node/tests/web/s3.rs has a server that checks signatures."""
    headers = {"x-amz-request-id": "1", "Server": "AmazonS3"}
    if not request.path.startswith("/public") and f"Credential={ACCESS_KEY}/" not in request.header("authorization") + unquote(
        request.target
    ):
        return Response(403, b"<Error><Code>AccessDenied</Code></Error>", headers)
    key, data = f"{request.sample}/data", payload(request.sample)
    if request.parameter("list-type"):
        contents = f"<Contents><Key>{key}</Key><Size>{len(data)}</Size></Contents>"
        return Response(200, f"<ListBucketResult><IsTruncated>false</IsTruncated>{contents}</ListBucketResult>".encode(), headers)
    return static(data if request.path.endswith(key) else None, headers)


def git_lfs(request: Request) -> Response:
    """Each sample is a repository with one object. The object has no validator but the digest in its path."""
    data = payload(request.sample)
    path = f"/{request.sample}/objects/{sha256(data)}"
    if request.method == "POST":
        entry = {"oid": sha256(data), "size": len(data), "actions": {"download": {"href": f"https://{request.host}{path}"}}}
        return Response(200, to_json({"objects": [entry]}), {"Content-Type": "application/vnd.git-lfs+json"})
    return Response(200, data, has_ranges=True) if request.path == path else Response(404)


HOSTS: dict[str, Host] = {
    "s3.eu-west-1.amazonaws.com": s3,
    "lfs.example": git_lfs,
    "files.example": lambda request: static(payload(request.sample), MAY_BE_STALE),
    "filler.example": lambda request: Response(200, FILLER, {"ETag": f'"{request.path}"', **MAY_BE_STALE}, has_ranges=True),
}
