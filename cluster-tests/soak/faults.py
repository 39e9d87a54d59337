"""The faults. Each is a function that returns when its fault has ended."""

import errno
import fcntl
import os
import random
import signal
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..rig.machines import Drive, run
from ..rig.nodes import Node
from ..rig.origins import HOST, MIB, Origins
from ..rig.status import wait_named

# EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH, from linux/ext4.h.
SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)
DOWN = "its lease in the directory has expired"


@dataclass
class Scene:
    nodes: list[Node]
    origins: Origins
    choices: random.Random
    seconds: float
    # Whether a fault goes on until `status --all` names it. Otherwise it may end before any lease does.
    is_lasting: bool
    note: Callable[[str], None]

    def hold(self, victim: Node, problem: str, observer: Node | None = None) -> None:
        """Lets the fault go on. For a lasting one, `observer` or else each peer must report this problem of the victim."""
        end = time.monotonic() + self.seconds
        if self.is_lasting:
            for node in [observer] if observer else self.peers(victim):
                self.note(wait_named(node, victim, problem))
        time.sleep(max(0, end - time.monotonic()))

    def victim(self, *, is_restarted: bool = False) -> Node:
        node = self.choices.choice([node for node in self.nodes if node.is_restarted or not is_restarted])
        self.note(f"the victim is {node}")
        return node

    def drive(self, node: Node) -> Drive:
        drive = self.choices.choice(node.drives)
        self.note(f"the fault hits {drive.path.name}")
        return drive

    def peers(self, node: Node) -> list[Node]:
        return [peer for peer in self.nodes if peer is not node]

    @contextmanager
    def dropping(self, rules: dict[Node, str]) -> Iterator[None]:
        """Drops the packets that arrive at nodes and match their rules of nftables."""
        for node, rule in rules.items():
            run(*node.inside, "nft", "-f-", text=f"table ip soak {{\nchain in {{\ntype filter hook input priority 0\n{rule} drop\n}}\n}}\n")
        yield
        for node in rules:
            run(*node.inside, "nft", "delete table ip soak")


def kill_9(scene: Scene) -> None:
    node = scene.victim(is_restarted=True)
    node.stop(signal.SIGKILL)
    scene.hold(node, DOWN)
    node.start()


def pause(scene: Scene) -> None:
    node = scene.victim()
    node.send(signal.SIGSTOP)
    scene.hold(node, DOWN)
    node.send(signal.SIGCONT)


def partition(scene: Scene) -> None:
    """A node reaches its clients and the origins, but no other node."""
    node = scene.victim()
    node.is_cut_off = True
    rules = {node: f"ip saddr != {{ {HOST}, {node.address} }}"} | {peer: f"ip saddr {node.address}" for peer in scene.peers(node)}
    with scene.dropping(rules):
        scene.hold(node, DOWN)


def blocked_udp(scene: Scene) -> None:
    """A node's firewall lets only TCP in."""
    node = scene.victim()
    node.is_cut_off = True
    with scene.dropping({node: 'iifname "eth0" ip protocol udp'}):
        scene.hold(node, "UDP is blocked", observer=node)


def partial_partition(scene: Scene) -> None:
    """A node receives nothing from one peer. All other packets arrive."""
    node = scene.victim()
    peer = scene.choices.choice(scene.peers(node))
    # If one of the two leads the directory, the other loses its registration.
    node.is_cut_off = peer.is_cut_off = True
    with scene.dropping({node: f"ip saddr {peer.address}"}):
        # The peer is silent or down, so any problem will do.
        scene.hold(peer, "", observer=node)


def loss(scene: Scene) -> None:
    with scene.dropping({node: 'iifname "eth0" numgen random mod 100 < 10' for node in scene.nodes}):
        time.sleep(scene.seconds)


def origin_resets(scene: Scene) -> None:
    scene.origins.reset_share = 0.3
    time.sleep(scene.seconds)
    scene.origins.reset_share = 0


def starved_cpus(scene: Scene) -> None:
    """All nodes run for a twentieth of the time, as under a tight CPU quota. Busy loops would slow the whole machine."""
    end = time.monotonic() + scene.seconds
    while time.monotonic() < end:
        for number, seconds in ((signal.SIGSTOP, 0.38), (signal.SIGCONT, 0.02)):
            for node in scene.nodes:
                node.send(number)
            time.sleep(seconds)


def reloads(scene: Scene) -> None:
    for variant in reversed(range(int(scene.seconds))):
        for node in scene.nodes:
            node.configure(variant)
            node.command("reload")
        time.sleep(0.7)


def full_disk(scene: Scene) -> None:
    """Another program takes all free space on one drive of the cache, and beside the directory."""
    node = scene.victim()
    fillers = [scene.drive(node).path / "filler", node.data / "filler"]
    for path in fillers:
        take_free_space(path)
    # The node allocates its files ahead, so perhaps no write fails, and the status has nothing to name.
    time.sleep(scene.seconds)
    for path in fillers:
        path.unlink()


def take_free_space(path: Path) -> None:
    with path.open("wb") as file:
        length, step = 0, 1 << 30
        while step >= 4096:
            try:
                os.posix_fallocate(file.fileno(), length, step)
                length += step
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 2


def flipped_bits(scene: Scene) -> None:
    """Bits flip in the chunks on one drive of a running node."""
    chunks = max(cache_files(scene.drive(scene.victim())), key=lambda path: path.stat().st_size)
    flip(chunks, 300, MIB)
    time.sleep(scene.seconds)


def failing_disk(scene: Scene) -> None:
    """One drive fails all operations and loses its last writes. Then an operator stops the node and mounts the drive again."""
    node = scene.victim(is_restarted=True)
    drive = scene.drive(node)
    disk = os.open(drive.path, os.O_RDONLY)
    fcntl.ioctl(disk, SHUTDOWN, WITHOUT_FLUSH)
    os.close(disk)
    scene.hold(node, f"{drive.cache} is bypassed")
    node.stop()
    run("umount", drive.path)
    drive.mount()
    node.start()


def damaged_index(scene: Scene) -> None:
    """Bits flip in all files of one drive, and the node starts with them."""
    node = scene.victim(is_restarted=True)
    for path in cache_files(scene.drive(node)):
        flip(path, 3, 0)
    time.sleep(scene.seconds)
    node.stop(signal.SIGKILL)
    node.start()


def cache_files(drive: Drive) -> list[Path]:
    return [path for path in drive.cache.rglob("*") if path.is_file()]


def flip(path: Path, bits: int, start: int) -> None:
    """Flips bits from the offset `start` on. The node may delete or shorten the file meanwhile."""
    try:
        file = os.open(path, os.O_RDWR)
    except FileNotFoundError:
        return
    length = os.fstat(file).st_size
    for at in random.sample(range(start, length), min(bits, length - start)):
        os.pwrite(file, bytes(byte ^ 1 << random.randrange(8) for byte in os.pread(file, 1, at)), at)
    os.fsync(file)
    os.close(file)


FAULTS = [
    kill_9,
    pause,
    partition,
    blocked_udp,
    loss,
    flipped_bits,
    reloads,
    starved_cpus,
    partial_partition,
    origin_resets,
    full_disk,
    failing_disk,
    damaged_index,
]
