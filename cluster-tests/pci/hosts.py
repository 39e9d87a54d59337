"""The hosts of the rack: network namespaces of the guest that ping each other and download files."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ..rig.waiting import TIMEOUT_S, eventually
from .guest import Guest

# A file of this size needs many bursts of full segments.
FILE_BYTES = 1 << 20


@dataclass(frozen=True)
class Host:
    guest: Guest
    address: str
    # The command that runs a program in the host's namespace. It is empty for the node's own host.
    enter: str = ""

    def run(self, command: str) -> str:
        return self.guest.run(f"{self.enter} {command}")

    def bring_up(self, interface: str) -> None:
        self.run(f"ip address add {self.address}/24 dev {interface}")
        self.run(f"ip link set {interface} up")

    def ping(self, other: Host) -> None:
        """Waits until `other` answers a ping that fills a frame."""
        eventually(lambda: self.run(f"ping -q -c 1 -W 2 -s 1472 -M do {other.address}"))

    def download(self, server: Host, size_bytes: int = FILE_BYTES, flows: int = 1) -> None:
        """Downloads a random file over `flows` TCP connections, and compares the bytes."""
        self.guest.run(f"""cd /srv; head -c {size_bytes} /dev/urandom >file
            {server.enter} busybox httpd -f &
            trap "kill $!; wait" EXIT
            until grep -qs ':0050 0*:0000 0A' /proc/$!/net/tcp*; do kill -0 $!; done
            {self.enter} timeout {TIMEOUT_S} busybox wget -qO- $(yes http://{server.address}/file 2>&- | head -n {flows}) >received
            cat {"file " * flows}| cmp - received""")

    def exchange(self, other: Host) -> None:
        """Tests ping, and TCP in both directions."""
        self.ping(other)
        self.download(other)
        other.download(self)


@contextmanager
def host(guest: Guest, number: int, *interfaces: str) -> Iterator[Host]:
    """Lends interfaces to a new host. They are down, and have no address."""
    name = f"host{number}"
    guest.run(f"ip netns add {name}")
    for interface in interfaces:
        guest.run(f"ip link set {interface} netns {name}")
    try:
        created = Host(guest, f"10.0.0.{number}", f"nsenter --net=/run/netns/{name}")
        # An idle host must be silent, and a retransmission must not move a flow to another member of a bond.
        created.run("busybox sysctl -w net.ipv6.conf.all.disable_ipv6=1 net.core.txrehash=0")
        yield created
    finally:
        for interface in interfaces:
            guest.run(f"ip -n {name} link set {interface} netns 1")
        guest.run(f"ip netns delete {name}")
