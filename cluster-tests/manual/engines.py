"""Debian's Docker and Podman pull through a node as docs/web.md says, also during an outage of the registry. It needs root.

The registries are the mocks of rig/web/hosts, under their real names. Clients reach only Docker Hub's token server, unless a test opens more.
"""

import argparse
import contextlib
import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path

from ..rig.expectations import expect
from ..rig.isolation import isolate
from ..rig.machines import run
from ..rig.sandbox import CACHE, Sandbox, Shell, wait
from ..rig.web.clients.images import containerd_daemon
from ..rig.web.hosts import HOSTS, OPEN_TO_CLIENTS
from ..rig.web.hosts.registries import LOGIN
from ..rig.web.internet import Internet
from ..rig.web.samples import NO_COPY, ONE_COPY, payload, sample_for
from .guide import block_with

TEST_TIMEOUT_S = 900
# The unpacked packages of clients/engines/debian.txt.
PACKAGES = CACHE / "engines"
PAGE = "web.md"
NODE_ADDRESS = "10.0.1.254"
# The guide's `[content]`, with the least capacity.
CONTENT = re.sub(r'capacity = ".*"', 'capacity = "1GiB"', block_with(PAGE, "clients = ").partition("[[origin]]")[0])
DOCKER_HUB_ORIGIN = "".join(block_with(PAGE, f'listen = "{NODE_ADDRESS}:5000"').partition("[[origin]]")[1:])
DAEMON_JSON = block_with(PAGE, '"registry-mirrors"')
REGISTRIES_CONF = block_with(PAGE, "[[registry.mirror]]")
# A private registry that is its own token server, and the port of its origin.
PRIVATE_REGISTRY = "images.corp.example"
PRIVATE_MIRROR = f"{NODE_ADDRESS}:5001"
USER, PASSWORD = LOGIN.split(":")


class Engine(Shell):
    """A machine with Docker or Podman, and without images."""

    name: str
    # The command of the engine's client.
    command: str

    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox = sandbox
        self.environment["PATH"] = f"{PACKAGES}/usr/bin:{PACKAGES}/usr/sbin:{self.environment['PATH']}"
        self.environment["LD_LIBRARY_PATH"] = ":".join(map(str, PACKAGES.glob("usr/lib/*-linux-*")))

    def configured(self) -> contextlib.AbstractContextManager[None]:
        """Applies the guide's settings for Docker Hub, and the same ones for the private registry."""
        raise NotImplementedError

    def log_in(self) -> str:
        """Logs in for the private registry as the guide says, and returns the host in the names of its images."""
        raise NotImplementedError

    def pull(self, image: str, sample: str) -> None:
        """Pulls an image, checks its unpacked file, and deletes the image."""
        self.run(f"{self.command} pull {image}")
        files = [file.read_bytes() for file in self.home.glob("images/vfs/dir/*/payload")]
        expect(files == [payload(sample)], f"{self.name} has not unpacked {image}")
        self.run(f"{self.command} rmi {image}")


class Docker(Engine):
    name = "docker"
    command = "docker --host unix://$HOME/docker.sock"

    @contextlib.contextmanager
    def configured(self) -> Iterator[None]:
        settings = json.loads(DAEMON_JSON)
        settings["insecure-registries"].append(PRIVATE_MIRROR)
        self.run("mkdir -p /etc/docker", "echo {} >/etc/docker/daemon.json")
        daemon = Shell(self.sandbox.new_home(), self.sandbox.ca)
        daemon.environment = self.environment
        command = ["dockerd", "--iptables=false", "--bridge=none", "--storage-driver=vfs", f"--containerd={self.home}/socket"]
        command += [f"--data-root={self.home}/images", f"--host=unix://{self.home}/docker.sock", f"--pidfile={self.home}/pid"]
        with containerd_daemon(self), daemon.serve(command, ready="API listen on"):
            Path("/etc/docker/daemon.json").write_text(json.dumps(settings))
            # `systemctl reload docker` sends this signal.
            os.kill(int(self.read("pid")), signal.SIGHUP)
            wait("Docker to reload its settings", lambda: "Reloaded configuration" in daemon.read("log"))
            yield

    def log_in(self) -> str:
        self.run(f"{self.command} login --username {USER} --password {PASSWORD} {PRIVATE_MIRROR}")
        return PRIVATE_MIRROR


class Podman(Engine):
    name = "podman"
    command = (
        "podman --root $HOME/images --storage-driver vfs --conmon $(command -v conmon) --cgroup-manager cgroupfs --events-backend none"
    )

    @contextlib.contextmanager
    def configured(self) -> Iterator[None]:
        private = REGISTRIES_CONF.replace("docker.io", PRIVATE_REGISTRY).replace(f"{NODE_ADDRESS}:5000", PRIVATE_MIRROR)
        Path("/etc/containers/registries.conf.d/smartswitch.conf").write_text(REGISTRIES_CONF + private)
        yield

    def log_in(self) -> str:
        self.run(f"{self.command} login --tls-verify=false --username {USER} --password {PASSWORD} {PRIVATE_MIRROR}")
        return PRIVATE_REGISTRY


