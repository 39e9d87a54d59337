"""Measures what seeks cost an origin through nodes, beside direct access. It needs root and nginx.

A client requests `bytes=N-` of an uncached file, reads a little, and closes. The origin is nginx in a network namespace of its own.
"""

import argparse
import collections
import contextlib
import fcntl
import http.client
import itertools
import json
import multiprocessing
import os
import select
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ORIGIN = ("10.0.0.2", 80)
# The first node has the origin. The second one reads through it.
NODES = [("127.0.0.1", 9001), ("127.0.0.1", 9002)]
FILE_BYTES = 256 << 20
SEEKS = 8
# nginx ignores this signature, but a node may not change a range that it covers.
SIGNED = {"Authorization": "AWS4-HMAC-SHA256 Credential=a/20260101/r/s3/aws4_request, SignedHeaders=host;range, Signature=0"}
# The rate of each link to the origin for `tc`, and its round trip in seconds.
LINKS = {"unlimited": (None, 0), "1 Gbit/s": ("1gbit", 0), "1 Gbit/s, 20 ms": ("1gbit", 0.02)}
TIMEOUT_S = 900


@dataclass
class Client:
    """The behavior of a client during one seek."""

    name: str
    length: int
    # The seconds between its last read and the close.
    pause_s: float = 0
    # `SO_RCVBUF`. Without it, Linux tunes the client's buffer.
    buffer: int | None = None


CLIENTS = [
    Client("100 KB", 100_000),
    Client("100 KB, waits", 100_000, 0.05),
    Client("100 KB, waits, fixed buffer", 100_000, 0.05, 64 << 10),
    Client("1.2 MB", 1_200_000),
    Client("1.2 MB, waits", 1_200_000, 0.05),
    Client("12 MB", 12_000_000),
    Client("12 MB, waits", 12_000_000, 0.05),
]


@dataclass
class Cost:
    """The cost of one seek."""

    # The bytes that left the origin's interface.
    wire: float
    # The bytes that nginx wrote to its socket, as its log tells.
    logged: float
    seconds: float


