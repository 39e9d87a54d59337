"""Writes the data sets `table` and `images`: generate.py FOLDER. Prints the result that a reader of each must get, as JSON."""

import json
import random
import sys
import zlib
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

TABLE_FILES = 8
COLUMNS = 16
ROWS = 320_000
GROUP_ROWS = 80_000
# The columns that the readers add up.
SUMMED_COLUMNS = ["c3", "c9"]
# The only pages that S3a.java reads, because it has no decoder.
PLAIN_PAGES = {"compression": "none", "use_dictionary": False, "data_page_version": "1.0"}
IMAGES = 600


def write_table(folder: Path, source: random.Random) -> int:
    """Returns the sum of `SUMMED_COLUMNS`."""
    folder.mkdir(parents=True)
    schema = pa.schema([pa.field(f"c{number}", pa.int32(), nullable=False) for number in range(COLUMNS)])
    total = 0
    for number in range(TABLE_FILES):
        values = {name: source.randbytes(4 * ROWS) for name in schema.names}
        total += sum(sum(memoryview(values[name]).cast("i")) for name in SUMMED_COLUMNS)
        columns = [pa.Array.from_buffers(pa.int32(), ROWS, [None, pa.py_buffer(data)]) for data in values.values()]
        table = pa.table(columns, schema=schema)
        pq.write_table(table, folder / f"{number}.parquet", row_group_size=GROUP_ROWS, **PLAIN_PAGES)
    return total


def write_images(folder: Path, source: random.Random) -> int:
    """Returns the sum of the files' checksums. Each checksum starts from the file's number, so that swapped files change the sum."""
    folder.mkdir(parents=True)
    total = 0
    for number in range(IMAGES):
        data = source.randbytes(source.randrange(20_000, 120_000))
        (folder / f"{number}.jpg").write_bytes(data)
        total += zlib.crc32(data, number)
    return total


root = Path(sys.argv[1])
print(json.dumps({"table": write_table(root / "table", random.Random(1)), "images": write_images(root / "images", random.Random(2))}))
