"""Checks of the image, and of installing, testing, upgrading and uninstalling."""

import json
from concurrent.futures import ThreadPoolExecutor

from ..rig.expectations import Failure, expect
from ..rig.waiting import eventually
from . import workloads
from .cluster import CONFIG_PATH, TWO_FOLDERS, Containerd
from .commands import TIMEOUT_S, run
from .content import PASSWORD, USER
from .release import CACHE, NAMESPACE, OPS, VALUES, Release, pods

USERS_HOSTS_FILE = '[host."https://own.test"]\ncapabilities = ["pull", "resolve"]\n'


def the_image_matches_the_dockerfile(release: Release) -> None:
    config = json.loads(run("skopeo", "inspect", "--config", f"oci-archive:{release.image}"))["config"]
    built = {
        f"USER {config['User']}",
        f"ENTRYPOINT {json.dumps(config['Entrypoint'])}",
        f"CMD {json.dumps(config['Cmd'])}",
        f"EXPOSE {' '.join(sorted(config['ExposedPorts'])).replace('/tcp', '')}",
        *(f"VOLUME {volume}" for volume in config["Volumes"]),
        *(f"ENV {variable}" for variable in config["Env"] if not variable.startswith("PATH=")),
    }
    lines = (OPS / "container/Dockerfile").read_text().splitlines()
    written = {line for line in lines if line.startswith(("USER", "ENTRYPOINT", "CMD", "EXPOSE", "VOLUME", "ENV"))}
    expect(built == written, f"the image and the Dockerfile differ in {built ^ written}")
    run("kubectl", "run", "alone", "--image=own.test/smartswitch:1")
    eventually(lambda: run("kubectl", "exec", "alone", "--", "smartswitch", "status"), TIMEOUT_S)
    run("kubectl", "delete", "pod", "alone", "--wait=false")


def the_defaults_mirror_a_public_registry(release: Release) -> None:
    release.ensure({})
    sample = release.origins.sample()
    workloads.finish(workloads.start(sample, release.machines, hub=""))
    release.origins.expect_one_image(sample)
    expect("PASSED" in release.test(), "`helm test --logs` shows no verdict")
    racks = {node["name"]: node["rack"] for node in release.fleet()["nodes"]}
    for machine in release.machines:
        expect(racks[machine.name] == f"lab/zone{machine.number % 2}/{machine.name}", f"the racks are {racks}")
    script = "id -u; grep CapEff /proc/1/status; findmnt -no OPTIONS / | cut -d, -f1"
    rights = run("kubectl", "exec", NAMESPACE, "daemonset/smartswitch-cache", "--", "sh", "-c", script).split()
    expect(rights == ["9311", "CapEff:", "0" * 16, "ro"], f"the cache runs with {rights}")


def machines_share_images_and_models(release: Release) -> None:
    release.ensure()
    public, private = release.origins.sample(), release.origins.sample()
    workloads.use(public, release.machines)
    release.origins.expect_one_copy(public, "public")

    login = ["--docker-server=private.test", f"--docker-username={USER}", f"--docker-password={PASSWORD}"]
    run("kubectl", "create", "secret", "docker-registry", "login", *login)
    first, *others = release.machines
    pooled = f"{workloads.SERVICE}:9341"
    workloads.finish(workloads.start(private, others, "private.test", pooled, "login"))
    anonymous = workloads.start(private, [first], "private.test", hub="")
    eventually(lambda: expect(bool(workloads.pull_errors(anonymous)), "a pull without a login was not refused"))
    run("kubectl", "delete", "pod", *anonymous)
    workloads.finish(workloads.start(private, [first], "private.test", pooled, "login"))
    release.origins.expect_one_copy(private, "a private registry and pooled disks")


def an_upgrade_fails_no_pull(release: Release) -> None:
    release.ensure()

    def pull() -> list[str]:
        return workloads.start(release.origins.sample(is_slow=True), release.machines, hub="")

    before = release.identities()
    # Each kubelet has a second pull in its queue, so it is never idle.
    rounds = [pull()]
    with ThreadPoolExecutor() as executor:
        upgrade = executor.submit(release.ensure, VALUES | {"image": "own.test/smartswitch:2", "cache": CACHE})
        while not upgrade.done():
            rounds.append(pull())
            workloads.finish(rounds[-2])
        upgrade.result()
    workloads.finish(rounds[-1])
    expect(all(pod["spec"]["containers"][0]["image"].endswith(":2") for pod in pods("cache")), "a cache has the old image")
    expect(release.identities() == before, "the upgrade has changed the CA or a node's id")
    print(f"     {sum(map(len, rounds))} pulls, and none failed")


def expect_failed_test(release: Release, text: str) -> None:
    try:
        output = release.test()
    except Failure as failure:
        expect(text in str(failure), f"`helm test` does not say {text}: {failure}")
    else:
        raise Failure(f"`helm test` has passed: {output}")


def helm_test_names_the_cause(release: Release) -> None:
    """The transfer service ignores a `config_path` with two folders. Also covers `existingSecret`, and a capacity beyond the free space."""
    release.cluster.certificate("own-ca")
    machine = release.cluster.add(containerd=Containerd(TWO_FOLDERS))
    machine.await_ready()
    cache = {"nodeSelector": {"kubernetes.io/hostname": machine.name}, "capacity": "100%"}
    release.apply({"existingSecret": "own-ca", "cache": cache})
    ca = release.cluster.folder / "own-ca"
    run("kubectl", "create", "secret", "tls", "own-ca", NAMESPACE, f"--cert={ca}.crt", f"--key={ca}.key")
    eventually(lambda: expect(machine.name in [node["name"] for node in release.fleet()["nodes"]], "the cache has not joined"), TIMEOUT_S)
    expect_failed_test(release, "it may ignore a list of folders")
    used = int(machine.run("df", "--output=pcent", "/var/lib").split()[-1].rstrip("%"))
    expect(70 < used < 85, f"{used} % of the disk are used")

    machine.path(f"{CONFIG_PATH}/registry.k8s.io/hosts.toml").write_text(USERS_HOSTS_FILE)
    expect_failed_test(release, "registry.k8s.io/hosts.toml does not name the cache")


def uninstalling_leaves_nothing(release: Release) -> None:
    users_file = f"{CONFIG_PATH}/quay.io/hosts.toml"
    for machine in release.machines:
        machine.path(users_file).parent.mkdir(parents=True, exist_ok=True)
        machine.path(users_file).write_text(USERS_HOSTS_FILE)
    release.ensure(release.values or VALUES)
    release.test()
    release.uninstall()
    for machine in release.machines:
        left = [*machine.path(CONFIG_PATH).iterdir(), *machine.path("/var/lib").glob("smartswitch*")]
        expect([path.name for path in left] == ["quay.io"], f"{machine.name} has {left}")
        expect(machine.path(users_file).read_text() == USERS_HOSTS_FILE, "the user's file has changed")

    def no_objects() -> None:
        kinds = "all,resourcequotas,configmaps,secrets,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings"
        left = [name for name in run("kubectl", "get", kinds, NAMESPACE, "--output=name").split() if "smartswitch" in name]
        expect(not left, f"the cluster has {left}")

    eventually(no_objects)
    workloads.finish(workloads.start(release.origins.sample(), release.machines, hub=""))
