"""Makes or queries a Parquet file: parquet.py make FILE | pyarrow|polars FILE|s3://BUCKET/KEY COLUMN....

A query prints the sum of each column. The environment has the endpoint and the keys."""

import os
import random
import sys

COLUMNS = "abcdefghij"
ROWS, GROUP_ROWS = 1_500_000, 250_000


def make(file):
    import pyarrow as pa
    import pyarrow.parquet as pq

    def column(name):
        return pa.Array.from_buffers(pa.uint32(), ROWS, [None, pa.py_buffer(random.Random(name).randbytes(4 * ROWS))])

    pq.write_table(pa.table({name: column(name) for name in COLUMNS}), file, row_group_size=GROUP_ROWS, use_dictionary=False)


def sums_by_pyarrow(source, columns):
    import pyarrow.compute as pc
    import pyarrow.fs
    import pyarrow.parquet as pq

    store = None
    if source.startswith("s3://"):
        store = pyarrow.fs.S3FileSystem(
            endpoint_override=os.environ["AWS_ENDPOINT_URL"],
            region=os.environ["AWS_DEFAULT_REGION"],
            access_key=os.environ["AWS_ACCESS_KEY_ID"],
            secret_key=os.environ["AWS_SECRET_ACCESS_KEY"],
        )
    table = pq.read_table(source.removeprefix("s3://"), columns=columns, filesystem=store)
    return [pc.sum(column).as_py() for column in table.columns]


def sums_by_polars(source, columns):
    import polars as pl

    options = None
    if source.startswith("s3://"):
        names = ["AWS_ENDPOINT_URL", "AWS_DEFAULT_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
        options = {name.lower(): os.environ[name] for name in names} | {"aws_allow_http": "true"}
    table = pl.scan_parquet(source, storage_options=options, credential_provider=None)
    return table.select(pl.col(columns).cast(pl.UInt64).sum()).collect().row(0)


match sys.argv[1:]:
    case ["make", file]:
        make(file)
    case ["pyarrow", source, *columns]:
        print(*sums_by_pyarrow(source, columns))
    case ["polars", source, *columns]:
        print(*sums_by_polars(source, columns))
    case _:
        sys.exit(__doc__)
