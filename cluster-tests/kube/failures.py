"""Checks in which machines and pods fail. Nobody helps the release to recover."""

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import workloads
from .cluster import CONFIG_PATH
from .commands import TIMEOUT_S, get, run
from .release import NAMESPACE, TAINT, VALUES, Release, admin, await_published, pods, published

REPLACEMENTS = 5


def expect_sharing(release: Release) -> None:
    sample = release.origins.sample()
    workloads.use(sample, release.machines)
    release.origins.expect_one_copy(sample, "new content")


def sharing_outlasts_replaced_machines(release: Release) -> None:
    """Each new machine's pod exists before its kubelet starts, so only the startup taint makes it wait for the cache."""
    release.ensure()
    sample = release.origins.sample()
    workloads.use(sample, release.machines)
    for _ in range(REPLACEMENTS):
        holder = release.machines[-1]
        before = published(holder)
        release.cluster.destroy(release.machines[0])
        # The directory may have been on that machine. The startup taint does not wait until a new one is filled.
        await_published(holder, before)
        workloads.use(sample, [release.cluster.add(TAINT)])
    release.origins.expect_one_copy(sample, f"old content, on {len(release.machines) + REPLACEMENTS} machines")
    release.await_fleet()
    expect_sharing(release)
    # The command fails while the directory lists a departed machine.
    eventually(lambda: release.in_directory("smartswitch", "status", "--all"), TIMEOUT_S)


def sharing_outlasts_deleted_pods(release: Release, selector: str) -> None:
    release.ensure()
    sample = release.origins.sample()
    holder, *others = release.machines
    workloads.use(sample, [holder])
    before = published(holder)
    run("kubectl", "delete", "pods", NAMESPACE, f"--selector={selector}")
    release.ensure()
    await_published(holder, before)
    workloads.use(sample, others)
    release.origins.expect_one_copy(sample, "old content")
    expect_sharing(release)


def sharing_outlasts_the_directory(release: Release) -> None:
    sharing_outlasts_deleted_pods(release, "app.kubernetes.io/component=directory")


def sharing_outlasts_a_restart_of_all_pods(release: Release) -> None:
    sharing_outlasts_deleted_pods(release, "app.kubernetes.io/name=smartswitch")


def a_dead_machine_blocks_nothing(release: Release) -> None:
    """The directory's machine dies, and nobody deletes its Node object."""
    release.ensure({"cleanup": {"timeoutSeconds": 30}})
    [directory] = pods("directory")
    [machine] = [machine for machine in release.machines if machine.name == directory["spec"]["nodeName"]]
    release.cluster.power_off(machine)
    run("kubectl", "wait", NAMESPACE, "pod", directory["metadata"]["name"], "--for=condition=Ready=false", f"--timeout={TIMEOUT_S}s")
    release.await_fleet()
    release.test()
    run("kubectl", "rollout", "restart", "deployment/smartswitch-directory", NAMESPACE)
    run("kubectl", "rollout", "status", "deployment/smartswitch-directory", NAMESPACE, f"--timeout={TIMEOUT_S}s")
    release.uninstall()
    run("kubectl", "delete", "node", machine.name)


def a_cache_without_its_registry_stops_no_pull(release: Release) -> None:
    release.ensure()
    machine = release.machines[0]
    workloads.finish(workloads.start(release.origins.sample(), [machine], "blocked.test", hub=""))
    bypasses = admin(machine, "/api/status")["traffic"]["files"]["bypasses"]
    expect("unreachable" in bypasses, f"the cache has not tried the registry: {bypasses}")


def a_frozen_cache_stops_no_pull(release: Release) -> None:
    release.ensure()
    machine, sample = release.machines[0], release.origins.sample()

    def container() -> str:
        [pod] = pods("cache", f"--field-selector=spec.nodeName={machine.name}")
        return str(pod["status"]["containerStatuses"][0]["containerID"]).removeprefix("containerd://")

    frozen, ctr = container(), ["ctr", "--namespace=k8s.io"]
    machine.run(*ctr, "task", "kill", "--signal=SIGSTOP", frozen)
    waiting = workloads.start(sample, [machine], hub="")
    machine.run(*ctr, "content", "fetch", f"--hosts-dir={CONFIG_PATH}", "--tlscacert=/run/lab/ca.crt", "own.test/pause:1")
    expect(frozen in machine.run(*ctr, "task", "list"), "a pull from the cache's own registry has waited for the cache's end")
    workloads.finish(waiting)
    eventually(lambda: expect(container() != frozen, "the frozen cache was not restarted"))


def a_cache_that_cannot_start_stops_no_pull(release: Release) -> None:
    """Pulls succeed while all caches crash, even pulls of the cache's image. The startup taint times out, and other taints stay."""
    cache = {"maxUnavailable": "100%", "env": [{"name": "SMARTSWITCH_LOG_FORMAT", "value": "wrong"}]}
    own_image = {"registries": ["own.test"], "imagePullPolicy": "Always"}
    release.apply(VALUES | own_image | {"cache": cache, "startupTaint": {"enabled": True, "timeoutSeconds": 10}})
    machine = release.cluster.add(f"{TAINT},other:PreferNoSchedule")
    machine.await_ready()

    def all_crash() -> None:
        states = [
            status["lastState"] for pod in pods("cache") for status in pod["status"].get("containerStatuses", []) if not status["ready"]
        ]
        expect(sum("terminated" in state for state in states) == len(release.machines), f"not all caches crash: {states}")

    eventually(all_crash, TIMEOUT_S)
    workloads.finish(workloads.start(release.origins.sample(), release.machines, hub=""))
    taints = [taint["key"] for taint in get("node", machine.name)["spec"].get("taints", [])]
    expect(taints == ["other"], f"the new machine has the taints {taints}")
    release.cluster.destroy(machine)
