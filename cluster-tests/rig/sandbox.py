"""Namespaces in which the names of public hosts lead to loopback, and the processes that run there."""

import contextlib
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from . import expectations
from .expectations import Failure, expect

# The address of all hosts for a node. Clients get another one, so a mock knows who is asking.
FOR_NODES = "127.0.0.2"
# The address of all hosts for a client.
FOR_CLIENTS = "127.0.0.3"
# Maximum time for a command, or for a condition to become true.
TIMEOUT_S = 90
# The folder into which `ops/setup` installs clients.
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "smartswitch")
# The curl of the benchmarks, from jobs/conda-forge.txt.
CURL = CACHE / "jobs/conda-forge/bin/curl"

wait = partial(expectations.wait, timeout_s=TIMEOUT_S, interval_s=0.02)


class CommandFailed(Failure):
    """A command has ended with an error. The message is its output."""


def enter() -> None:
    """Starts this program again in new namespaces. They have only loopback, and all their processes end with the program."""
    if os.environ.pop("PRESETS_IN_SANDBOX", None):
        return
    unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
    os.execvpe("unshare", [*unshare, sys.executable, "-B", *sys.orig_argv[1:]], {**os.environ, "PRESETS_IN_SANDBOX": "1"})


class Shell:
    """A shell with an empty home folder, and with none of the developer's settings. It trusts only the CA of the mocks."""

    def __init__(self, home: Path, ca: Path) -> None:
        self.home = home
        folders = [Path(sys.executable).parent, CACHE / "web/python/bin", os.environ["PATH"], "/usr/sbin"]
        self.environment = {"HOME": str(home), "TMPDIR": str(home), "PATH": ":".join(map(str, folders)), "SSL_CERT_FILE": str(ca)}

    def write(self, name: str, text: str) -> None:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text + "\n")

    def read(self, name: str) -> str:
        return (self.home / name).read_text()

    def run(self, *lines: str) -> str:
        """Runs a script that must succeed, and returns its output."""
        command = ["timeout", str(TIMEOUT_S), "bash", "-ec", "\n".join(["exec 2>&1", *lines])]
        done = subprocess.run(command, cwd=self.home, env=self.environment, input=b"", stdout=subprocess.PIPE, check=False)
        output = done.stdout.decode(errors="replace")
        expect(done.returncode != 124, f"{output}\nthe command timed out")
        if done.returncode:
            raise CommandFailed(output)
        return output

    @contextlib.contextmanager
    def serve(self, command: list[str], ready: str) -> Iterator[None]:
        """Runs a server for the time of the block, which begins when the server has printed `ready`. Its output is the file `log`."""
        with (self.home / "log").open("w") as log:
            server = subprocess.Popen(command, cwd=self.home, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            wait(shlex.join(command), lambda: ready in self.read("log") or server.poll() is not None)
            expect(server.poll() is None, f"a server did not start: {self.read('log')}")
            yield
        finally:
            server.terminate()
            server.wait(TIMEOUT_S)
        expect(server.returncode == 0, f"a server ended with {server.returncode}: {self.read('log')}")


class Sandbox:
    """Sets up loopback, the names of the hosts, and their certificate. Call `enter` first."""

    def __init__(self, folder: Path, hosts: list[str]) -> None:
        self.folder, self.ca = folder, folder / "ca.crt"
        self.certificate, self.key = folder / "hosts.crt", folder / "hosts.key"
        shell = Shell(folder, self.ca)
        for name, address in [("hosts-of-nodes", FOR_NODES), ("hosts-of-clients", FOR_CLIENTS)]:
            shell.write(name, "\n".join([f"127.0.0.1 localhost {os.uname().nodename}", *(f"{address} {host}" for host in hosts)]))
        issue = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=" + ",".join(f"DNS:{host}" for host in hosts)
        shell.run(
            "ip link set lo up",
            "mount --bind hosts-of-clients /etc/hosts",
            # This hides the sockets of the machine's own services, such as its resolver and containerd.
            "mount -t tmpfs none /run",
            f"{issue} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
            f"{issue} -subj /CN=hosts -keyout hosts.key -out hosts.crt -CA ca.crt -CAkey ca.key {extensions}",
        )

    def relocate(self, addresses: dict[str, str]) -> None:
        """Gives each host one address for both nodes and clients, in place of loopback."""
        self._write_hosts("hosts-of-nodes", addresses)
        self.relocate_for_clients(addresses)

    def relocate_for_clients(self, addresses: dict[str, str]) -> None:
        """Replaces the hosts that clients know. Commands of `as_node` keep theirs."""
        self._write_hosts("hosts-of-clients", addresses)

    def _write_hosts(self, name: str, addresses: dict[str, str]) -> None:
        lines = [f"127.0.0.1 localhost {os.uname().nodename}", *(f"{address} {host}" for host, address in addresses.items())]
        (self.folder / name).write_text("\n".join(lines) + "\n")

    def new_home(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.folder))

    def as_node(self, command: list[str]) -> list[str]:
        """Wraps a command, so that it finds the hosts at their address for nodes."""
        return ["unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/hosts; exec "$@"', f"{self.folder}/hosts-of-nodes", *command]
