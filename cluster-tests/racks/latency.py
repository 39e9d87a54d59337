"""`make bench-racks`: the latency of a stock memcached client in rack 1, with and without a Hadoop job on its machine.

ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.latency BINARY

First the rack's switch is a Linux bridge, and no node runs. The client shards its keys itself, and then uses twemproxy on the switch's
host. Then `site.yml` deploys the example to the same hosts, and the client uses the virtual address. The client sends one get at a
time, and pauses between two.
"""

import argparse
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import cycle
from pathlib import Path

from pymemcache import Client, HashClient, MemcacheError

from ..rig.expectations import expect, wait
from ..rig.results import ResultFile, add_save_option, show
from . import inventory, memcached, network
from .hadoop import Hadoop
from .machines import SCRATCH, inside, on

PROGRAM = "ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.latency"
HEAD = """| path | median, µs | of twemproxy | p99, µs | beside a job: median, µs | beside a job: p99, µs |
| --- | ---: | ---: | ---: | ---: | ---: |"""
ROUNDS = 3
IDLE_S = 4
PAUSE_S = 0.001
# None of these keys becomes hot, so each get reaches a server.
COLD_KEYS = [f"key{number}" for number in range(2000)]
HOT_KEYS = ["hot"]
VALUE = b"v" * 100
TWEMPROXY = "twemproxy"
TWEMPROXY_ADDRESS = "10.0.1.254"
NODE_FILE = "/etc/smartswitch/node.toml"
ADMIN_PORT = 9311
START_TIMEOUT_S = 120


@dataclass
class Latency:
    """The gets of one round."""

    median_us: float
    p99_us: float


@dataclass
class Rounds:
    """The rounds of one row."""

    idle: list[Latency]
    beside_job: list[Latency]


def latency(client: Client | HashClient, keys: list[str], activity: Callable[[], None]) -> Latency:
    """Times each get while `activity` runs."""
    samples = []
    endless_keys = cycle(keys)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(activity)
        while not running.done():
            began = time.perf_counter()
            value = client.get(next(endless_keys))
            samples.append((time.perf_counter() - began) * 1e6)
            expect(value == VALUE, f"a wrong value: {value}")
            time.sleep(PAUSE_S)
        running.result()
    return Latency(statistics.median(samples), statistics.quantiles(samples, n=100)[98])


class Bench:
    """Measures the rows of the table."""

    def __init__(self, rounds: int) -> None:
        self.rounds = rounds
        self.hadoop = Hadoop()
        self.rows: dict[str, Rounds] = {}

    def measure(self, name: str, client: Client | HashClient, keys: list[str] = COLD_KEYS) -> None:
        """Adds a row, and closes the client."""
        print(f"measuring: {name}", flush=True)
        row = self.rows[name] = Rounds([], [])
        with inside("client1"), closing(client):
            wait(
                "the keys to be stored",
                lambda: all(client.set(key, VALUE, noreply=False) for key in keys),
                timeout_s=START_TIMEOUT_S,
                interval_s=0.1,
                tolerated=(OSError, MemcacheError),
            )
            if keys == HOT_KEYS:
                wait("a hit", lambda: has_hit(client), timeout_s=START_TIMEOUT_S, interval_s=0)
            for _ in range(self.rounds):
                row.idle.append(latency(client, keys, lambda: time.sleep(IDLE_S)))
                row.beside_job.append(latency(client, keys, lambda: self.hadoop.run_job(1)))
                print(f"  median {row.idle[-1].median_us:.0f} µs, beside a job {row.beside_job[-1].median_us:.0f} µs", flush=True)

    def table(self) -> str:
        twemproxy_us = statistics.median(one.median_us for one in self.rows[TWEMPROXY].idle)
        lines = [HEAD]
        for name, row in self.rows.items():
            medians_us = [one.median_us for one in row.idle]
            cells = [
                name,
                show(medians_us, 0),
                f"{statistics.median(medians_us) / twemproxy_us:.2f}",
                show([one.p99_us for one in row.idle], 0),
                show([one.median_us for one in row.beside_job], 0),
                show([one.p99_us for one in row.beside_job], 0),
            ]
            lines.append(f"| {' | '.join(cells)} |")
        return "\n".join(lines)


