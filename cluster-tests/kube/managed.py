"""Checks with the settings and the timing of managed clusters."""

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import workloads
from .cluster import Machine
from .commands import TIMEOUT_S, get, run
from .release import OLD_TAINT, TAINT, Release, pods


def taints(machine: Machine) -> list[str]:
    return [taint["key"] for taint in get("node", machine.name)["spec"].get("taints", [])]


def await_no_taints(machine: Machine) -> None:
    eventually(lambda: expect(not taints(machine), f"{machine.name} has the taints {taints(machine)}"), TIMEOUT_S)


def a_failed_pull_names_its_cause(release: Release) -> None:
    """The registry is not mirrored, and wants a login."""
    release.ensure({})
    refused = workloads.start(release.origins.sample(), release.machines, "private.test", hub="")
    for pod in refused:
        eventually(lambda pod=pod: expect(bool(workloads.pull_errors([pod])), "a pull without a login was not refused"))
        errors = workloads.pull_errors([pod])
        expect(any("no basic auth credentials" in error for error in errors), f"the events of {pod} say {errors}")
    run("kubectl", "delete", "pods", *refused)


def a_new_machine_gets_its_zone_and_loses_its_taint(release: Release) -> None:
    """As in a cloud, the machine gets its labels late, and its taint returns."""
    release.ensure()
    machine = release.cluster.add(TAINT, has_zone=False)
    machine.await_ready()
    here = f"--field-selector=spec.nodeName={machine.name}"
    # The controller that has created this pod would have created the cache's too.
    eventually(lambda: expect(bool(pods("untaint", here)), "the machine gets no pods"), TIMEOUT_S)
    run("kubectl", "label", "node", machine.name, "topology.kubernetes.io/region=lab", "topology.kubernetes.io/zone=late")
    release.await_fleet()
    racks = [node["rack"] for node in release.fleet()["nodes"]]
    expect(f"lab/late/{machine.name}" in racks, f"the racks are {racks}")
    await_no_taints(machine)
    run("kubectl", "taint", "node", machine.name, TAINT, OLD_TAINT)
    await_no_taints(machine)
    release.cluster.destroy(machine)