class Site:
    """The node, and the registries behind a firewall."""

    def __init__(self, sandbox: Sandbox, binary: Path) -> None:
        self.sandbox = sandbox
        self.binary = binary
        self.open_hosts = set(OPEN_TO_CLIENTS)
        self.internet = Internet(sandbox, HOSTS, self.open_hosts)
        self.node = Shell(sandbox.new_home(), sandbox.ca)
        self.node.run(f"ip address add {NODE_ADDRESS}/32 dev lo")
        private = f'[[origin]]\nname = "private"\nurl = "https://{PRIVATE_REGISTRY}/"\nkind = "registry"\nlisten = "{PRIVATE_MIRROR}"'
        self.node.write("node.toml", CONTENT + DOCKER_HUB_ORIGIN + private)

    def running_node(self) -> contextlib.AbstractContextManager[None]:
        return self.node.serve(self.sandbox.as_node([str(self.binary), "run", "--config", "node.toml"]), ready="ready:")

    @contextlib.contextmanager
    def without_firewall(self) -> Iterator[None]:
        self.open_hosts.update(HOSTS)
        yield
        self.open_hosts.intersection_update(OPEN_TO_CLIENTS)

    def expect_pull(self, engine: Engine, situation: str, registry: str, sample: str, cost: range) -> None:
        """Expects a right image, for which the registry sends so many bytes, and no request that the firewall blocks."""
        self.internet.exchanges.clear()
        engine.pull(f"{registry}/team/{sample}:1", sample)
        exchanges = [exchange for each in list(self.internet.exchanges.values()) for exchange in each]
        log = "\n".join(map(str, exchanges))
        sent = sum(exchange.sent_bytes for exchange in exchanges)
        expect(sent in cost, f"{engine.name}, {situation}: the registry sent {sent} bytes\n{log}")
        expect(not any(exchange.is_blocked for exchange in exchanges), f"{engine.name}, {situation}: a request bypassed the node\n{log}")
        print(f"{engine.name}, {situation}: the registry sent {sent} bytes")


def a_public_image_is_cached_and_outlasts_an_outage(site: Site, engine: Engine) -> None:
    sample = sample_for(engine.name)
    with site.running_node():
        site.expect_pull(engine, "first pull", "docker.io", sample, ONE_COPY)
        # One pull must be enough for an outage.
        with site.internet.outage(503):
            site.expect_pull(engine, "outage", "docker.io", sample, NO_COPY)
        site.expect_pull(engine, "after the outage", "docker.io", sample, NO_COPY)
    with site.running_node(), site.internet.outage(503):
        site.expect_pull(engine, "outage after a restart of the node", "docker.io", sample, NO_COPY)


def a_private_image_is_cached_after_a_login(site: Site, engine: Engine) -> None:
    sample = sample_for(f"{engine.name}-private")
    with site.running_node():
        registry = engine.log_in()
        site.expect_pull(engine, "private image", registry, sample, ONE_COPY)
        site.expect_pull(engine, "private image again", registry, sample, NO_COPY)


def the_registry_stands_in_for_a_dead_node(site: Site, engine: Engine) -> None:
    with site.without_firewall():
        site.expect_pull(engine, "dead node", "docker.io", sample_for(engine.name), ONE_COPY)


def hide_machine_state(folder: Path) -> None:
    """Keeps the engines from changing the machine's own files. `Sandbox` hides /run."""
    for name in ["upper", "work"]:
        (folder / name).mkdir()
    run("mount", "-t", "overlay", "-o", f"lowerdir=/etc,upperdir={folder}/upper,workdir={folder}/work", "none", "/etc")
    for path in ["/var/lib", "/dev/shm"]:
        run("mount", "-t", "tmpfs", "none", path)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.manual.engines", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not (PACKAGES / "usr/sbin/dockerd").exists():
        parser.error("Docker and Podman are missing; run ops/setup test-all")
    if not options.folder:
        return isolate("engines", TEST_TIMEOUT_S)
    hide_machine_state(options.folder)
    sandbox = Sandbox(options.folder, list(HOSTS))
    site = Site(sandbox, options.binary.resolve())
    for engine in [Docker(sandbox), Podman(sandbox)]:
        with engine.configured():
            a_public_image_is_cached_and_outlasts_an_outage(site, engine)
            a_private_image_is_cached_after_a_login(site, engine)
            the_registry_stands_in_for_a_dead_node(site, engine)
    return 0


raise SystemExit(main())
