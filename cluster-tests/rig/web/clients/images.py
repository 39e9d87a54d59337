"""Clients of OCI registries."""

import contextlib
import json
import re

from ...expectations import expect
from ...sandbox import Shell
from ..hosts.registries import has_operator_token, layer
from ..samples import sha256
from . import Machine

UNUSED_PLUGINS = ["grpc.v1.cri", "internal.v1.opt", "snapshotter.v1.aufs", "snapshotter.v1.overlayfs"]


def expect_layer(machine: Machine, folder: str) -> None:
    """Expects the sample's layer under its digest, in the folder that the glob `folder` finds."""
    data = layer(machine.sample)
    machine.expect_file(f"{folder}/{sha256(data)}", data)


def skopeo(machine: Machine) -> None:
    machine.write(".config/containers/policy.json", '{"default": [{"type": "insecureAcceptAnything"}]}')
    machine.run(machine.settings.of("skopeo").replace("IMAGE", f"team/{machine.sample}:1"))
    expect_layer(machine, "image")


def containerd_daemon(machine: Shell) -> contextlib.AbstractContextManager[None]:
    """Runs containerd at `~/socket`, with its content in `~/root`."""
    home = machine.home
    machine.write("config.toml", f"version = 2\ndisabled_plugins = {[f'io.containerd.{name}' for name in UNUSED_PLUGINS]}")
    daemon = ["containerd", "--config=config.toml", f"--root={home}/root", f"--state={home}/state", f"--address={home}/socket"]
    return machine.serve(daemon, ready="successfully booted")


def containerd(machine: Machine, further_setting: str = "") -> None:
    registry = machine.settings.find(r"certs\.d/(.+)/hosts\.toml")
    machine.write(f"certs.d/{registry}/hosts.toml", f"{machine.settings.of('containerd')}\n{further_setting}")
    with containerd_daemon(machine):
        machine.run(f"ctr --address ~/socket content fetch --hosts-dir certs.d {registry}/team/{machine.sample}:1 >/dev/null")
    expect_layer(machine, "root/*/blobs/sha256")


def containerd_with_baggage(machine: Machine) -> None:
    """Sends the tracing header `Baggage`, as Docker does. Its value differs for each machine."""
    containerd(machine, f'header = {{ Baggage = "trigger={machine.home.name}" }}')


def like_docker(machine: Machine) -> None:
    """Stands in for Docker with curl. Unlike containerd, Docker logs in first, so its `Baggage` also comes with the token request."""
    (node,) = json.loads(machine.settings.of("daemon.json"))["registry-mirrors"]
    curl, repository = f"curl -sS -H 'Baggage: trigger={machine.home.name}'", f"team/{machine.sample}"
    greeting = machine.run(f"{curl} -i {node}/v2/")
    expect(greeting.split()[1] in ["200", "401"], f"/v2/ answers {greeting}")
    if realm := re.search('realm="([^"]+)"', greeting):
        token = json.loads(machine.run(f"{curl} -f '{realm[1]}?scope=repository:{repository}:pull'"))["token"]
        curl += f" -H 'Authorization: Bearer {token}'"
    machine.run(f"{curl} -f -o layer {node}/v2/{repository}/blobs/sha256:{sha256(layer(machine.sample))}")
    machine.expect_file("layer", layer(machine.sample))


def gets_no_operator_token(machine: Machine) -> None:
    """Sends the first two requests of `docker push` without a login."""
    node = machine.settings.find("docker://(.+)/IMAGE")
    replies = machine.run(f"curl -sSi http://{node}/v2/ 'http://{node}/token?scope=repository:team/{machine.sample}:pull,push'")
    expect(not has_operator_token(replies), "a client without a login got the operator's token")
