"""The package gives the service access to its ports, and `smartswitch check` names what is missing."""

from ..rig.expectations import expect
from . import rack, service
from .guest import Guest
from .hosts import host


def udev_grants_only_nics(guest: Guest) -> None:
    # The virtio NIC was bound before the package was installed.
    for device in rack.SPARE_NIC, rack.NOT_A_NIC:
        rack.bind(guest, device, "vfio-pci")
    for device in rack.VIRTIO.nic, rack.SPARE_NIC, rack.NOT_A_NIC:
        expected = "root 600" if device == rack.NOT_A_NIC else "smartswitch 660"
        found = guest.run(f"stat -c '%G %a' {rack.vfio_file(guest, device)}")
        expect(found == expected, f"the vfio file of {device} has the group and mode {found} instead of {expected}")


def check_reports_a_kernel_driver(guest: Guest) -> None:
    rack.bind(guest, rack.SPARE_NIC, "e1000")
    service.configure(guest, {"spare": rack.SPARE_NIC})
    expect_refusal(guest, "vfio-pci")
    service.configure(guest, {"uplink": [rack.VIRTIO.nic, rack.SPARE_NIC]})
    expect_refusal(guest, "vfio-pci")
    rack.bind(guest, rack.SPARE_NIC, "vfio-pci")
    guest.run(f"smartswitch check {service.CONFIG}")


def check_reports_a_forbidden_group(guest: Guest) -> None:
    rack.bind(guest, rack.SPARE_NIC, "vfio-pci")
    service.configure(guest, {"spare": rack.SPARE_NIC})
    guest.run(f"smartswitch check {service.CONFIG}")
    file = rack.vfio_file(guest, rack.SPARE_NIC)
    guest.run(f"chgrp root {file}")
    expect_refusal(guest, file)


def af_xdp_needs_the_drop_in(guest: Guest) -> None:
    guest.run("ip link add near up type veth peer name far")
    service.configure(guest, {"veth": "net_af_xdp0,iface=near"})
    with host(guest, 1, "far") as client:
        client.bring_up("far")
        # The kernel must not answer for the node.
        guest.run("ip link set near arp off")
        with service.drop_in(guest, "/usr/share/smartswitch/af-xdp.conf"), service.running(guest) as node:
            client.ping(node)
        expect_refusal(guest, "af-xdp.conf")


def expect_refusal(guest: Guest, remedy: str) -> None:
    status, output = guest.attempt(f"smartswitch check {service.CONFIG}")
    expect(status == 1 and remedy in output, f"`check` must fail and name {remedy}, but ended with {status}: {output}")
