"""Runs two nodes behind the real keepalived, with the configuration in docs/deployment.md. It needs root."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from ..rig.isolation import isolate
from ..rig.machines import Machine, create_switch, mount_tmpfs, run
from ..rig.origins import HOST, MAX_LENGTH, MIB, Origins, content
from .guide import DEADLINE_S, ROOT, blocks, wait

ADDRESS, PORT = "10.0.0.250", 9340
# The guide allows an upgrade to delay requests for this long.
UPGRADE_PAUSE_S = 15
CONFIGURATION, VIP_SCRIPT = blocks("deployment.md", "keepalived")["Two nodes in a rack"]
VIP_CONFIGURATION = re.sub(r"  script .*\n", VIP_SCRIPT, CONFIGURATION)


class Server(Machine):
    """A machine with a node and keepalived."""

    def __init__(self, number: int, binary: Path, folder: Path, configuration: str = CONFIGURATION) -> None:
        super().__init__(number, folder)
        self.binary, self.log = binary, folder / f"machine{number}.log"
        (self.home / "node.toml").write_text(self.node_configuration())
        (self.home / "keepalived.conf").write_text(configuration.replace("10.0.1.250", ADDRESS))
        self.start_keepalived()

    def node_configuration(self) -> str:
        return (
            f'[node]\ndata = "{self.home}/data"\n[content]\nlisten = "0.0.0.0:{PORT}"\nclients = ["10.0.0.0/24"]\n'
            f'disk = "{self.home}/cache"\ncapacity = "1GiB"\n[[origin]]\nname = "web"\nurl = "http://{HOST}/"\n'
        )

    def start_keepalived(self) -> None:
        self.keepalived_pid = self.spawn("keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", *self.keepalived_files())

    def keepalived_files(self) -> list[str]:
        return [f"--use-file={self.home}/keepalived.conf", f"--pid={self.home}/main.pid", f"--vrrp_pid={self.home}/vrrp.pid"]

    def spawn(self, *command: str | Path) -> int:
        with self.log.open("a") as log:
            return subprocess.Popen([*self.inside, *command], stdout=log, stderr=log, env={"PATH": os.environ["PATH"]}).pid

    def spawn_node(self) -> None:
        self.pid = self.spawn(self.binary, "run", "--config", self.home / "node.toml")

    def start(self) -> None:
        self.spawn_node()
        self.wait_eligible()

    def upgrade(self) -> None:
        self.pid = json.loads(run(*self.inside, self.binary, "upgrade", "--json"))["pid"]

    def wait_eligible(self) -> None:
        wait("keepalived to accept the node", lambda: self.states()[-1:] in (["BACKUP"], ["MASTER"]))

    def states(self) -> list[str]:
        """Returns all states that keepalived has entered."""
        return re.findall(r"Entering (\w+) STATE", self.log.read_text())

    def has_address(self) -> bool:
        return ADDRESS in run(*self.inside, "ip", "address")


def is_served() -> bool:
    with closing(HTTPConnection(ADDRESS, PORT, timeout=0.5)) as connection:
        connection.request("GET", "/web/700/small")
        return connection.getresponse().read() == content("/700/small", 0, 700)


def upgrades_keep_the_address(active: Server, standby: Server) -> None:
    before, name = (active.states(), standby.states()), f"/{MAX_LENGTH}/large"
    with closing(HTTPConnection(ADDRESS, PORT, timeout=DEADLINE_S)) as connection:
        connection.request("GET", f"/web{name}")
        response = connection.getresponse()
        beginning = response.read(MIB)
        # Together these last for several health checks.
        for server in (active, active, active, standby):
            server.upgrade()
        assert beginning + response.read() == content(name, 0, MAX_LENGTH), "the download has wrong bytes"
    assert (active.states(), standby.states()) == before and active.has_address(), "an upgrade has moved the address"
    print("upgrades: the address stayed")


def fails_over(title: str, standby: Server, fault: Callable[[], object]) -> float:
    assert not standby.has_address(), "the standby has the address before the fault"
    fault()
    began = time.monotonic()
    wait(f"service after {title}", lambda: standby.has_address() and is_served())
    seconds = time.monotonic() - began
    print(f"{title}: the standby served after {seconds:.1f} s")
    return seconds


def the_playbook_writes_the_same() -> None:
    template = (ROOT / "ops/ansible/roles/node/templates/keepalived.conf.j2").read_text().split("\n", 1)[1]
    vip_options = r"{{ '(.*?)' if node_shares_vip else '' }}"
    for configuration, options in (CONFIGURATION, ""), (VIP_CONFIGURATION, r"\1"):
        pattern = r"\S+".join(map(re.escape, re.split(r"{{.*?}}", re.sub(vip_options, options, template))))
        assert re.fullmatch(pattern, configuration), "the playbook's keepalived.conf differs from the guide's"


def test(binary: Path, folder: Path) -> None:
    memory = mount_tmpfs(folder / "memory", "3G")
    create_switch()
    Origins(memory / "folder")
    first, second = Server(1, binary, folder), Server(2, binary, folder)
    first.start()
    wait("service at the virtual address", is_served)
    second.start()
    upgrades_keep_the_address(first, second)
    fails_over("a crash", second, lambda: os.kill(first.pid, signal.SIGKILL))
    first.start()
    seconds = fails_over("a hang", first, lambda: os.kill(second.pid, signal.SIGSTOP))
    assert seconds > UPGRADE_PAUSE_S, "a slow upgrade would move the address"
    os.kill(second.pid, signal.SIGCONT)
    second.wait_eligible()
    # To the others, a machine without power is one that sends nothing more.
    fails_over("a power loss", second, lambda: run("ip", "link", "set", first.port, "nomaster"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.manual.keepalived", description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.folder:
        sys.exit(isolate("keepalived", 5 * DEADLINE_S))
    the_playbook_writes_the_same()
    test(options.binary.resolve(), options.folder)
