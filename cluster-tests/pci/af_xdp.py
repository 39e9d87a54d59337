"""A `net_af_xdp` port works on a NIC whose driver has native XDP and zero copy."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import rack, service
from .guest import Guest
from .hosts import Host, host
from .rack import VIRTIO

INTERFACE = "port"
# A burst fits into each ring on its path, so that even a slow node has no reason to drop a frame.
BURST_FRAMES = 100
BURSTS = 10
JUMBO_MTU = 9000


def zero_copy_behind_an_iommu_loses_no_frames(guest: Guest) -> None:
    # The guest has free huge pages, and the node must leave them alone.
    with switch_on_af_xdp(guest, 1500) as (client, node):
        domain = guest.run(f"cat /sys/bus/pci/devices/{VIRTIO.nic}/iommu_group/type")
        expect(domain.startswith("DMA"), f"the IOMMU does not translate: its domain has the type {domain}")
        sockets = guest.run("modprobe xsk_diag; ss --xdp --all --extended")
        expect("zc:1" in sockets, f"the port is not in zero-copy mode: {sockets}")
        client.ping(node)
        for _ in range(BURSTS):
            expect_replies_to_a_burst(client, node)
        client.exchange(node)


def an_interface_with_jumbo_frames_opens(guest: Guest) -> None:
    with switch_on_af_xdp(guest, JUMBO_MTU) as (client, node):
        mtu = guest.run(f"cat /sys/class/net/{INTERFACE}/mtu")
        expect(mtu == "1500", f"the interface has the MTU {mtu} instead of the node's")
        client.exchange(node)
        metrics = guest.run("busybox wget -qO- http://127.0.0.1:9311/metrics")
        expect(re.search(r'tx_tc_bytes_total\{port="rack"\} [1-9]', metrics) is not None, "the download did not take the TC fast path")


@contextmanager
def switch_on_af_xdp(guest: Guest, interface_mtu: int) -> Iterator[tuple[Host, Host]]:
    """Gives the virtio NIC to the kernel's driver, and runs the node on its interface. Yields a client and the node."""
    rack.bind(guest, VIRTIO.nic, "virtio-pci")
    guest.run(f"cd /sys/bus/pci/devices/{VIRTIO.nic}/virtio*/net; ip link set * name {INTERFACE}")
    service.configure(guest, {"rack": f"net_af_xdp0,iface={INTERFACE}"})
    with service.drop_in(guest, "/usr/share/smartswitch/af-xdp.conf"), host(guest, 1, VIRTIO.name) as client:
        # QEMU stalls the NIC's transmit queue while the other end of the cable is down.
        client.bring_up(VIRTIO.name)
        # The kernel must not answer for the node.
        guest.run(f"ip link set {INTERFACE} mtu {interface_mtu} arp off up")
        with service.running(guest) as node:
            yield client, node


def expect_replies_to_a_burst(client: Host, node: Host) -> None:
    """Sends pings that fill their frames. The kernel counts them, because `ping` does not wait for late replies."""
    sent_before, answered_before = echo_counters(client)
    # Without `-i 0`, ping sends the rest of an interrupted preload at one frame a second.
    client.run(f"ping -q -i 0 -c {BURST_FRAMES} -l {BURST_FRAMES} -s 1472 {node.address} || true")

    def expect_all_replies() -> None:
        sent, answered = echo_counters(client)
        sent -= sent_before
        answered -= answered_before
        expect(0 < sent <= answered, f"the node answered {answered} of {sent} pings")

    eventually(expect_all_replies)


def echo_counters(client: Host) -> tuple[int, int]:
    """Returns the numbers of sent echo requests and of received replies."""
    counters = json.loads(client.run("nstat --json --ignore --noupdate --zeros IcmpOutEchos IcmpInEchoReps"))["kernel"]
    return counters["IcmpOutEchos"], counters["IcmpInEchoReps"]
