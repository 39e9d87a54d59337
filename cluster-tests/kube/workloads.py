"""Users' pods, which pull an image and read a model."""

import json
from urllib.parse import urlsplit

from ..rig.expectations import Failure, expect
from .cluster import Machine
from .commands import TIMEOUT_S, get, run
from .content import Sample

SERVICE = "http://smartswitch.smartswitch.svc"
HUB = f"{SERVICE}:9340/hub"


def start(sample: Sample, machines: list[Machine], registry: str = "registry.k8s.io", hub: str = HUB, login: str = "") -> list[str]:
    """Creates a pod for each machine, and returns their names. With an empty `hub`, they only pull the image."""
    # The Service refuses connections until kube-proxy has learned that the cache is ready. A download that has begun is not repeated.
    address = urlsplit(hub)
    script = f"until nc -w 2 {address.hostname} {address.port} </dev/null; do sleep 1; done; "
    script += f"wget -qO- {hub}{sample.model_path} | sha256sum | grep {sample.model_sha256}"
    container = {"name": "app", "image": f"{registry}/{sample.name}:1", "command": ["busybox", "sh", "-c", script] if hub else ["true"]}
    spec = {"restartPolicy": "Never", "containers": [container], "imagePullSecrets": [{"name": login}] if login else []}
    pods = [
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"generateName": f"{sample.name}-{machine.name}-"},
            "spec": {**spec, "nodeSelector": {"kubernetes.io/hostname": machine.name}},
        }
        for machine in machines
    ]
    created = run("kubectl", "create", "--filename=-", "--output=name", stdin="".join(map(json.dumps, pods)))
    return [name.removeprefix("pod/") for name in created.split()]


def pull_errors(pods: list[str]) -> list[str]:
    events = get("events", "--field-selector=reason=Failed")["items"]
    return [event["message"] for event in events if event["involvedObject"]["name"] in pods]


def finish(pods: list[str]) -> None:
    """Waits until the pods have succeeded, and deletes them. A failed pull counts even if the kubelet's next attempt succeeds."""
    run(
        "kubectl", "wait", "pods", *pods, "--for=jsonpath={.status.containerStatuses[0].state.terminated.reason}", f"--timeout={TIMEOUT_S}s"
    )
    for pod in get("pods")["items"]:
        name = pod["metadata"]["name"]
        if name in pods and pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"]:
            raise Failure(f"{name} has failed: {run('kubectl', 'logs', name)}")
    errors = pull_errors(pods)
    expect(not errors, f"pulls have failed: {errors}")
    run("kubectl", "delete", "pods", "--wait=false", *pods)


def use(sample: Sample, machines: list[Machine]) -> None:
    finish(start(sample, machines))