def run(*command: object, text: str = "") -> str:
    return subprocess.run([str(word) for word in command], input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def wait(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not is_done():
        if time.monotonic() > deadline:
            sys.exit(f"seeks: timed out waiting for {what}")
        time.sleep(0.01)


def is_serving(address: tuple[str, int]) -> bool:
    connection = http.client.HTTPConnection(*address, timeout=10)
    try:
        connection.request("HEAD", "/web/probe")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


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


def connect(network: Path, link: str) -> None:
    """Links the interface `origin` with `eth0` in the origin's namespace."""
    (rate, round_trip_s), inside = LINKS[link], ["nsenter", f"--net={network}"]
    if round_trip_s:
        multiprocessing.Process(target=delay, args=(open_tap("origin"), open_tap("eth0"), round_trip_s / 2), daemon=True).start()
    else:
        run("ip", "link", "add", "origin", "type", "veth", "peer", "eth0")
    near = f"link set lo up mtu 1500\nlink set eth0 netns {network}\nlink set origin up\naddress add 10.0.0.1/24 dev origin\n"
    run("ip", "-batch", "-", text=near)
    run(*inside, "ip", "-batch", "-", text=f"link set eth0 up\naddress add {ORIGIN[0]}/24 dev eth0\n")
    if rate:
        run(*inside, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", rate, "burst", "32kb", "latency", "5ms")


class Origin:
    """nginx. Each path leads to the same file, so a new path is uncached."""

    def __init__(self, folder: Path, link: str) -> None:
        self.round_trip_s = LINKS[link][1]
        self.log, self.paths = folder / "access.log", (f"/web/{number}" for number in itertools.count())
        self.body = os.urandom(1 << 20) * (FILE_BYTES >> 20)
        (folder / "file").write_bytes(self.body)
        # A node distrusts the validator of a file that has just changed.
        os.utime(folder / "file", (1e9, 1e9))
        (folder / "nginx.conf").write_text(
            f"daemon off; user root; pid {folder}/pid; events {{}}\n"
            f"http {{ log_format bytes $bytes_sent; access_log {self.log} bytes; sendfile on;\n"
            f"  server {{ root {folder}; add_header Cache-Control public; location / {{ try_files /file =404; }} }} }}\n"
        )
        network = folder / "network"
        network.touch()
        run("unshare", f"--net={network}", "true")
        connect(network, link)
        subprocess.Popen(["nsenter", f"--net={network}", "nginx", "-e", "stderr", "-c", folder / "nginx.conf"])
        wait("nginx", lambda: is_serving(ORIGIN))

    def counters(self) -> tuple[int, list[int]]:
        """Returns the bytes on the wire, and the logged bytes of each response."""
        link = json.loads(run("ip", "-json", "-stats", "link", "show", "origin"))[0]
        return link["stats64"]["rx"]["bytes"], [int(line) for line in self.log.read_text().split()]


def start_nodes(binary: Path, folder: Path) -> None:
    run(binary, "pki", "init", folder / "pki")
    for number, (host, port) in enumerate(NODES, 1):
        run(binary, "pki", "node", folder / "pki", "--id", number)
        own = f"{folder}/pki/{number:016x}"
        sections = [
            f'[node]\nid = "{number}"\nrack = "rack{number}"\ndata = "{folder}/data{number}"',
            f'[admin]\nlisten = "{host}:{port + 100}"',
            f'[fabric]\nlisten = "{host}:{port + 200}"\nca = "{folder}/pki/ca.crt"\ncertificate = "{own}.crt"\nkey = "{own}.key"',
            f'peer = [{{ id = "{3 - number}", address = "{host}:{NODES[2 - number][1] + 200}" }}]',
            '[directory]\nfounders = ["1"]',
            f'[content]\nlisten = "{host}:{port}"\nmemory = "1GiB"',
            f'[[origin]]\nname = "web"\nurl = "http://{ORIGIN[0]}/"' if number == 1 else "",
        ]
        config = folder / f"node{number}.toml"
        config.write_text("\n".join(sections))
        subprocess.Popen([binary, "run", "--config", config, "--log", "error"], stdout=subprocess.DEVNULL)
    wait("the nodes", lambda: all(is_serving(node) for node in NODES))


def measure(origin: Origin, address: tuple[str, int], headers: dict[str, str], client: Client) -> Cost:
    """Seeks to several places of a new file."""
    path, seconds, (wire_before, logged_before) = next(origin.paths), 0.0, origin.counters()
    for index in range(SEEKS):
        start, began = 4321 + index * (FILE_BYTES // SEEKS), time.monotonic()
        connection = http.client.HTTPConnection(*address, timeout=60)
        connection.connect()
        if client.buffer:
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, client.buffer)
        connection.request("GET", path, headers=headers | {"Range": f"bytes={start}-"})
        with connection.getresponse() as response:
            data = response.read(client.length)
            seconds += time.monotonic() - began
            if client.pause_s:
                time.sleep(client.pause_s)
        connection.close()
        if data != origin.body[start : start + client.length]:
            sys.exit(f"seeks: wrong bytes from {address} for {path} at {start}")
    wait("the end of the responses", lambda: len(origin.counters()[1]) >= len(logged_before) + SEEKS)
    # The last frames are still on the link.
    time.sleep(origin.round_trip_s)
    wire, logged = origin.counters()
    return Cost((wire - wire_before) / SEEKS, (sum(logged) - sum(logged_before)) / SEEKS, seconds / SEEKS)


def median(costs: list[Cost]) -> Cost:
    return Cost(*(statistics.median(values) for values in zip(*(vars(cost).values() for cost in costs), strict=True)))


def report(origin: Origin, link: str, rounds: int) -> None:
    ways = [(ORIGIN, {}), (NODES[0], {}), (NODES[0], SIGNED), (NODES[1], SIGNED)]
    for client in CLIENTS:
        samples = [[measure(origin, address, headers, client) for address, headers in ways] for _ in range(rounds)]
        direct, *through = (median(list(costs)) for costs in zip(*samples, strict=True))
        cells = [
            client.name,
            link,
            f"{direct.wire / 1e6:.2f} / {direct.logged / 1e6:.2f}",
            *(f"{cost.wire / direct.wire:.2f} / {cost.logged / direct.logged:.2f}" for cost in through),
            " / ".join(f"{cost.seconds * 1e3:.1f}" for cost in (direct, through[0], through[2])),
        ]
        print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        folder, link = arguments.inside
        origin = Origin(Path(folder), link)
        start_nodes(arguments.binary.resolve(), Path(folder))
        report(origin, link, arguments.rounds)
        return
    print("Bytes are those on the wire / in nginx's log. The columns of nodes are ratios to direct access.\n")
    print("| the client reads | link | direct, MB | one node | one node, signed | two nodes, signed | ms: direct / one node / two |")
    print("|---|---|---|---|---|---|---|", flush=True)
    # All processes, mounts and interfaces end with these namespaces.
    unshare = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    for link in LINKS:
        with tempfile.TemporaryDirectory(prefix="smartswitch-seeks-") as folder:
            subprocess.run([*unshare, sys.executable, *sys.argv, "--inside", folder, link], check=True, timeout=TIMEOUT_S)


if __name__ == "__main__":
    main()
