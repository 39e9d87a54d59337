"""The jobs. Each file has one client, and the public service that it reads."""

from ..job import Job
from . import apt, cargo, containerd, curl, duckdb, go, huggingface, npm, packument, pip, uv

JOBS: list[Job] = [
    pip.Pip(),
    uv.Uv(),
    uv.UvOnFullUplink(),
    npm.Npm(),
    apt.Apt(),
    cargo.Cargo(),
    go.Go(),
    containerd.Containerd(),
    huggingface.HuggingfaceHub(),
    duckdb.DuckDb(),
    curl.Curl(),
    packument.Packument(has_gzip=False),
    packument.Packument(has_gzip=True),
]
