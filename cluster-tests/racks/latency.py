"""`make bench-racks`: the latency of a stock memcached client in rack 1, with and without a Hadoop job on its machine.

ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.latency BINARY

First the rack's switch is a Linux bridge, no node runs, and the client shards its keys itself. Then `site.yml` deploys the example to
the same hosts with the nodes as the switches, and the client uses the virtual address. The client sends one get at a time, and pauses
between two.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from pathlib import Path

from pymemcache import Client, HashClient

from ..rig.expectations import expect
from ..rig.results import ResultFile, add_save_option
from . import inventory, memcached, network
from .hadoop import Hadoop
from .machines import inside, on

PROGRAM = "ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.latency"
HEAD = """| switch | round | beside | median, µs | p99, µs | gets | load |
| --- | ---: | --- | ---: | ---: | ---: | ---: |"""
ROUNDS = 3
IDLE_S = 10
PAUSE_S = 0.001
# No key becomes hot, so each get reaches a server.
KEYS = [f"key{number}" for number in range(2000)]
VALUE = b"v" * 100


def latencies_us(client: Client | HashClient, activity: Callable[[], None]) -> list[float]:
    """Returns the time of each get while `activity` runs."""
    samples = []
    keys = cycle(KEYS)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(activity)
        while not running.done():
            began = time.perf_counter()
            value = client.get(next(keys))
            samples.append((time.perf_counter() - began) * 1e6)
            expect(value == VALUE, f"a wrong value: {value}")
            time.sleep(PAUSE_S)
        running.result()
    return samples


def measure(switch: str, client: Client | HashClient, hadoop: Hadoop) -> list[str]:
    """Prints and returns the table's rows for one switch."""
    rows = []
    activities = {"no job": lambda: time.sleep(IDLE_S), "job": lambda: hadoop.run_job(1)}
    with inside("client1"):
        for key in KEYS:
            client.set(key, VALUE, noreply=False)
        for number in range(1, ROUNDS + 1):
            for name, activity in activities.items():
                samples = latencies_us(client, activity)
                median = statistics.median(samples)
                p99 = statistics.quantiles(samples, n=100)[98]
                rows.append(f"| {switch} | {number} | {name} | {median:.0f} | {p99:.0f} | {len(samples)} | {os.getloadavg()[0]:.1f} |")
                print(rows[-1], flush=True)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    add_save_option(parser)
    options = parser.parse_args()
    file = ResultFile("racks", PROGRAM, options.binary)
    network.build(racks=3)
    memcached.start_servers()
    on("tor1", "ip link add rack up type bridge; for port in eth1 eth2 eth3 eth4; do ip link set $port master rack up; done")
    hadoop = Hadoop()
    direct = HashClient([(address, memcached.PORT) for address in network.CACHES.values()], no_delay=True)
    print(HEAD)
    rows = measure("Linux bridge", direct, hadoop)
    direct.close()
    on("tor1", "ip link delete rack")
    inventory.copy_example(options.binary)
    inventory.play("-e", "rack_form=switch")
    rows += measure("node", memcached.connect(network.VIP), hadoop)
    file.write("\n".join([HEAD, *rows]), save=options.save)


if __name__ == "__main__":
    main()
