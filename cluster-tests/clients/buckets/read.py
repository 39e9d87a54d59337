"""Runs one job on the data of generate.py: read.py duckdb|polars|pyarrow|boto3|s3torchconnector [PROXY].

Prints the job's seconds and its result. The time leaves out the imports and the creation of the client.
The environment has the endpoint, the region and the credentials.
"""

import os
import random
import sys
import time
import zlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
REGION = os.environ["AWS_REGION"]
BUCKET = "lake"
TABLE = f"{BUCKET}/sets/table"
COLUMNS = ["c3", "c9"]
IMAGES = 600
# The number of threads that read the images.
WORKERS = 8

Job = Callable[[], int]


def with_duckdb(proxy: str | None) -> Job:
    import duckdb
    import duckdb_extension_httpfs

    (extension,) = Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension")
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    # The extension takes the region and the credentials from the environment.
    database.load_extension(str(extension))
    database.execute("SET enable_progress_bar = false")
    database.execute(f"SET s3_endpoint = '{ENDPOINT.removeprefix('http://')}'; SET s3_use_ssl = false; SET s3_url_style = 'path'")
    if proxy:
        database.execute(f"SET http_proxy = '{proxy}'")
    sums = " + ".join(f"sum({column})" for column in COLUMNS)
    return lambda: database.sql(f"SELECT {sums} FROM 's3://{TABLE}/*.parquet'").fetchall()[0][0]


def with_polars(proxy: str | None) -> Job:
    import polars as pl

    options = {"aws_endpoint_url": ENDPOINT, "allow_http": "true"}
    if proxy:
        options["proxy_url"] = proxy

    def job() -> int:
        table = pl.scan_parquet(f"s3://{TABLE}/", storage_options=options, credential_provider=None)
        return sum(table.select(pl.col(COLUMNS).cast(pl.Int64).sum()).collect().row(0))

    return job


def with_pyarrow(proxy: str | None) -> Job:
    import pyarrow.compute as pc
    import pyarrow.dataset
    import pyarrow.fs

    store = pyarrow.fs.S3FileSystem(endpoint_override=ENDPOINT, region=REGION, proxy_options=proxy)

    def job() -> int:
        table = pyarrow.dataset.dataset(TABLE, filesystem=store).to_table(columns=COLUMNS)
        return sum(pc.sum(column).as_py() for column in table.columns)

    return job


def epoch(read: Callable[[str], bytes]) -> int:
    """Reads each image once, in a new order."""

    def checksum(number: int) -> int:
        return zlib.crc32(read(f"sets/images/{number}.jpg"), number)

    with ThreadPoolExecutor(WORKERS) as workers:
        return sum(workers.map(checksum, random.sample(range(IMAGES), IMAGES)))


def with_boto3(proxy: str | None) -> Job:
    import boto3
    import botocore.config

    client = boto3.client("s3", config=botocore.config.Config(proxies={"http": proxy} if proxy else None))
    return lambda: epoch(lambda key: client.get_object(Bucket=BUCKET, Key=key)["Body"].read())


def with_s3torchconnector(proxy: str | None) -> Job:
    """Uses the connector's client alone, because the connector itself needs PyTorch."""
    from s3torchconnectorclient._mountpoint_s3_client import MountpointS3Client

    if proxy:
        os.environ["http_proxy"] = proxy
    client = MountpointS3Client(region=REGION, endpoint=ENDPOINT, force_path_style=True)
    return lambda: epoch(lambda key: b"".join(client.get_object(BUCKET, key)))


READERS = {
    "duckdb": with_duckdb,
    "polars": with_polars,
    "pyarrow": with_pyarrow,
    "boto3": with_boto3,
    "s3torchconnector": with_s3torchconnector,
}

run = READERS[sys.argv[1]](sys.argv[2] if len(sys.argv) > 2 else None)
began = time.monotonic()
result = run()
print(time.monotonic() - began, result)
