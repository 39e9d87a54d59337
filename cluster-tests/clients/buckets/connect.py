"""Clients of the bucket `lake`, for the programs in this folder. Each keeps its connections open between requests.

The environment has the endpoint, the region and the credentials. `JOB_PROXY` may have the URL of a node, and `JOB_CATALOG` has the file
of Iceberg's catalog. Each function imports its own library, so that a job loads no other.
"""

import os
from pathlib import Path
from typing import Any

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
REGION = os.environ["AWS_REGION"]
PROXY = os.environ.get("JOB_PROXY")
BUCKET = "lake"
# The folder of all data sets.
DATABASE = "sets/shop"


def url(data_set: str) -> str:
    return f"s3://{BUCKET}/{DATABASE}/{data_set}"


def object_store_options() -> dict[str, str]:
    """Returns the `storage_options` of Polars and deltalake."""
    return {"aws_endpoint_url": ENDPOINT, **_http_options()}


def boto3_client() -> Any:
    import boto3
    import botocore.config

    return boto3.client("s3", config=botocore.config.Config(proxies={"http": PROXY} if PROXY else None))


def duckdb_connection() -> Any:
    import duckdb
    import duckdb_extension_httpfs

    (extension,) = Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension")
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    # The extension takes the region and the credentials from the environment.
    database.load_extension(str(extension))
    scheme, host = ENDPOINT.split("://")
    database.execute("SET enable_progress_bar = false")
    # The guide to private buckets recommends these two settings.
    database.execute("SET httpfs_connection_caching = true; SET parquet_prefetch_column_gap = 0")
    database.execute(f"SET s3_endpoint = '{host}'; SET s3_use_ssl = {scheme == 'https'}; SET s3_url_style = 'path'")
    if PROXY:
        database.execute(f"SET http_proxy = '{PROXY}'")
    return database


def iceberg_catalog() -> Any:
    from pyiceberg.catalog.sql import SqlCatalog

    properties = {"uri": f"sqlite:///{os.environ['JOB_CATALOG']}", "s3.endpoint": ENDPOINT, "s3.region": REGION}
    if PROXY:
        properties["s3.proxy-uri"] = PROXY
    return SqlCatalog("lake", **properties)


def obstore_client() -> Any:
    from obstore.store import S3Store

    return S3Store(BUCKET, client_options=_http_options())


def _http_options() -> dict[str, str]:
    options = {"allow_http": "true"} if ENDPOINT.startswith("http:") else {}
    if PROXY:
        options["proxy_url"] = PROXY
    return options
