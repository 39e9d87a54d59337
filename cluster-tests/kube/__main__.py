"""Runs the Helm chart and its image in a Kubernetes cluster with three real kubelets. It needs root and cgroup v1.

The cluster has namespaces and cgroups of its own, and ends with this program. All checks share it, so the run stops at the first failure.
"""

import argparse
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from ..rig.expectations import Failure
from ..rig.isolation import isolate
from . import cgroups, failures, lifecycle, managed
from .cluster import Cluster
from .commands import run
from .release import Release

# Maximum time for the cluster's start and all checks.
TIMEOUT_S = 3600
MACHINES = 3

CHECKS: dict[str, Callable[[Release], None]] = {
    "image": lifecycle.the_image_matches_the_dockerfile,
    "install": lifecycle.the_defaults_mirror_a_public_registry,
    "errors": managed.a_failed_pull_names_its_cause,
    "crash": failures.a_cache_that_cannot_start_stops_no_pull,
    "sharing": lifecycle.machines_share_images_and_models,
    "directory": failures.sharing_outlasts_the_directory,
    "restart": failures.sharing_outlasts_a_restart_of_all_pods,
    "unreachable": failures.a_cache_without_its_registry_stops_no_pull,
    "freeze": failures.a_frozen_cache_stops_no_pull,
    "replace": failures.sharing_outlasts_replaced_machines,
    "new-machine": managed.a_new_machine_gets_its_zone_and_loses_its_taint,
    "upgrade": lifecycle.an_upgrade_fails_no_pull,
    "uninstall": lifecycle.uninstalling_leaves_nothing,
    # These two are last, because they leave too few machines, and one whose `config_path` turns the mirror off.
    "dead-machine": failures.a_dead_machine_blocks_nothing,
    "helm-test": lifecycle.helm_test_names_the_cause,
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.kube", description=__doc__)
    parser.add_argument("image", type=Path, help="the archive from `make image`")
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="run this check; may be repeated")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.image.is_file():
        parser.error(f"{options.image} is not a file")
    if os.geteuid():
        parser.error("namespaces need root")
    if "memory" not in cgroups.own():
        parser.error("the cluster needs cgroup v1; boot with systemd.unified_cgroup_hierarchy=0")
    if not all(map(shutil.which, ["kubelet", "helm", "containerd"])) or "containerd/v2" not in run("containerd", "--version"):
        parser.error("kubelet, helm or containerd 2 is not in the PATH; run: make test-kube")
    return options


def run_isolated() -> int:
    name = f"smartswitch-kube-{os.getpid()}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        with cgroups.inside(name):
            return isolate("kube", TIMEOUT_S)
    finally:
        for parent in cgroups.own().values():
            cgroups.remove(parent / name)


def passes(name: str, release: Release) -> bool:
    start = time.monotonic()
    try:
        CHECKS[name](release)
    except Failure as failure:
        print(f"FAIL {name}: {failure}")
        print(run("kubectl", "get", "pods", "--all-namespaces", "--output=wide"))
        (release.cluster.folder / "events.log").write_text(run("kubectl", "events", "--all-namespaces"))
        return False
    print(f"ok   {name} ({time.monotonic() - start:.0f} s)")
    return True


def main() -> int:
    options = parse_options()
    if not options.folder:
        return run_isolated()
    cluster = Cluster(options.folder)
    release = Release(cluster, options.image)
    for machine in [cluster.add() for _ in range(MACHINES)]:
        machine.await_ready()
    return 0 if all(passes(name, release) for name in CHECKS if name in (options.only or CHECKS)) else 1


sys.exit(main())
