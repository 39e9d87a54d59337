"""Checks with the settings and the timing of managed clusters."""

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import workloads
from .cluster import CONFIG_PATH, Machine
from .commands import TIMEOUT_S, get, run
from .release import CHART, NAMESPACE, OLD_TAINT, TAINT, VALUES, Release, await_published, pods, published

# The commit of release 0.4.0.
OLD_COMMIT = "fc9187ed"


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


def an_upgrade_from_the_last_release_removes_its_default(release: Release) -> None:
    """The old chart runs today's image. This check needs a cluster without the release."""
    old = release.unpack_chart(OLD_COMMIT)
    values: dict[str, object] = {"registries": VALUES["registries"], "cache": {"maxUnavailable": "100%"}, "startupTaint": {"enabled": True}}
    # The old chart has no quota for its priority classes.
    no_priority = ["--set=cache.priorityClassName=", "--set=directory.priorityClassName="]
    release.apply(values, *no_priority, chart=old)
    release.ensure(values)
    sample = release.origins.sample()
    holder, *others = release.machines
    workloads.finish(workloads.start(sample, [holder], hub=""))
    before = release.identities()
    cached = published(holder)
    expect(holder.path(f"{CONFIG_PATH}/_default/hosts.toml").exists(), "the old chart has written no _default")

    # With the old defaults, the values have patterns, and lack all new keys.
    run("helm", "upgrade", "smartswitch", CHART, NAMESPACE, "--reuse-values")
    release.ensure(values)
    expect(holder.path(f"{CONFIG_PATH}/_default/hosts.toml").exists(), "the patterns have lost their _default")

    release.apply(values)
    release.ensure(values)
    for machine in release.machines:
        folders = {path.name for path in machine.path(CONFIG_PATH).iterdir()}
        expect({"registry.k8s.io", "private.test"} <= folders and not {"_default", "own.test"} & folders, f"{machine.name} has {folders}")
    expect(release.identities() == before, "the upgrade has changed the CA or a node's id")
    await_published(holder, cached)
    workloads.finish(workloads.start(sample, others, hub=""))
    release.origins.expect_one_image(sample)
    release.test()
