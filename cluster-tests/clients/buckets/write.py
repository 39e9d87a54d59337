"""Creates or changes the data sets `checkpoint`, `orders`, `iceberg` and `delta` in the bucket: write.py SEED COMMITS.

It overwrites the files of the first two, and appends COMMITS times to the other two. connect.py describes the environment.
Prints a reader's result for the written data of each set, as JSON.
"""

import json
import random
import sys
import zlib

import connect
import deltalake
import pyarrow as pa
import pyarrow.compute as pc

# The first read of each connection is revalidated. So only more files than a reader has connections can show an old version.
CHECKPOINT_FILES = 32
TENSORS_PER_FILE = 4
TENSOR_BYTES = 256 << 10
PARTITIONS = 100
ROWS_PER_PARTITION = 400
ROWS_PER_COMMIT = 20_000
COLUMNS = 16
# The columns that the readers add up.
SUMMED_COLUMNS = ["c3", "c9"]


def new_rows(count: int, source: random.Random) -> pa.Table:
    columns = [pa.Array.from_buffers(pa.int32(), count, [None, pa.py_buffer(source.randbytes(4 * count))]) for _ in range(COLUMNS)]
    return pa.table(columns, names=[f"c{number}" for number in range(COLUMNS)])


def column_sum(*tables: pa.Table) -> int:
    return sum(pc.sum(table[name]).as_py() for table in tables for name in SUMMED_COLUMNS)


def write_checkpoint(source: random.Random) -> int:
    """Writes files in the format of safetensors. All versions have the same names and lengths, so only the bytes tell them apart."""
    store = connect.obstore_client()
    layers = {
        f"layer{number}": {"dtype": "U8", "shape": [TENSOR_BYTES], "data_offsets": [number * TENSOR_BYTES, (number + 1) * TENSOR_BYTES]}
        for number in range(TENSORS_PER_FILE)
    }
    header = json.dumps(layers).encode()
    total = 0
    for number in range(CHECKPOINT_FILES):
        tensors = [source.randbytes(TENSOR_BYTES) for _ in layers]
        total += sum(map(zlib.crc32, tensors))
        key = f"{connect.DATABASE}/checkpoint/model-{number}.safetensors"
        store.put(key, b"".join([len(header).to_bytes(8, "little"), header, *tensors]))
    return total


def write_partitions(source: random.Random) -> int:
    """DuckDB gives each partition's file the same name each time."""
    rows = new_rows(PARTITIONS * ROWS_PER_PARTITION, source)
    database = connect.duckdb_connection()
    database.register("new_rows", rows.append_column("day", pa.array(list(range(PARTITIONS)) * ROWS_PER_PARTITION)))
    database.execute(f"COPY new_rows TO '{connect.url('orders')}' (FORMAT parquet, PARTITION_BY (day), OVERWRITE_OR_IGNORE)")
    return column_sum(rows)


def commit_to_iceberg(commits: list[pa.Table]) -> int:
    catalog = connect.iceberg_catalog()
    catalog.create_namespace_if_not_exists("shop")
    table = catalog.create_table_if_not_exists("shop.iceberg", commits[0].schema, location=connect.url("iceberg"))
    for rows in commits:
        table.append(rows)
    return column_sum(*commits)


def commit_to_delta(commits: list[pa.Table]) -> int:
    """Ends with a checkpoint of the log, which overwrites the pointer `_last_checkpoint`."""
    options = connect.object_store_options()
    for rows in commits:
        deltalake.write_deltalake(connect.url("delta"), rows, mode="append", storage_options=options)
    deltalake.DeltaTable(connect.url("delta"), storage_options=options).create_checkpoint()
    return column_sum(*commits)


def main(seed: int, commit_count: int) -> None:
    source = random.Random(seed)
    commits = [new_rows(ROWS_PER_COMMIT, source) for _ in range(commit_count)]
    results = {
        "checkpoint": write_checkpoint(source),
        "orders": write_partitions(source),
        "iceberg": commit_to_iceberg(commits),
        "delta": commit_to_delta(commits),
    }
    print(json.dumps(results))


main(int(sys.argv[1]), int(sys.argv[2]))
