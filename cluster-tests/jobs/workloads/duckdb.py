"""DuckDB sums two columns of a Parquet file in a public bucket. Like S3, the bucket has neither HTTP/2 nor `Cache-Control`."""

import shlex

from ...rig.expectations import expect
from ..job import PYTHON_PACKAGES, Client, Host, Job, Site

BUCKET = Host("bucket.example", has_http2=False, immutable_paths="^/", is_sliced=True)
COLUMNS, GROUPS, GROUP_ROWS = 8, 8, 122_880
QUERY = "SELECT sum(c1), sum(c5) FROM '{}'"


def sql(*statements: str) -> str:
    """Returns a shell command that prints the result of the last statement."""
    script = "; ".join(["SET enable_progress_bar = false", "SET autoinstall_known_extensions = false", *statements])
    return f"PYTHONPATH='{PYTHON_PACKAGES}' python3 -c " + shlex.quote(f"import duckdb; print(duckdb.execute({script!r}).fetchall())")


class DuckDb(Job):
    name, workload = "duckdb", f"2 of {COLUMNS} columns in {GROUPS} row groups"
    hosts = (BUCKET,)
    is_large = True

    def publish(self, site: Site) -> None:
        columns = ", ".join(f"hash(range * {COLUMNS} + {number}) AS c{number}" for number in range(COLUMNS))
        create = f"COPY (SELECT {columns} FROM range({GROUPS * GROUP_ROWS})) TO 'table.parquet' (ROW_GROUP_SIZE {GROUP_ROWS})"
        self.sums = site.run(sql(create, QUERY.format("table.parquet")))
        site.add(BUCKET, "/table.parquet", (site.home / "table.parquet").read_bytes())

    def run(self, client: Client) -> None:
        (extension,) = PYTHON_PACKAGES.rglob("httpfs.duckdb_extension")
        trust = f"SET ca_cert_file = '{client.environment['SSL_CERT_FILE']}'"
        sums = client.timed(sql(f"LOAD '{extension}'", trust, QUERY.format(f"{client.url}/table.parquet")))
        expect(sums == self.sums, f"the sums are {sums}, not {self.sums}")
