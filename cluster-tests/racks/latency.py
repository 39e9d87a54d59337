"""`make bench-racks`: the latency of a stock memcached client in rack 1, with and without a Hadoop job on its machine.

ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.latency BINARY

First the rack's switch is a Linux bridge, no node runs, and the client shards its keys itself. Then `site.yml` deploys the example to
the same hosts, and the client uses the virtual address. The client sends one get at a time, and pauses between two.
"""

import os
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from pathlib import Path

from pymemcache import Client, HashClient

from ..rig.expectations import expect
from . import inventory, memcached, network
from .hadoop import Hadoop
from .machines import inside, on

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


def measure(switch: str, client: Client | HashClient, hadoop: Hadoop) -> None:
    activities = {"no job": lambda: time.sleep(IDLE_S), "job": lambda: hadoop.run_job(1)}
    with inside("client1"):
        for key in KEYS:
            client.set(key, VALUE, noreply=False)
        for number in range(1, ROUNDS + 1):
            for name, activity in activities.items():
                samples = latencies_us(client, activity)
                figures = f"median {statistics.median(samples):5.0f} µs, p99 {statistics.quantiles(samples, n=100)[98]:6.0f} µs"
                print(f"{switch:<12}  round {number}  {name:<6}  {figures}, {len(samples)} gets, load {os.getloadavg()[0]:.1f}", flush=True)


def main() -> None:
    network.build(racks=3)
    memcached.start_servers()
    on("tor1", "ip link add rack up type bridge; for port in eth1 eth2 eth3 eth4; do ip link set $port master rack up; done")
    hadoop = Hadoop()
    direct = HashClient([(address, memcached.PORT) for address in network.CACHES.values()], no_delay=True)
    measure("Linux bridge", direct, hadoop)
    direct.close()
    on("tor1", "ip link delete rack")
    inventory.copy_example(Path(sys.argv[1]))
    inventory.play()
    measure("node", memcached.connect(network.VIP), hadoop)


if __name__ == "__main__":
    main()
