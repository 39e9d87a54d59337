"""Follows docs/buckets.md as it is written, over TLS, with MinIO as the store. It needs root.

One node goes through the steps. Then real writers change data sets past a reader's node, in a fleet of two.
"""

import argparse
import contextlib
import os
import re
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from ..rig.buckets.fleet import SETTINGS
from ..rig.buckets.readers import CLASS_PATH, DATA_SETS
from ..rig.buckets.store import DATABASE, HOST, Client, Store
from ..rig.expectations import expect
from ..rig.isolation import isolate
from ..rig.sandbox import CACHE, FOR_NODES, Sandbox, Shell
from ..rig.web.nodes import ADMIN_PORT, Node, connected
from .guide import blocks

TEST_TIMEOUT_S = 900
PAGE = "buckets.md"
SHELL = blocks(PAGE, "sh")
TEXT = blocks(PAGE, "text")
(MAKE_CERTIFICATE,) = SHELL["1. Make a certificate"]
(CONFIGURATION,) = blocks(PAGE, "toml")["2. Start a node"]
(START,) = SHELL["2. Start a node"]
INSTALL_CA, EXPORT_VARIABLES = SHELL["3. Lead the jobs to the node"]
HOSTS_LINE, SECOND_NAME_KEYS = TEXT["3. Lead the jobs to the node"]
(EXAMPLE,) = blocks(PAGE, "python")["4. See that it works"]
(CHECK,) = SHELL["4. See that it works"]
(FOLDER_KEYS,) = TEXT["5. Save the requests too"]
(PREFETCH,) = SHELL["Speed up the first run too"]
(COPY_THROUGH_PROXY,) = SHELL["The second way: a proxy"]
NODE_ADDRESS, *STORE_NAMES = HOSTS_LINE.split()
SECOND_NAME = "s3-direct.example.com"
# The readers of the data sets that writers change.
CHANGING_DATA_SETS = {"obstore": "checkpoint", "pyarrow": "orders", "pyiceberg": "iceberg", "deltalake": "delta"}
# Readers open more connections on more cores, and each connection costs a revalidation.
CORES = 2


class Site:
    """The store, the node's folder with its certificate, and the jobs' machine, which trusts the CA of that certificate."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.sandbox = store.sandbox
        self.node = Shell(self.sandbox.new_home(), self.sandbox.ca)
        self.node.environment["XDG_DATA_HOME"] = str(self.node.home / "data")
        self.node.run(MAKE_CERTIFICATE, f"ip address add {NODE_ADDRESS}/32 dev lo")
        self._isolate_trust_stores()
        self.node.run(INSTALL_CA)
        self.alice = self.new_client("alice")
        self._install_readers()

    def new_client(self, user: str) -> Client:
        client = Client(self.sandbox, self.store.temporary_credentials(user), f"https://{HOST}")
        del client.environment["SSL_CERT_FILE"]
        client.environment |= dict(variable.split("=") for variable in EXPORT_VARIABLES.removeprefix("export").split())
        return client

    def lead_jobs_to(self, address: str) -> None:
        self.sandbox.relocate_for_clients({**dict.fromkeys(STORE_NAMES, address), SECOND_NAME: FOR_NODES})

    @contextlib.contextmanager
    def one_node(self, configuration: str, has_jobs_dns: bool = False) -> Iterator[None]:
        """Runs the guide's node. It has no disk, so its cache is empty."""
        self.lead_jobs_to(NODE_ADDRESS)
        self.node.write("node.toml", configuration)
        command = ["sh", "-c", f"exec {START}"]
        with self.node.serve(command if has_jobs_dns else self.sandbox.as_node(command), ready="ready:"):
            yield

    def outcomes(self, node: Node | None = None) -> Counter[str]:
        """Returns the counts of step 4, for the guide's node or for one of a fleet."""
        command = CHECK.replace("127.0.0.1:9311", f"{node.address}:{ADMIN_PORT}") if node else CHECK
        counts: Counter[str] = Counter()
        for outcome, count in re.findall(r'origin="s3",outcome="(\w+)".* (\d+)', self.node.run(command)):
            counts[outcome] += int(count)
        return counts

    def run_example(self) -> int:
        """Runs the job of step 4, checks its result, and returns the bytes of files that the store has sent for it."""
        self.store.new_requests()
        result = int(self.alice.run("python3 example.py").splitlines()[-1])
        expect(result == self.store.results["orders"], f"the example prints {result}, not {self.store.results['orders']}")
        return sum(request.body_bytes for request in self.store.new_requests() if request.target.endswith(".parquet"))

    def _isolate_trust_stores(self) -> None:
        """Mounts copies over the machine's lists of CAs. The store's CA stands for the public ones."""
        self.node.run(
            "cp -a /etc/ssl/certs certs; mount --bind certs /etc/ssl/certs",
            'java_cas=$(realpath "$(dirname "$(realpath "$(command -v keytool)")")/../lib/security/cacerts")',
            'cp "$java_cas" java-cas; mount --bind java-cas "$java_cas"',
            "touch no-public-cas; mount --bind no-public-cas /etc/ca-certificates.conf",
            # The hooks in this folder would write to other places.
            "mount -t tmpfs none /etc/ca-certificates/update.d",
            "mount -t tmpfs none /usr/local/share/ca-certificates",
            f"cp '{self.sandbox.ca}' /usr/local/share/ca-certificates/store.crt",
        )

    def _install_readers(self) -> None:
        (extension,) = (CACHE / "buckets/python").rglob("httpfs.duckdb_extension")
        self.alice.run(f"""python3 -c 'import duckdb; duckdb.install_extension("{extension}")'""")
        self.alice.write("example.py", EXAMPLE)
        self.alice.write("conf/core-site.xml", "<configuration/>")
        self.alice.write("conf/log4j.properties", "log4j.rootLogger=OFF")


