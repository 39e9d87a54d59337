"""The jobs. Each file has one client, and the public service that it reads."""

from job import Job

from workloads import apt, cargo, containerd, curl, duckdb, huggingface, npm, pip

JOBS: list[Job] = [
    pip.Pip(),
    npm.Npm(),
    apt.Apt(),
    cargo.Cargo(),
    containerd.Containerd(),
    huggingface.HuggingfaceHub(),
    duckdb.DuckDb(),
    curl.Curl(),
]
