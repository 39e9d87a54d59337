"""A `bond` port is the uplink to a Linux bond in mode 802.3ad."""

import json

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import service
from .guest import Guest
from .hosts import Host, host
from .rack import MEMBERS, VIRTIO, Cable

# A fair hash leaves one of two members without a flow once in 2^31 runs.
FLOWS = 32
# One flow has more bytes than the LACPDUs of a whole download.
FLOW_BYTES = 32 << 10
# The bits Synchronization, Collecting and Distributing of an LACP port state (IEEE 802.1AX).
IN_SERVICE = 0x38


def traffic_survives_the_loss_of_either_member(guest: Guest) -> None:
    service.configure(guest, {"uplink": [member.nic for member in MEMBERS], "servers": VIRTIO.nic})
    with host(guest, 1, *(member.name for member in MEMBERS)) as client, host(guest, 2, VIRTIO.name) as server:
        create_linux_bond(client)
        server.bring_up(VIRTIO.name)
        with service.running(guest) as node:
            # No host has sent a packet yet, so an idle node has to negotiate.
            expect_traffic_on(MEMBERS, client, server)
            client.exchange(node)
            for failed in MEMBERS:
                failed.set_link(guest, False)
                expect_traffic_on([member for member in MEMBERS if member != failed], client, server)
                failed.set_link(guest, True)
                expect_traffic_on(MEMBERS, client, server)


def create_linux_bond(client: Host) -> None:
    client.run("ip link add uplink type bond mode 802.3ad miimon 100 lacp_rate fast xmit_hash_policy layer3+4")
    for member in MEMBERS:
        client.run(f"ip link set {member.name} master uplink")
    client.bring_up("uplink")


def expect_traffic_on(members: list[Cable], client: Host, server: Host) -> None:
    """Waits until both ends use exactly `members`. Then all flows must complete, and each of these members must carry some."""
    eventually(lambda: expect_negotiated(members, client))
    eventually(lambda: expect_status(members, client.guest))
    client.ping(server)
    before = {member: received_bytes(member, client) for member in members}
    client.download(server, FLOW_BYTES, FLOWS)
    for member in members:
        received = received_bytes(member, client) - before[member]
        expect(received >= FLOW_BYTES, f"the node sent only {received} bytes of {FLOWS} flows on {member.nic}")


def expect_negotiated(members: list[Cable], client: Host) -> None:
    links = json.loads(client.run("ip -json -details link show master uplink"))
    ports = {link["ifname"]: link["linkinfo"]["info_slave_data"] for link in links}
    active = {
        name
        for name, port in ports.items()
        if port["mii_status"] == "UP" and port["ad_actor_oper_port_state"] & port["ad_partner_oper_port_state"] & IN_SERVICE == IN_SERVICE
    }
    expected = {member.name for member in members}
    expect(active == expected, f"Linux must distribute on {expected}, but has {ports}")


def expect_status(members: list[Cable], guest: Guest) -> None:
    status = service.status(guest)
    port = next(port for port in status["ports"] if port["name"] == "uplink")
    expected = [{"device": member.nic, "link": member in members, "active": member in members} for member in MEMBERS]
    expect(port["link"] and port.get("members") == expected, f"the port must have a link and the members {expected}, but is {port}")
    troubles = [trouble for part in status["parts"] for trouble in part["troubles"] + part["faults"]]
    for member in MEMBERS:
        is_named = any(member.nic in trouble for trouble in troubles)
        expect(is_named != (member in members), f"the troubles {troubles} do not match the members {expected}")


def received_bytes(member: Cable, client: Host) -> int:
    return int(json.loads(client.run(f"ip -json -statistics link show {member.name}"))[0]["stats64"]["rx"]["bytes"])
