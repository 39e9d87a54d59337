"""The delayed link to the origin's network namespace."""

import multiprocessing
import socket
import time
from pathlib import Path

from sandbox import Sandbox, Shell, wait
from seeks import delay, open_tap

ROUND_TRIP_S = 0.1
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


class Link(Shell):
    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        # The prefix of a command that runs in the origin's namespace.
        self.far = f"nsenter --net='{self.home}/network'"
        arguments = (open_tap("near"), open_tap("far"), ROUND_TRIP_S / 2)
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
                time.sleep(ROUND_TRIP_S / 4)
            return False

        wait("an idle link", stays_idle)

    def _counters(self) -> str:
        """Returns the kernel's line with the link's counts of packets and bytes."""
        return next(line for line in Path("/proc/net/dev").read_text().splitlines() if "near:" in line)

    def cap(self, mb_s: int | None) -> None:
        """Limits the congestion window of each new connection, or lifts the limit. The origin must be running."""
        # A connection that is still closing would leave TCP metrics with the old limit.
        wait("the end of all connections", lambda: not self.run(f"{self.far} ss -Htn state connected exclude time-wait").strip())
        window = f"cwnd lock {round(mb_s * 1e6 * ROUND_TRIP_S / SEGMENT_BYTES)}" if mb_s else ""
        self.run(f"{self.far} ip route replace {NEAR} dev far congctl reno {window}", f"{self.far} ip tcp_metrics flush all")
        # Linux takes the limit from its TCP metrics, which exist only after a connection between the two addresses has ended.
        for address in [FAR_HTTP2, FAR_HTTP1]:
            socket.create_connection((address, 80), timeout=10).close()
        wait("the origin's TCP metrics", lambda: self.run(f"{self.far} ip tcp_metrics").count(NEAR) == 2)
