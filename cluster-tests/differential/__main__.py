"""A differential test: clients read and upload through four nodes. Their origin has faults, and they must get what direct access would get.

It needs root, the packages of `ops/setup soak` in PYTHONPATH, and 4 GiB of memory for the nodes' disks. oracle.py has the rules,
workload.py the clients, and server.py the origin. The files store*.py have the same for private stores with `permission_folders`.
"""

import argparse
import asyncio
import os
import random
import shutil
import subprocess
import sys
import traceback
from functools import partial
from http.client import HTTPException
from pathlib import Path

from ..rig.isolation import isolate
from .files import Catalog
from .fleet import CacheNode, start_fleet
from .history import History
from .node_faults import disturb_forever
from .results import Results
from .server import Server, listen
from .settings import ORIGINS, STORES, Fault, Settings
from .store import Store
from .store_oracle import judge_hits
from .store_server import serve_store
from .store_workload import run_jobs
from .totals import judge_run
from .workload import Workload

# A run counts as hung if it is slower than this, apart from OVERTIME_S.
MIN_REQUESTS_PER_S = 15
# Maximum time for the last downloads, and also for the start and the end of the fleet.
OVERTIME_S = 180


def parse_options() -> argparse.Namespace:
    faults = [fault.value for fault in Fault]
    origins = [origin.name for origin in ORIGINS]
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.differential", description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--requests", type=int, default=50_000, help="the minimum number of requests (default: 50000)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="repeats the files and scenarios, but not their timing")
    parser.add_argument("--faults", nargs="*", choices=faults, default=faults, help="injects only these, or none (default: all)")
    parser.add_argument(
        "--origins", nargs="+", choices=origins, default=origins, help="reads only from these and the stores (default: all)"
    )
    parser.add_argument("--logs", type=Path, help="a folder that gets a copy of all logs, also if the test passes")
    parser.add_argument("--log-filter", default="info", help="the nodes' `log` key (default: info)")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the test needs root for its namespaces and disks")
    if options.folder and os.getpid() != 1:
        parser.error("--folder is only for the process inside the namespaces; use --logs")
    return options


async def watch_processes(nodes: list[CacheNode]) -> None:
    while True:
        for node in nodes:
            node.check_processes()
        await asyncio.sleep(0.2)


async def run_load(settings: Settings, nodes: list[CacheNode], history: History, results: Results, timeout_s: float) -> None:
    catalog = Catalog(settings)
    server = Server(settings, catalog, history)
    store = Store()
    async with asyncio.timeout(timeout_s), asyncio.TaskGroup() as tasks:
        background = [tasks.create_task(listen(origin.port, partial(server.serve_connection, origin))) for origin in settings.origins]
        background.extend(tasks.create_task(listen(origin.port, partial(serve_store, store))) for origin in STORES)
        background.append(tasks.create_task(disturb_forever(nodes, settings, history)))
        background.append(tasks.create_task(watch_processes(nodes)))
        jobs = tasks.create_task(run_jobs(settings, nodes, store, results))
        await Workload(settings, nodes, catalog, history, results).run()
        await jobs
        for task in background:
            task.cancel()


def copy_logs(folder: Path, destination: Path) -> None:
    destination.mkdir(parents=True, exist_ok=True)
    for file in folder.iterdir():
        if file.is_file():
            shutil.copy(file, destination)


def main() -> int:
    options = parse_options()
    timeout_s = options.requests / MIN_REQUESTS_PER_S + OVERTIME_S
    if not options.folder:
        return isolate("differential", timeout_s + OVERTIME_S)

    origins = [origin for origin in ORIGINS if origin.name in options.origins]
    settings = Settings(options.seed, options.requests, frozenset(map(Fault, options.faults)), origins)
    print(f"seed {settings.seed}; faults: {' '.join(options.faults)}; origins: {' '.join(options.origins)}")
    history = History()
    results = Results(history, options.folder)
    nodes = []
    try:
        nodes = start_fleet(options.binary, options.folder, origins, options.log_filter)
        asyncio.run(run_load(settings, nodes, history, results, timeout_s))
    except OSError, HTTPException, subprocess.SubprocessError, ExceptionGroup, KeyboardInterrupt:
        results.fail("the run has ended early", traceback.format_exc())
    # Wrong bytes may reach the origin long after an upload's response.
    for upload in history.uploads.values():
        results.record_upload(upload)
    for node in nodes:
        for line in node.panics():
            results.fail("panic", f"{node}: {line}")
    for failure in judge_run(results.totals, history, settings.faults):
        results.fail(failure, str(results.totals))
    for failure in judge_hits(results.folder_hits):
        results.fail(failure, str(results.folder_hits))
    results.write_history()
    results.print_summary()
    if options.logs:
        copy_logs(options.folder, options.logs)
    return 1 if results.failures else 0


sys.exit(main())
