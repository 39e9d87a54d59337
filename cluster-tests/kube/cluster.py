"""A Kubernetes cluster whose machines are namespaces. It has no route out.

Machine N is 10.88.0.N, its pods are in 10.89.N.0/24, and Services are in 10.90.0.0/24. The test shares the network of machine 0, which has
the control plane, DNS and the origins at 10.88.0.100, and routes between the pods.
"""

import itertools
import json
import os
import secrets
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import cgroups
from .commands import TIMEOUT_S, run

CONTROL = "10.88.0.100"
CONFIG_PATH = "/etc/containerd/certs.d"
TWO_FOLDERS = f"{CONFIG_PATH}:/etc/docker/certs.d"
ORIGIN_HOSTS = ["registry.k8s.io", "own.test", "blocked.test", "private.test", "hub.test", "data.test"]


@dataclass(frozen=True)
class Containerd:
    """The settings that decide how containerd finds its mirrors. By default, it pulls with its transfer service."""

    config_path: str = CONFIG_PATH
    discards_layers: bool = False


PLAIN = Containerd()
EKS = Containerd(TWO_FOLDERS, discards_layers=True)


class Machine:
    def __init__(self, folder: Path, number: int, taint: str = "", containerd: Containerd = PLAIN, zone: str = "") -> None:
        self.number, self.name = number, f"node{number}"
        home = folder / self.name
        home.mkdir()
        command = ["unshare", "--mount-proc", "--pid", "--uts", "--ipc", "--cgroup", "--kill-child", *(["--net"] if number else [])]
        command += [str(Path(__file__).resolve().with_name("machine")), str(folder), str(number), *cgroups.own()]
        variables = os.environ | {"TAINT": taint, "ZONE": zone, "CONFIG_PATH": containerd.config_path}
        variables["DISCARDS_LAYERS"] = json.dumps(containerd.discards_layers)
        with cgroups.inside(self.name), (home / "boot.log").open("w") as log:
            self.process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually(lambda: expect((home / "isolated").exists(), f"{self.name} does not boot: {(home / 'boot.log').read_text()}"))
        self.init = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())

    def run(self, *command: str) -> str:
        return run("nsenter", f"--target={self.init}", "--net", "--mount", "--pid", *command)

    def path(self, path: str) -> Path:
        return Path(f"/proc/{self.init}/root{path}")

    def await_ready(self) -> None:
        for condition in "create", "condition=Ready":
            run("kubectl", "wait", f"--for={condition}", f"node/{self.name}", f"--timeout={TIMEOUT_S}s")


class Cluster:
    def __init__(self, folder: Path) -> None:
        """Starts the control plane, and points this process's kubectl and helm at it."""
        self.folder = folder
        self.machines: list[Machine] = []
        self.numbers = itertools.count(1)
        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(PATH=path, HOME=str(folder), KUBECONFIG=str(folder / "kubeconfig"))
        self.write_credentials()
        links = ["link set lo up", "link add spine address 02:00:00:00:00:64 up type bridge", f"address add {CONTROL}/24 dev spine"]
        run("ip", "-batch", "-", stdin="\n".join(links))
        # This setting belongs to the test's network namespace.
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.control = Machine(folder, 0)
        eventually(lambda: run("kubectl", "get", "serviceaccount", "default"), TIMEOUT_S)

    def certificate(self, name: str, *options: str | Path) -> None:
        """Writes NAME.crt and NAME.key. Without options, they are a CA."""
        files = ["-keyout", f"{self.folder}/{name}.key", "-out", f"{self.folder}/{name}.crt"]
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", *files, *options)

    def write_credentials(self) -> None:
        ca, token = self.folder / "ca.crt", secrets.token_hex()
        names = ",".join([f"IP:{CONTROL}", "IP:10.90.0.1", *(f"DNS:{host}" for host in ORIGIN_HOSTS)])
        extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
        self.certificate("ca")
        self.certificate("server", "-CA", ca, "-CAkey", ca.with_suffix(".key"), *extensions)
        (self.folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
        kubeconfig = {
            "current-context": "lab",
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin"}}],
            "clusters": [{"name": "lab", "cluster": {"server": f"https://{CONTROL}:6443", "certificate-authority": str(ca)}}],
            "users": [{"name": "admin", "user": {"token": token}}],
        }
        (self.folder / "kubeconfig").touch(0o600)
        (self.folder / "kubeconfig").write_text(json.dumps(kubeconfig))

    def add(self, taint: str = "", containerd: Containerd | None = None, has_zone: bool = True) -> Machine:
        """Boots a machine, without waiting for its kubelet. By default, every second one has the settings of EKS."""
        number = next(self.numbers)
        containerd = containerd or (PLAIN if number % 2 else EKS)
        machine = Machine(self.folder, number, taint, containerd, f"zone{number % 2}" if has_zone else "")
        run("ip", "link", "add", machine.name, "up", "master", "spine", "type", "veth", "peer", "eth0", "netns", str(machine.init))
        run("ip", "route", "add", f"10.89.{machine.number}.0/24", "via", f"10.88.0.{machine.number}")
        self.machines.append(machine)
        return machine

    def power_off(self, machine: Machine) -> None:
        """Ends a machine without warning, with its disk. Its Node object stays."""
        run("ip", "link", "delete", machine.name)
        os.kill(machine.init, signal.SIGKILL)
        machine.process.wait()
        self.machines.remove(machine)

    def destroy(self, machine: Machine) -> None:
        """Powers a machine off, and deletes its Node object, as a cloud provider does it."""
        self.power_off(machine)
        run("kubectl", "delete", "node", machine.name)