def has_hit(client: Client | HashClient) -> bool:
    """Reads the hot key, and returns whether the node has answered any get from its cache."""
    latency(client, HOT_KEYS, lambda: time.sleep(1))
    # The client's machine has no route for ssh.
    with inside("tor1"), closing(HTTPConnection("127.0.0.1", ADMIN_PORT, timeout=memcached.TIMEOUT_S)) as admin:
        admin.request("GET", "/metrics")
        metrics = admin.getresponse().read().decode().splitlines()
    return any(line.startswith("smartswitch_proxy_hits_total") and float(line.split()[-1]) > 0 for line in metrics)


@contextmanager
def twemproxy() -> Iterator[None]:
    """Runs twemproxy in the network namespace of tor1, with the hash of the example's pool."""
    file = SCRATCH / "twemproxy.yml"
    servers = "".join(f"   - {address}:{memcached.PORT}:1\n" for address in network.CACHES.values())
    file.write_text(f"web:\n  listen: {TWEMPROXY_ADDRESS}:{memcached.PORT}\n  hash: one_at_a_time\n  servers:\n{servers}")
    with inside("tor1"):
        process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", "nutcracker", "-a", "127.0.0.1", "-o", "/dev/null", "-c", file])
    try:
        yield
    finally:
        process.kill()
        process.wait()


def measure_without_nodes(bench: Bench) -> None:
    on("tor1", "ip link add rack up type bridge; for port in eth1 eth2 eth3 eth4; do ip link set $port master rack up; done")
    on("tor1", f"ip address add {TWEMPROXY_ADDRESS}/24 dev rack")
    bench.measure("direct", HashClient([(address, memcached.PORT) for address in network.CACHES.values()], no_delay=True))
    with twemproxy():
        bench.measure(TWEMPROXY, memcached.connect(TWEMPROXY_ADDRESS))
    on("tor1", "ip link delete rack")
    # The node will have twemproxy's address, but another MAC address.
    for machine in "client1", *network.CACHES:
        on(machine, "ip neighbour flush all")


def measure_nodes(bench: Bench, binary: Path) -> None:
    inventory.copy_example(binary)
    inventory.play()
    bench.measure("beside a bridge, cache (`make lab`)", memcached.connect(network.VIP))
    bench.measure("beside a bridge, cache, a hot key", memcached.connect(network.VIP), HOT_KEYS)

    # A run of the playbook would take longer than the row.
    for host in "tor1", "tor2", "tor3":
        on(host, f"sed -i '/^coherence =/d' {NODE_FILE}; systemctl restart smartswitch")
    bench.measure("beside a bridge, default", memcached.connect(network.VIP))
    on("tor1", f"""printf '[proxy]\\nidle = "poll"\\n' >>{NODE_FILE}; systemctl restart smartswitch""")
    bench.measure("beside a bridge, polling", memcached.connect(network.VIP))

    on("tor1", "systemctl stop smartswitch; smartswitch-bridge remove")
    inventory.edit("group_vars/smartswitch.yml", "coherence: fabric", "")
    inventory.play("-e", "rack_form=switch", "--limit", "tor1")
    bench.measure("as the switch, default", memcached.connect(network.VIP))


def main() -> None:
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="the number of rounds of each row")
    add_save_option(parser)
    options = parser.parse_args()
    file = ResultFile("racks", PROGRAM, options.binary, options.rounds)
    network.build(racks=3)
    memcached.start_servers()
    bench = Bench(options.rounds)
    measure_without_nodes(bench)
    measure_nodes(bench, options.binary)
    print(bench.table())
    file.write(bench.table(), save=options.save)


if __name__ == "__main__":
    main()
