"""Real readers of the bucket. clients/buckets has their programs."""

import contextlib
import select
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from ..expectations import expect
from ..sandbox import CACHE, TIMEOUT_S, CommandFailed
from .store import DATABASE, PROGRAMS, Client, Credentials, Store, lasting_credentials

CLASS_PATH = ":".join(f"{CACHE}/{name}/jars/*" for name in ["analytics", "hadoop", "parquet"])
# The data set that each reader reads.
DATA_SETS = {
    "s3a": "table",
    "duckdb": "table",
    "polars": "table",
    "pyarrow": "table",
    "pyiceberg": "iceberg",
    "deltalake": "delta",
    "obstore": "checkpoint",
    "boto3": "images",
    "s3torchconnector": "images",
}


@dataclass(frozen=True)
class Route:
    """The user of a job, and its way to the store."""

    credentials: Credentials
    # The URL of a node, or None for direct access.
    proxy: str | None


class Readers:
    """Runs jobs, each with a new client. A job that fails raises `CommandFailed`."""

    def __init__(self, store: Store, jvm: subprocess.Popen[str]) -> None:
        self.store = store
        self.jvm = jvm

    def read(self, reader: str, route: Route) -> float:
        """Runs the job of a reader in `DATA_SETS`, checks its result, and returns its seconds."""
        data_set = DATA_SETS[reader]
        if reader == "s3a":
            seconds, result = self.s3a(route, f"sum /{DATABASE}/{data_set}").split()
        else:
            seconds, result = self.client(route).read_data_set(reader, data_set)
        expected = self.store.results[data_set]
        expect(int(result) == expected, f"the result of {reader} is {result}, not {expected}")
        return float(seconds)

    def s3a(self, route: Route, command: str) -> str:
        """Runs a command of S3a.java."""
        user = route.credentials
        print(user.key_id, user.secret, user.session_token or "-", route.proxy or "-", command, file=self.jvm.stdin, flush=True)
        expect(select.select([self.jvm.stdout], [], [], TIMEOUT_S)[0], f"S3A's `{command}` timed out")
        reply = self.jvm.stdout.readline()
        expect(reply, "the JVM has ended")
        if reply.startswith("failed"):
            raise CommandFailed(reply)
        return reply

    def client(self, route: Route) -> Client:
        client = Client(self.store.sandbox, route.credentials)
        if route.proxy:
            client.environment["JOB_PROXY"] = route.proxy
        return client


@contextlib.contextmanager
def running(store: Store) -> Iterator[Readers]:
    """Starts the JVM of S3A. Its log is the file `log` in its home."""
    shell = Client(store.sandbox, lasting_credentials("alice"))
    command = ["java", f"-Dhadoop.tmp.dir={shell.home}", f"-Djava.io.tmpdir={shell.home}", "-cp", CLASS_PATH, f"{PROGRAMS}/S3a.java"]
    pipe = subprocess.PIPE
    with (
        (shell.home / "log").open("w") as log,
        subprocess.Popen(command, cwd=shell.home, env=shell.environment, stdin=pipe, stdout=pipe, stderr=log, text=True) as jvm,
    ):
        try:
            yield Readers(store, jvm)
        finally:
            jvm.kill()
