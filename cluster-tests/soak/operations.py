"""An operator's actions under load. Like a fault, each is a function that returns when it has ended."""

import http.client
import shutil
import signal
import subprocess
from contextlib import closing
from pathlib import Path

from ..rig.clients import HANG_S
from ..rig.machines import run
from ..rig.nodes import FILES_PORT, STOP_S, Node
from ..rig.origins import MAX_LENGTH, MIB, content
from ..rig.status import members, wait_named, wait_until
from .faults import Scene


def upgrade(scene: Scene) -> None:
    """A new process takes over. The old one must complete a download that is larger than the sockets' buffers, and then exit."""
    node = scene.victim(is_restarted=True)
    origin, name = scene.choices.choice(["web", "pooled"]), f"/{MAX_LENGTH}/upgrade-{node.process.pid}"
    with closing(http.client.HTTPConnection(node.address, FILES_PORT, timeout=HANG_S)) as connection:
        connection.request("GET", f"/{origin}{name}")
        response = connection.getresponse()
        beginning = response.read(MIB)
        old = node.upgrade()
        if beginning + response.read() != content(name, 0, MAX_LENGTH):
            raise ConnectionError(f"/{origin}{name} has wrong bytes after the upgrade")
    if old.wait(STOP_S):
        raise subprocess.SubprocessError(f"the old process of {node} has ended with {old.returncode}")


def departure(scene: Scene) -> None:
    """A voter leaves the fleet, and joins it again."""
    node = scene.victim(is_restarted=True)
    node.leave()
    wait_until(f"the peers to forget {node}", lambda: all(node.number not in members(peer) for peer in scene.peers(node)))
    (node.data / "left").unlink()
    node.start()


def restore(scene: Scene) -> None:
    """Two voters die, and the third restores a backup. The two then return with the old directory, in which they have a quorum."""
    node = scene.victim()
    lost, backup = scene.peers(node), node.home / "backup"
    node.command("directory", "backup", backup)
    for each in scene.nodes:
        each.is_cut_off = True
    for peer in lost:
        peer.stop(signal.SIGKILL)
    scene.note(wait_named(node, node, "has no quorum"))
    delete_directory(node)
    run(node.binary, "directory", "restore", backup, "--config", node.file)
    for each in (*lost, node):
        each.start()
    for peer in lost:
        delete_old_store(peer)


def delete_old_store(node: Node) -> None:
    def find() -> list[Path]:
        return list(node.data.glob("directory.before-*"))

    wait_until(f"{node} to set its superseded store aside", lambda: bool(find()))
    for store in find():
        shutil.rmtree(store)


def delete_directory(node: Node) -> None:
    node.stop()
    shutil.rmtree(node.data / "directory")
