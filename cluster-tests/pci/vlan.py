"""The node's address, a virtual address and interception work on a tagged VLAN."""

from collections.abc import Iterator
from contextlib import contextmanager

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import service
from .guest import Guest
from .hosts import Host, host
from .rack import MEMBERS, Cable

SECTIONS = """
[content]
clients = ["10.0.0.0/24"]
memory = "64MiB"
[[origin]]
name = "files"
url = "http://10.0.0.2:8000/cached/"
intercept = true
[embedded]
listen = "10.0.0.100:11211"
clients = ["10.0.0.0/24"]
[[pool]]
name = "web"
vip = "10.0.0.100"
store = "embedded"
clients = ["10.0.0.0/24"]
"""


def the_node_serves_on_its_vlan(guest: Guest) -> None:
    service.configure(guest, {cable.name: cable.nic for cable in MEMBERS}, "vlan = 10", SECTIONS)
    with tagged_host(guest, 1, MEMBERS[0]) as client, tagged_host(guest, 2, MEMBERS[1]) as server, service.running(guest) as node:
        client.exchange(node)
        expect_reply(client, "tcp", r"set key 0 0 6\r\ntagged\r\n", "STORED")
        eventually(lambda: expect_reply(client, "udp", r"\0\1\0\0\0\1\0\0get key\r\n", "tagged"))

        guest.run("mkdir -p /srv/cached; echo text | tee /srv/cached/file >/srv/relayed")
        guest.run(f"systemd-run --unit origin {server.enter} busybox httpd -f -p 8000 -h /srv")
        try:
            eventually(lambda: expect(is_cached(client, "cached/file"), "the request is not intercepted"))
            expect(not is_cached(client, "relayed"), "a request outside of the origin is cached")
            guest.run("nft 'add table ip wall; add chain ip wall in { type filter hook input priority 0; }'")
            guest.run("nft add rule ip wall in tcp dport 8000 drop")
            expect(not is_cached(client, "cached/file"), "the client does not bypass the firewall")
            # The client would also pass if this kernel refused the rules for a bypass.
            states = [row["state"] for row in service.status(guest)["intercept"]]
            expect(states == ["not_delivered"], f"interception has the states {states}")
        finally:
            guest.run("systemctl stop origin")


@contextmanager
def tagged_host(guest: Guest, number: int, cable: Cable) -> Iterator[Host]:
    with host(guest, number, cable.name) as created:
        created.run(f"ip link set {cable.name} up")
        created.run(f"ip link add tagged link {cable.name} type vlan id 10")
        created.bring_up("tagged")
        try:
            yield created
        finally:
            created.run("ip link delete tagged")


def expect_reply(client: Host, protocol: str, request: str, text: str) -> None:
    script = f'exec 3<>/dev/{protocol}/10.0.0.100/11211; printf "{request}" >&3; dd count=1 status=none <&3'
    reply = client.run(f"timeout 10 bash -c '{script}'")
    expect(text in reply, f"the virtual address answers {reply!r} over {protocol}")


def is_cached(client: Host, path: str) -> bool:
    return "cache-status" in client.run(f"timeout 60 busybox wget -S -O /dev/null http://10.0.0.2:8000/{path}").lower()