def the_steps_save_bytes_and_then_requests(site: Site) -> None:
    with site.one_node(CONFIGURATION):
        expect(site.run_example() > 0, "the first run has fetched nothing")
        expect(site.run_example() == 0, "the second run has fetched files")
        outcomes = site.outcomes()
        expect(outcomes["revalidated"] and not outcomes["hit"], f"before step 5, the outcomes are {outcomes}")

        site.node.write("node.toml", CONFIGURATION + FOLDER_KEYS)
        site.node.run("smartswitch reload")
        # The first of these runs confirms the files that were cached without the key.
        expect(site.run_example() == site.run_example() == 0, "a run after step 5 has fetched files")
        expect(site.outcomes()["hit"], "step 5 gives no hits")


def other_readers_accept_the_certificate(site: Site) -> None:
    with site.one_node(CONFIGURATION + FOLDER_KEYS):
        for reader, data_set in [("polars", "orders"), ("s3torchconnector", DATA_SETS["s3torchconnector"])]:
            _, result = site.alice.read_data_set(reader, data_set)
            expect(result == site.store.results[data_set], f"{reader} has a wrong result")

        # Without these flags, the JVM's warnings about Hadoop would be a part of the output.
        java = f"java --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow -cp 'conf:{CLASS_PATH}'"
        hadoop = f"{java} org.apache.hadoop.fs.FsShell -D fs.s3a.endpoint={HOST} -D fs.s3a.endpoint.region=us-east-1"
        key = f"{DATABASE}/images/0.jpg"
        site.alice.run(f"{hadoop} -cat s3a://lake/{key} | cmp - '{site.store.home}/{key}'")


def a_token_for_one_table_does_not_read_its_neighbour(site: Site) -> None:
    """The neighbour's file has a random name, so only the missing permission keeps it from being a hit."""
    neighbour = site.store.mc(f"find store/lake/{DATABASE}/iceberg/data --name '*.parquet'").split()[0].removeprefix("store/lake/")
    own = f"{DATABASE}/bob/own"
    with site.one_node(CONFIGURATION + FOLDER_KEYS):
        expect(site.alice.statuses(neighbour, neighbour) == [200, 200], "alice is refused")
        expect(site.outcomes()["hit"] == 1, "the neighbour's file is no hit for alice")
        statuses = site.new_client("bob").statuses(own, own, neighbour)
        expect(statuses == [200, 200, 403], f"for his own table and then its neighbour, bob gets {statuses}")


