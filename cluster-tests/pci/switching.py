"""Traffic passes between the NICs, and between a NIC and the host interface."""

from contextlib import ExitStack

from . import service
from .guest import Guest
from .hosts import host
from .rack import MODELS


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
