"""Runs one job on a data set of generate.py or write.py: read.py READER DATA_SET. connect.py describes the environment.

Prints the job's seconds and its result. The time leaves out the imports and the creation of the client.
"""

import json
import os
import random
import sys
import time
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import PurePosixPath

import connect
from connect import BUCKET, DATABASE, ENDPOINT, PROXY, REGION

COLUMNS = ["c3", "c9"]
SUMS = " + ".join(f"sum({column})" for column in COLUMNS)
# The number of threads that read images, or the files of a checkpoint.
WORKERS = 8

Job = Callable[[], int]


def with_duckdb(data_set: str) -> Job:
    database = connect.duckdb_connection()
    return lambda: database.sql(f"SELECT {SUMS} FROM '{connect.url(data_set)}/**/*.parquet'").fetchall()[0][0]


def with_polars(data_set: str) -> Job:
    import polars as pl

    def job() -> int:
        table = pl.scan_parquet(f"{connect.url(data_set)}/", storage_options=connect.object_store_options(), credential_provider=None)
        return sum(table.select(pl.col(COLUMNS).cast(pl.Int64).sum()).collect().row(0))

    return job


def with_pyarrow(data_set: str) -> Job:
    import pyarrow.compute as pc
    import pyarrow.dataset
    import pyarrow.fs

    store = pyarrow.fs.S3FileSystem(endpoint_override=ENDPOINT, region=REGION, proxy_options=PROXY)

    def job() -> int:
        table = pyarrow.dataset.dataset(f"{BUCKET}/{DATABASE}/{data_set}", filesystem=store).to_table(columns=COLUMNS)
        return sum(pc.sum(column).as_py() for column in table.columns)

    return job


def with_pyiceberg(data_set: str) -> Job:
    import pyarrow.compute as pc

    # The catalog would import this module during the job.
    import pyiceberg.io.pyarrow  # noqa: F401

    catalog = connect.iceberg_catalog()

    def job() -> int:
        table = catalog.load_table(("shop", data_set)).scan(selected_fields=tuple(COLUMNS)).to_arrow()
        return sum(pc.sum(column).as_py() for column in table.columns)

    return job


def with_deltalake(data_set: str) -> Job:
    from deltalake import DeltaTable, QueryBuilder

    def job() -> int:
        table = DeltaTable(connect.url(data_set), storage_options=connect.object_store_options())
        return QueryBuilder().register("t", table).execute(f"SELECT {SUMS} FROM t").read_all().column(0)[0].as_py()

    return job


def with_obstore(data_set: str) -> Job:
    """Lists a checkpoint, and reads each file's header and then each of its tensors. The result is the sum of the tensors' checksums."""
    store = connect.obstore_client()

    def load(key: str) -> int:
        header_length = int.from_bytes(store.get_range(key, start=0, length=8), "little")
        header = json.loads(bytes(store.get_range(key, start=8, length=header_length)))
        base = 8 + header_length
        offsets = [tensor["data_offsets"] for tensor in header.values()]
        return sum(zlib.crc32(store.get_range(key, start=base + start, end=base + end)) for start, end in offsets)

    def job() -> int:
        with ThreadPoolExecutor(WORKERS) as workers:
            return sum(workers.map(load, [file["path"] for file in store.list(f"{DATABASE}/{data_set}/").collect()]))

    return job


def epoch(keys: list[str], read: Callable[[str], bytes]) -> int:
    """Reads each image once, in a new order."""

    def checksum(key: str) -> int:
        return zlib.crc32(read(key), int(PurePosixPath(key).stem))

    with ThreadPoolExecutor(WORKERS) as workers:
        return sum(workers.map(checksum, random.sample(keys, len(keys))))


def with_boto3(data_set: str) -> Job:
    client = connect.boto3_client()

    def job() -> int:
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{DATABASE}/{data_set}/")
        keys = [file["Key"] for page in pages for file in page["Contents"]]
        return epoch(keys, lambda key: client.get_object(Bucket=BUCKET, Key=key)["Body"].read())

    return job


def with_s3torchconnector(data_set: str) -> Job:
    """Uses the connector's client alone, because the connector itself needs PyTorch."""
    from s3torchconnectorclient._mountpoint_s3_client import MountpointS3Client

    if PROXY:
        os.environ["http_proxy"] = PROXY
    client = MountpointS3Client(region=REGION, endpoint=ENDPOINT, force_path_style=True)

    def job() -> int:
        keys = [file.key for page in client.list_objects(BUCKET, f"{DATABASE}/{data_set}/") for file in page.object_info]
        return epoch(keys, lambda key: b"".join(client.get_object(BUCKET, key)))

    return job


READERS = {
    "duckdb": with_duckdb,
    "polars": with_polars,
    "pyarrow": with_pyarrow,
    "pyiceberg": with_pyiceberg,
    "deltalake": with_deltalake,
    "obstore": with_obstore,
    "boto3": with_boto3,
    "s3torchconnector": with_s3torchconnector,
}

run = READERS[sys.argv[1]](sys.argv[2])
began = time.monotonic()
result = run()
print(time.monotonic() - began, result)
