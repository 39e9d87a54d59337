"""The delayed link to the origin's network namespace."""

import collections
import contextlib
import fcntl
import multiprocessing
import os
import select
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from .sandbox import Sandbox, Shell, wait

# The address of clients and caches.
NEAR = "10.0.0.1"
# The origin's address with HTTP/2. Before version 1.25, nginx enables HTTP/2 for a whole address.
FAR_HTTP2 = "10.0.0.2"
# The origin's address with only HTTP/1.1.
FAR_HTTP1 = "10.0.0.3"
# The payload of a TCP segment with an MTU of 1500.
SEGMENT_BYTES = 1448
# Maximum size of a socket buffer. The kernel's default for sending would itself cap a connection.
BUFFER_BYTES = 32 << 20


def open_tap(name: str) -> int:
    """Creates a TAP device that passes segments of up to 64 KiB."""
    set_interface, tap_with_offload_header, set_offload, checksum_and_tso = 0x400454CA, 0x5002, 0x400454D0, 3
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, set_interface, struct.pack("16sH22x", name.encode(), tap_with_offload_header))
    fcntl.ioctl(tap, set_offload, checksum_and_tso)
    return tap


def delay(near: int, far: int, delay_s: float) -> None:
    """Passes frames between two TAP devices, each after a delay. Not every kernel has netem."""
    queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout_s = max(0, queue[0][0] - time.monotonic()) if queue else None
        for tap in select.select([near, far], [], [], timeout_s)[0]:
            queue.append((time.monotonic() + delay_s, far if tap == near else near, os.read(tap, 1 << 17)))
        while queue and queue[0][0] <= time.monotonic():
            _, tap, frame = queue.popleft()
            # A device that is not up yet refuses frames.
            with contextlib.suppress(OSError):
                os.write(tap, frame)


class Link(Shell):
    def __init__(self, sandbox: Sandbox, round_trip_s: float) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.round_trip_s = round_trip_s
        # The prefix of a command that runs in the origin's namespace.
        self.far = f"nsenter --net='{self.home}/network'"
        arguments = (open_tap("near"), open_tap("far"), round_trip_s / 2)
        multiprocessing.get_context("fork").Process(target=delay, args=arguments, daemon=True).start()
        self.run(
            "touch network; unshare --net=network true",
            "ip link set lo mtu 1500",
            "ip link set far netns ~/network",
            "ip link set near up txqueuelen 20000",
            f"ip address add {NEAR}/24 dev near",
            f"sysctl net.ipv4.tcp_rmem='4096 131072 {BUFFER_BYTES}'",
            f"{self.far} ip link set far up txqueuelen 20000",
            *(f"{self.far} ip address add {address}/32 dev far" for address in [FAR_HTTP2, FAR_HTTP1]),
            f"{self.far} sysctl net.ipv4.tcp_wmem='4096 16384 {BUFFER_BYTES}'",
        )

    def wait_until_idle(self, idle_s: float) -> None:
        """Returns when no packet has crossed the link for `idle_s`."""

        def stays_idle() -> bool:
            before = self._counters()
            deadline = time.monotonic() + idle_s
            while self._counters() == before:
                if time.monotonic() >= deadline:
                    return True
                time.sleep(self.round_trip_s / 4)
            return False

        wait("an idle link", stays_idle)

    def received_bytes(self) -> int:
        """Returns the bytes that have come from the origin, with the headers of their packets."""
        return int(self._counters().split(":")[1].split()[0])

    @contextlib.contextmanager
    def limited(self, mbit_s: int) -> Iterator[None]:
        """Lets all connections of the origin share a bandwidth, behind a queue of 200 ms."""
        # A burst below two frames makes the kernel split large segments, so that each packet's headers count.
        self.run(f"{self.far} tc qdisc add dev far root tbf rate {mbit_s}mbit burst 3000 latency 200ms")
        try:
            yield
        finally:
            self.run(f"{self.far} tc qdisc del dev far root")

    def _counters(self) -> str:
        """Returns the kernel's line with the link's counts of packets and bytes."""
        return next(line for line in Path("/proc/net/dev").read_text().splitlines() if "near:" in line)

    def cap(self, mb_s: int | None) -> None:
        """Limits the congestion window of each new connection, or lifts the limit. The origin must be running."""
        # A connection that is still closing would leave TCP metrics with the old limit.
        wait("the end of all connections", lambda: not self.run(f"{self.far} ss -Htn state connected exclude time-wait").strip())
        window = f"cwnd lock {round(mb_s * 1e6 * self.round_trip_s / SEGMENT_BYTES)}" if mb_s else ""
        self.run(f"{self.far} ip route replace {NEAR} dev far congctl reno {window}", f"{self.far} ip tcp_metrics flush all")
        # Linux takes the limit from its TCP metrics, which exist only after a connection between the two addresses has ended.
        for address in [FAR_HTTP2, FAR_HTTP1]:
            socket.create_connection((address, 80), timeout=10).close()
        wait("the origin's TCP metrics", lambda: self.run(f"{self.far} ip tcp_metrics").count(NEAR) == 2)
