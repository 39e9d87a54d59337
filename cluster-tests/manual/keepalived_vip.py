"""Lets the real keepalived move a pool's VIP between two nodes with `interface`, as docs/deployment.md describes it. It needs root."""

import argparse
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from ..rig.isolation import isolate
from ..rig.machines import Machine, create_switch, mount_tmpfs, run
from ..rig.vip import VipClients
from .guide import DEADLINE_S, blocks, wait
from .keepalived import ADDRESS, VIP_CONFIGURATION, Server

(SECTIONS,) = blocks("deployment.md", "toml")["Two nodes in a rack"]
PORT = 11211
HITS = re.compile(r"^smartswitch_pool_hits_total\S* (\S+)", re.MULTILINE)


class VipServer(Server):
    """A machine whose node has the guide's sections. The machines 1 and 2 share a directory."""

    def __init__(self, number: int, binary: Path, folder: Path) -> None:
        self.pki = folder / "pki"
        run(binary, "pki", "node", self.pki, "--id", number)
        super().__init__(number, binary, folder, VIP_CONFIGURATION)

    def node_configuration(self) -> str:
        peer = 3 - self.number
        keys = f"{self.pki}/{self.number:016x}"
        sections = SECTIONS.replace("10.0.1.251", self.address).replace("10.0.1.", "10.0.0.")
        return sections.replace("[node]", f'[node]\nid = "{self.number}"\ndata = "{self.home}/data"') + (
            f'[fabric]\nlisten = "{self.address}:6364"\npeer = [{{ id = "{peer}", address = "10.0.0.{peer}:6364" }}]\n'
            f'ca = "{self.pki}/ca.crt"\ncertificate = "{keys}.crt"\nkey = "{keys}.key"\n[directory]\nfounders = ["1"]\n'
        )

    def stop_keepalived(self) -> None:
        os.kill(self.keepalived_pid, signal.SIGTERM)
        os.waitpid(self.keepalived_pid, 0)

    def restart_keepalived(self) -> None:
        earlier = len(self.states())
        self.start_keepalived()
        wait("keepalived to accept the node", lambda: "BACKUP" in self.states()[earlier:])

    def ask_admin(self, path: str) -> str:
        return run(*self.inside, "curl", "-fsS", "--noproxy", "*", f"http://127.0.0.1:9311{path}")

    def hits(self) -> float:
        return sum(map(float, HITS.findall(self.ask_admin("/metrics"))))


def start_memcached(folder: Path) -> None:
    machine = Machine(11, folder)
    run(*machine.inside, "sysctl", "-w", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2")
    run(*machine.inside, "ip", "-batch", "-", text=f"link set eth0 address 02:00:00:00:01:0b\naddress add {ADDRESS}/32 dev lo\n")
    subprocess.Popen([*machine.inside, "memcached", "--user=root", f"--udp-port={PORT}", f"--listen={ADDRESS},{machine.address}"])


def wait_served(clients: VipClients, active: VipServer, standby: VipServer) -> None:
    """Waits until only `active` has the VIP, and clients get right replies over TCP and UDP."""

    def is_served() -> bool:
        replies = clients.udp_replies
        clients.write_and_read()
        return clients.udp_replies > replies

    wait("the move of the VIP", lambda: active.has_address() and not standby.has_address())
    wait("replies at the VIP", is_served)


def wait_cached(clients: VipClients, server: VipServer) -> None:
    """Waits until the node answers gets over UDP from its cache."""

    def has_hit() -> bool:
        hits = server.hits()
        clients.read_over_udp()
        return server.hits() > hits

    wait("a hit over UDP", has_hit)


def moves(title: str, clients: VipClients, source: VipServer, target: VipServer, cause: Callable[[], object]) -> None:
    assert not target.has_address(), "the standby has the VIP before the move"
    cause()
    began = time.monotonic()
    wait_served(clients, target, source)
    print(f"{title}: machine {target.number} served after {time.monotonic() - began:.1f} s")


def an_upgrade_keeps_the_vip(title: str, clients: VipClients, active: VipServer, standby: VipServer) -> None:
    before = active.states()
    active.upgrade()
    wait("a healthy node", lambda: active.ask_admin("/healthz/memcached"))
    wait_served(clients, active, standby)
    assert active.states() == before, f"{title} has taken the VIP away"
    print(f"{title}: the VIP stayed")


def test(binary: Path, folder: Path) -> None:
    mount_tmpfs(folder / "memory", "1G")
    create_switch()
    start_memcached(folder)
    run(binary, "pki", "init", folder / "pki")
    clients = VipClients((ADDRESS, PORT), "counter")
    first = VipServer(1, binary, folder)
    second = VipServer(2, binary, folder)
    # A founder waits for its peers, so both nodes start together. The second one gets no VIP without keepalived.
    second.stop_keepalived()
    second.spawn_node()
    first.start()
    wait_served(clients, first, second)
    second.restart_keepalived()
    an_upgrade_keeps_the_vip("an upgrade", clients, first, second)

    wait_cached(clients, first)
    moves("maintenance", clients, first, second, first.stop_keepalived)
    wait_cached(clients, second)
    first.restart_keepalived()
    moves("a crash", clients, second, first, lambda: os.kill(second.pid, signal.SIGKILL))
    wait_cached(clients, first)

    second.start()
    moves("a crash of the only voter", clients, first, second, lambda: os.kill(first.pid, signal.SIGKILL))
    # An upgrade accepts only the problems that the old process has noticed.
    wait("the loss of the directory", lambda: "lacks the agreement of all nodes" in second.ask_admin("/api/status"))
    # Without a directory, the new process fails its health check for some seconds.
    an_upgrade_keeps_the_vip("an upgrade of the survivor", clients, second, first)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.manual.keepalived_vip", description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.folder:
        sys.exit(isolate("keepalived-vip", 5 * DEADLINE_S))
    test(options.binary.resolve(), options.folder)
