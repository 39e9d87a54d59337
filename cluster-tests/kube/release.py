"""The chart's release in the cluster."""

import json
from pathlib import Path
from typing import Any

from ..rig.expectations import expect
from ..rig.waiting import eventually
from .cluster import Cluster, Machine
from .commands import TIMEOUT_S, get, run
from .content import Origins

OPS = Path(__file__).resolve().parents[2] / "ops"
CHART = OPS / "helm"
NAMESPACE = "--namespace=smartswitch"
TIMEOUT = f"--timeout={TIMEOUT_S}s"
TAINT = "startup-taint.cluster-autoscaler.kubernetes.io/smartswitch:NoSchedule"
OLD_TAINT = "smartswitch/not-ready:NoSchedule"
CACHE: dict[str, object] = {"resources": {"limits": {"memory": "256Mi"}}}
# The values of most checks, beyond the image and the origins' CA.
VALUES: dict[str, object] = {
    "registries": ["private.test"],
    "origins": {
        "hub": {"url": "https://hub.test/", "kind": "huggingface", "honor_max_age": True},
        "pooled": {"url": "https://data.test/", "pool_disks": "site", "port": 9341},
        # No proxy listens there, so only containerd can reach this registry.
        "blocked": {"url": "https://blocked.test/", "kind": "registry", "proxy": "http://127.0.0.1:3128"},
    },
    "cache": CACHE | {"maxUnavailable": "100%", "waitForZone": True},
    "directory": {"forgetAfterSeconds": 60},
    "startupTaint": {"enabled": True},
}


def admin(machine: Machine, path: str) -> Any:
    """Returns the JSON of a route of the machine's cache."""
    return json.loads(machine.run("busybox", "wget", "-qO-", f"http://127.0.0.1:9311{path}"))


def published(machine: Machine) -> set[str]:
    """Returns the HTTP objects that the machine's cache has published, without their versions."""
    node = admin(machine, "/api/status")["directory"]["node"]
    return {entry["name"].split("/v=")[0] for entry in admin(machine, "/api/directory/ls?prefix=/web") if entry.get("node") == node}


def await_published(machine: Machine, names: set[str]) -> None:
    """Waits until a new directory knows that the machine's cache has these objects."""

    def attempt() -> None:
        missing = names - published(machine)
        expect(not missing, f"the new directory lacks {missing}")

    eventually(attempt, TIMEOUT_S)


def pods(component: str, *options: str) -> Any:
    return get("pods", NAMESPACE, f"--selector=app.kubernetes.io/component={component}", *options)["items"]


class Release:
    def __init__(self, cluster: Cluster, image: Path) -> None:
        self.cluster, self.image = cluster, image
        self.origins = Origins(cluster.folder, image)
        self.values: dict[str, object] | None = None

    @property
    def machines(self) -> list[Machine]:
        return self.cluster.machines

    def apply(self, values: dict[str, object], *flags: str) -> None:
        """Installs or upgrades the release."""
        required = {"image": "own.test/smartswitch:1", "originCAs": (self.cluster.folder / "ca.crt").read_text()}
        options = [NAMESPACE, "--create-namespace", "--values=-", *flags]
        run("helm", "upgrade", "--install", "smartswitch", CHART, *options, stdin=json.dumps(required | values))
        self.values = values

    def ensure(self, values: dict[str, object] = VALUES) -> None:
        """Brings the release to these values, and waits until it works."""
        if values != self.values:
            self.apply(values, "--wait", TIMEOUT)
        for workload in "deployment/smartswitch-directory", "daemonset/smartswitch-cache":
            run("kubectl", "rollout", "status", workload, NAMESPACE, TIMEOUT)
        self.await_fleet()

    def await_fleet(self) -> None:
        """Waits until the directory and each cache see each other as healthy, and all other nodes as down."""
        expected = sorted((name, "healthy") for name in ["directory", *(machine.name for machine in self.machines)])

        def attempt() -> None:
            for fleet in [self.fleet(), *(admin(machine, "/api/fleet") for machine in self.machines)]:
                live = [node for node in fleet["nodes"] if node["down_for_s"] is None]
                expect(sorted((node["name"], node["health"]) for node in live) == expected, f"{fleet['node']} sees {live}")

        eventually(attempt, TIMEOUT_S)

    def identities(self) -> object:
        """Returns the ids of the caches, and the CA."""
        ids = [admin(machine, "/api/status")["directory"]["node"] for machine in self.machines]
        return ids, get("secret", "smartswitch-ca", NAMESPACE)["data"]

    def in_directory(self, *command: str) -> str:
        return run("kubectl", "exec", NAMESPACE, "deployment/smartswitch-directory", "--request-timeout=20s", "--", *command)

    def fleet(self) -> Any:
        return json.loads(self.in_directory("curl", "-fsS", "http://127.0.0.1:9311/api/fleet"))

    def test(self) -> str:
        return run("helm", "test", "smartswitch", "--logs", NAMESPACE, TIMEOUT)

    def uninstall(self) -> None:
        run("helm", "uninstall", "smartswitch", NAMESPACE, TIMEOUT)
        self.values = None
