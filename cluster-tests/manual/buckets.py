"""Follows docs/buckets.md as it is written, with MinIO as the store. It needs root.

The store's name leads clients to an address at which nothing listens. So an example fails if it bypasses the node.
"""

import argparse
import os
from functools import partial
from pathlib import Path

from ..rig.buckets.fleet import SETTINGS
from ..rig.buckets.readers import CLASS_PATH
from ..rig.buckets.store import HOST, Client, Store
from ..rig.expectations import expect
from ..rig.isolation import isolate
from ..rig.sandbox import CACHE, FOR_NODES, Sandbox, Shell
from .guide import blocks

TEST_TIMEOUT_S = 900
PAGE = "buckets.md"
START = "1. Start a node"
READ = "2. Make the node the readers' proxy"
CHECK = "3. See that it works"
PREFETCH = "4. Speed up the first run too"
SAVE_REQUESTS = "5. Save the requests too"


def install_readers(client: Client) -> None:
    """Gives the client the command `hadoop` and DuckDB's extension. The guide assumes both."""
    # Without these flags, the JVM's warnings about Hadoop would be a part of the output.
    java = "java --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow"
    client.write("bin/hadoop", f'#!/bin/sh\nshift\nexec {java} -cp "$HOME/conf:{CLASS_PATH}" org.apache.hadoop.fs.FsShell "$@"')
    client.write("conf/log4j.properties", "log4j.rootLogger=OFF")
    client.environment["PATH"] += f":{client.home}/bin"
    (extension,) = (CACHE / "buckets/python").rglob("httpfs.duckdb_extension")
    client.run("chmod +x bin/hadoop", f"""python3 -c 'import duckdb; duckdb.install_extension("{extension}")'""")


def examples(client: Client, store: Store) -> dict[str, tuple[str, str]]:
    """Writes the guide's files. Returns each reader's command, and the output that the local files of the table give."""
    (core_site,) = blocks(PAGE, "xml")[READ]
    client.write("conf/core-site.xml", core_site)
    (hadoop,) = blocks(PAGE, "sh")[READ]
    found = {"S3A": (hadoop, store.run("cat sets/table/*.parquet | cksum"))}

    query = f"SELECT sum(c3) FROM '{store.home}/sets/table/*.parquet'"
    client.write("local.py", f"import duckdb\nprint(duckdb.sql({query!r}).fetchall()[0][0])")
    column_sum = client.run("python3 local.py")
    length = store.run("cat sets/table/*.parquet | wc -c")
    outputs = {"DuckDB": column_sum, "Polars": column_sum, "pyarrow": column_sum, "boto3": length}
    for (reader, output), program in zip(outputs.items(), blocks(PAGE, "python")[READ], strict=True):
        client.write(f"with_{reader}.py", program)
        found[reader] = (f"python3 with_{reader}.py", output)
    return found


def follow(reader: str, example: tuple[str, str], client: Client, store: Store) -> int:
    """Runs a reader's example, and returns the bytes that the store has sent for it."""
    command, expected = example
    store.new_requests()
    output = client.run(command)
    expect(output == expected, f"{reader} prints {output}, not {expected}")
    requests = store.new_requests()
    body_bytes = sum(request.body_bytes for request in requests)
    print(f"{reader}: {len(requests)} requests and {body_bytes} bytes at the store")
    return body_bytes


def run(folder: Path, binary: Path) -> None:
    (configuration,) = blocks(PAGE, "toml")[START]
    (with_folders,) = blocks(PAGE, "toml")[SAVE_REQUESTS]
    (start,) = blocks(PAGE, "sh")[START]
    (check,) = blocks(PAGE, "sh")[CHECK]
    (prefetch,) = blocks(PAGE, "sh")[PREFETCH]
    expect(all(setting in with_folders for setting in SETTINGS), "the guide and the benchmark have different settings")

    sandbox = Sandbox(folder, [HOST])
    (folder / "smartswitch").symlink_to(binary)
    os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"
    node = Shell(sandbox.new_home(), sandbox.ca)
    node.environment["XDG_DATA_HOME"] = str(node.home / "data")
    # The node has no disk, so each start has an empty cache.
    new_node = partial(node.serve, sandbox.as_node(["sh", "-c", f"exec {start}"]), ready="ready:")

    store = Store(sandbox)
    with store.running(FOR_NODES):
        client = Client(sandbox, store.temporary_credentials("alice"))
        # The guide assumes only the credentials.
        del client.environment["AWS_REGION"], client.environment["AWS_DEFAULT_REGION"]
        install_readers(client)
        for reader, example in examples(client, store).items():
            for text, has_hits in ((with_folders, True), (configuration, False)):
                node.write("node.toml", text)
                with new_node():
                    first_bytes = follow(f"{reader}'s first run", example, client, store)
                    second_bytes = follow(f"{reader}'s second run", example, client, store)
                    expect(second_bytes < first_bytes / 100, f"the second run of {reader} has fetched too many bytes")
                    metrics = client.run(check)
                    print(metrics)
                    expect(('outcome="hit"' in metrics) == has_hits, f"{reader} must have hits with the keys of step 5, and only then")
            with new_node():
                client.run(prefetch)
                prefetched_bytes = follow(f"{reader} after a prefetch", example, client, store)
                expect(prefetched_bytes < first_bytes / 100, f"the prefetch has not served {reader}")


parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.manual.buckets", description=__doc__)
parser.add_argument("binary", type=Path)
parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
options = parser.parse_args()
if not options.folder:
    raise SystemExit(isolate("bucket-guide", TEST_TIMEOUT_S))
run(options.folder, options.binary.resolve())
