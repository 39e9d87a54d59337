"""systemd's watchdog replaces a frozen node, and leaves a healthy one alone."""

from ..rig.expectations import expect
from ..rig.waiting import eventually
from . import service
from .guest import Guest
from .hosts import host
from .rack import VIRTIO

WATCHDOG_S = 10
# Maximum time until a frozen node is replaced. It is below the unit's TimeoutStopSec, so a signal without effect fails the check.
RESTART_TIMEOUT_S = 60


def only_a_frozen_node_is_restarted(guest: Guest) -> None:
    guest.run("grep -q ^WatchdogSec= /lib/systemd/system/smartswitch.service")
    guest.write("/run/watchdog.conf", f"[Service]\nWatchdogSec={WATCHDOG_S}s\n")
    service.configure(guest, {"clients": VIRTIO.nic})
    with service.drop_in(guest, "/run/watchdog.conf"), host(guest, 1, VIRTIO.name) as client, service.running(guest, restarts=1) as node:
        client.bring_up(VIRTIO.name)
        eventually(lambda: expect(keepalive_span_s(guest) > 2 * WATCHDOG_S, "the node does not keep sending WATCHDOG=1"))
        service.expect_property(guest, "NRestarts", "0")

        guest.run(f"kill -STOP {service.unit_property(guest, 'MainPID')}")
        eventually(lambda: service.expect_property(guest, "NRestarts", "1"), RESTART_TIMEOUT_S)
        eventually(lambda: service.expect_property(guest, "ActiveState", "active"))
        client.ping(node)


def keepalive_span_s(guest: Guest) -> float:
    """Returns the time from the node's start to its latest keepalive."""
    latest_us = int(service.unit_property(guest, "WatchdogTimestampMonotonic"))
    return (latest_us - int(service.unit_property(guest, "ActiveEnterTimestampMonotonic"))) / 1e6