def a_node_with_the_jobs_dns_prefetches_and_serves(site: Site) -> None:
    configuration = CONFIGURATION.replace(f'url = "https://{HOST}/"\n', SECOND_NAME_KEYS)
    with site.one_node(configuration + FOLDER_KEYS, has_jobs_dns=True):
        site.alice.run(PREFETCH)
        expect(site.run_example() == 0, "the prefetch has not served the example")
        site.run_example()
        expect(site.outcomes()["hit"], "a node with the jobs' DNS gives no hits")


def the_proxy_serves_the_aws_cli(site: Site) -> None:
    with site.one_node(CONFIGURATION):
        site.alice.run(COPY_THROUGH_PROXY)
        site.store.mc(f"cp --recursive store/lake/{DATABASE}/orders downloads/")
        site.alice.run(f"diff -r orders '{site.store.home}/downloads/orders'")


def reads_after_writes_equal_direct_ones(site: Site, binary: Path) -> None:
    """All jobs have the same session token, so each finds the lists that earlier jobs have left at the node."""
    node = Node(site.sandbox, binary, 1)
    other_node = Node(site.sandbox, binary, 2)
    for name in ["s3.crt", "s3.key"]:
        for home in [node.home, other_node.home]:
            shutil.copy(site.node.home / name, home)
    origin = CONFIGURATION[CONFIGURATION.index("[[origin]]") :] + FOLDER_KEYS

    def read_all(address: str) -> dict[str, int]:
        site.lead_jobs_to(address)
        return {reader: site.alice.read_data_set(reader, data_set)[1] for reader, data_set in CHANGING_DATA_SETS.items()}

    with connected(node, other_node, lambda each: origin.replace(NODE_ADDRESS, each.address)):
        # Both nodes cache the first version, so that the peer has an old copy to offer.
        current = {reader: site.store.results[data_set] for reader, data_set in CHANGING_DATA_SETS.items()}
        for each in [other_node, node]:
            expect(read_all(each.address) == current, f"the first reads at node {each.number} are wrong")

        for seed, (route, address) in enumerate([("directly", FOR_NODES), ("through the other node", other_node.address)], start=1):
            site.lead_jobs_to(address)
            site.alice.write_data_sets(seed, commits=1)
            results = read_all(node.address)
            previous = current
            current = read_all(FOR_NODES)
            expect(all(current[reader] != previous[reader] for reader in current), f"a write {route} has changed nothing")
            wrong = [reader for reader in current if results[reader] != current[reader]]
            expect(not wrong, f"after writes {route}, these readers differ from a direct read: {wrong}")

        site.lead_jobs_to(node.address)
        for reader, data_set in CHANGING_DATA_SETS.items():
            before = site.outcomes(node)
            expect(site.alice.read_data_set(reader, data_set)[1] == current[reader], f"the warm read of {reader} is wrong")
            outcomes = site.outcomes(node) - before
            print(f"the warm read of {reader}: {dict(outcomes)}")
            expect(outcomes["hit"] > outcomes.total() / 2, f"the warm read of {reader} has too few hits")


def run(folder: Path, binary: Path) -> None:
    expect(all(key in CONFIGURATION + FOLDER_KEYS for key in SETTINGS), "the guide and the benchmark have different settings")
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:CORES])
    (folder / "smartswitch").symlink_to(binary)
    os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"

    store = Store(Sandbox(folder, [*STORE_NAMES, SECOND_NAME]))
    with store.running(FOR_NODES):
        store.add_tables()
        site = Site(store)
        the_steps_save_bytes_and_then_requests(site)
        other_readers_accept_the_certificate(site)
        a_token_for_one_table_does_not_read_its_neighbour(site)
        a_node_with_the_jobs_dns_prefetches_and_serves(site)
        the_proxy_serves_the_aws_cli(site)
        reads_after_writes_equal_direct_ones(site, binary)


parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.manual.buckets", description=__doc__)
parser.add_argument("binary", type=Path)
parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
options = parser.parse_args()
if not options.folder:
    raise SystemExit(isolate("bucket-guide", TEST_TIMEOUT_S))
run(options.folder, options.binary.resolve())
