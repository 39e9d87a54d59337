"""A soak test: three nodes under load, with one fault after the other. It needs root, and 7 GiB of memory for the nodes' disks.

It fails on a wrong byte, a hang or a crash, if service is not back 30 s after a fault, or if memory, threads or descriptors keep growing.
It also fails if `status --all` does not name a lasting fault, or still names one that has ended.
"""

import argparse
import itertools
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from http.client import HTTPException
from pathlib import Path

from ..rig.clients import HANG_S, Client, start_clients
from ..rig.expectations import wait
from ..rig.isolation import isolate
from ..rig.nodes import Node, start_nodes
from ..rig.origins import Origins
from ..rig.report import Report
from ..rig.status import wait_healthy
from .faults import FAULTS, Scene
from .operations import departure, restore, upgrade

Step = Callable[[Scene], None]
STEPS = [upgrade, departure, *FAULTS, restore]
RECOVERY_S = 30
# The duration of a fault and of the calm after it. In later rounds a fault takes up to LONGEST_FAULT_S.
FAULT_S, CALM_S = 6, 3
LONGEST_FAULT_S = 25
# The limit for filling the caches, and the time beyond --minutes after which the soak itself counts as hung.
FILL_S, OVERTIME_S = 300, 1200


def expect_no_crash(report: Report) -> None:
    if report.has_crash:
        raise ChildProcessError("a node has crashed")


def wait_for_service(clients: list[Client], since: float, calm_s: float, report: Report) -> tuple[float, str]:
    """Waits until each client has been served without a failure for `calm_s`.

    Returns the seconds from `since` until that began, and the client that was the last."""
    for client in clients:
        client.forget_service(since)

    def steady_service() -> tuple[float, str]:
        served = [client.served_since for client in clients]
        if None not in served and time.monotonic() >= max(served) + calm_s:
            return max(served) - since, str(clients[served.index(max(served))])
        expect_no_crash(report)
        waiting = [f"{client}: {client.failure}" for client in clients if client.served_since is None]
        raise ConnectionError("; ".join(waiting[:3]))

    return wait("steady service", steady_service, timeout_s=HANG_S + calm_s, interval_s=0.1, tolerated=(ConnectionError,))


def fill(origins: Origins, nodes: list[Node], report: Report) -> None:
    """Waits until each node evicts from its drives, and then lowers the rate of new files."""

    def all_evict() -> bool:
        expect_no_crash(report)
        return all(report.counter("evicted", [node]) for node in nodes)

    wait("the caches to evict", all_evict, timeout_s=FILL_S, interval_s=0.5)
    origins.is_filling = False


def play(step: Step, scene: Scene, clients: list[Client], calm_s: float, report: Report) -> None:
    """Runs a fault or an operation, and waits until the fleet serves and reports no problem."""
    report.begin(step.__name__)
    step(scene)
    report.note("the fault has ended")
    recovery, last = wait_for_service(clients, time.monotonic(), calm_s, report)
    wait_healthy(scene.nodes)
    for node in scene.nodes:
        node.is_cut_off = False
    report.recovered(recovery, last)
    if recovery > RECOVERY_S:
        report.fail(f"service was back only after {recovery:.0f} s, for {last}")


def soak(binary: Path, folder: Path, steps: list[Step], minutes: float, seed: int, report: Report) -> None:
    end = time.monotonic() + minutes * 60
    nodes, origins = start_nodes(binary, folder)
    report.watch(nodes)
    clients = start_clients(nodes, origins, report)
    wait_for_service(clients, time.monotonic(), 1, report)
    fill(origins, nodes, report)
    report.begin_faults()
    choices = random.Random(seed)
    repeated = [step for step in steps if step is not restore]
    for turn, step in enumerate(itertools.cycle(repeated)):
        is_first_round = turn < len(repeated)
        if not is_first_round and time.monotonic() > end:
            break
        seconds = FAULT_S if is_first_round else choices.uniform(FAULT_S, LONGEST_FAULT_S)
        scene = Scene(nodes, origins, choices, seconds, is_first_round or choices.random() < 0.5, report.note)
        play(step, scene, clients, CALM_S if is_first_round else 3 * CALM_S, report)
    if steps == STEPS:
        report.judge_growth()
    # A restore restarts all nodes, which would hide a leak.
    if restore in steps:
        report.is_sampling = False
        play(restore, Scene(nodes, origins, choices, FAULT_S, True, report.note), clients, CALM_S, report)
    report.begin("the end")
    for node in nodes:
        node.stop()


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.soak", description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--minutes", type=float, default=30, help="its length; each fault happens at least once (default: 30)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="repeats the nodes and durations of the faults")
    parser.add_argument("--only", action="append", choices=[step.__name__ for step in STEPS], help="runs only these, and seeks no leak")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the soak needs root for its namespaces and disks")
    if not options.folder:
        return isolate("soak", options.minutes * 60 + OVERTIME_S)
    report = Report(options.folder / "events")
    try:
        # A build may replace the binary while the soak runs.
        binary = Path(shutil.copy(options.binary, options.folder / "smartswitch"))
        print(f"{subprocess.check_output([binary, '--version'], text=True).strip()}, seed {options.seed}")
        steps = [step for step in STEPS if not options.only or step.__name__ in options.only]
        soak(binary, options.folder, steps, options.minutes, options.seed, report)
    except (OSError, HTTPException, subprocess.SubprocessError, KeyboardInterrupt) as error:
        report.fail(str(error) or "interrupted")
    finally:
        (options.folder / "smartswitch").unlink(missing_ok=True)
    return report.conclude()


sys.exit(main())
