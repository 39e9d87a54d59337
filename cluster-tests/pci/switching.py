"""Traffic passes between the NICs, and between a NIC and the host interface."""

from contextlib import ExitStack

import service
from guest import Guest
from hosts import host
from rack import MODELS, VIRTIO


def each_model_carries_traffic(guest: Guest) -> None:
    service.configure(guest, {cable.name: cable.nic for cable in MODELS})
    with service.running(guest) as node, ExitStack() as stack:
        clients = [stack.enter_context(host(guest, cable.slot, cable.name)) for cable in MODELS]
        for client, cable in zip(clients, MODELS, strict=True):
            client.bring_up(cable.name)
        for index, client in enumerate(clients):
            client.exchange(node)
            client.download(clients[index - 1])
        # An operator checks a configuration while the node has its NICs open.
        guest.run(f"smartswitch check {service.CONFIG}; systemctl reload smartswitch")


def the_node_answers_on_its_vlan(guest: Guest) -> None:
    service.configure(guest, {"trunk": VIRTIO.nic}, "vlan = 10")
    with host(guest, 1, VIRTIO.name) as client:
        client.run(f"ip link set {VIRTIO.name} up")
        client.run(f"ip link add tagged link {VIRTIO.name} type vlan id 10")
        client.bring_up("tagged")
        try:
            with service.running(guest) as node:
                client.exchange(node)
        finally:
            client.run("ip link delete tagged")
