"""A new node among nodes whose release is too old. It refuses them, and says which release to install."""

import subprocess
from pathlib import Path
from random import randbytes

from .fleet import DEADLINE_S, V0_4, Fleet, Member, wait
from .server import File

REASON = "runs a release before 0.5.0"
REMEDY = "install release 0.6.0"
# The exit status of `smartswitch upgrade` for a node whose release lacks the command.
NEEDS_RESTART = 3


def status(node: Member) -> subprocess.CompletedProcess[str]:
    return subprocess.run(node.command_line("status"), capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def logged_refusals(node: Member, peer: Member) -> list[str]:
    """Returns the log's lines about the refusal itself. The loss of the directory has a line of its own."""
    lines = node.log.read_text().splitlines()
    return [line for line in lines if f"node {peer.number:016x} {REASON}" in line and "cannot connect to the directory" not in line]


def cache_file(fleet: Fleet, holder: Member) -> str:
    """Caches a new file at one node, and returns its path."""
    name = f"held-{holder.number}"
    path = f"/plain/{name}"
    fleet.server.files[path] = File(randbytes(700))
    holder.expect(path, fleet.server.files[path].body)
    fleet.wait_published(holder, name, "seg=0")
    return path


def old_peers_are_refused(fleet: Fleet, binary: Path) -> None:
    old, new, far = fleet.nodes
    paths = [cache_file(fleet, old), cache_file(fleet, new)]
    if new.version < V0_4:
        refusal = subprocess.run(new.command_line("upgrade", binary=binary), capture_output=True, check=False)
        assert refusal.returncode == NEEDS_RESTART, f"the playbook would not fall back to a restart: {refusal}"
    new.stop()
    new.start_upgraded(binary)
    wait("the refusals in the log", lambda: logged_refusals(new, old) and logged_refusals(new, far))
    wait("the fault in the status", lambda: REMEDY in status(new).stdout)

    # Each node reads its own file from its cache, and the other node's file from the origin.
    for path in paths:
        file = fleet.server.files[path]
        new.expect(path, file.body)
        old.expect(path, file.body)
        expected = {old.address: len(file.body), new.address: len(file.body)}
        assert file.transferred == expected, f"{path}: the origin transferred {dict(file.transferred)}, and not {expected}"
    for counter in ("fabric_connections_accepted_total", "fabric_connections_dialed_total"):
        assert new.metric(counter) == 0, f"{counter} has grown at {new}"

    for peer in (old, far):
        lines = logged_refusals(new, peer)
        assert len(lines) == 1 and REMEDY in lines[0], f"the log of {new} about {peer}: {lines}"
    shown = status(new)
    assert shown.returncode == 1 and REMEDY in shown.stdout, f"the fault has not lasted: {shown}"
    print("\n".join(line for line in shown.stdout.splitlines() if REMEDY in line))


def fault_ends_with_upgrade(fleet: Fleet, binary: Path) -> None:
    """The directory must also work again, with the data that the release has stored."""
    old, new, far = fleet.nodes
    for node in (old, far):
        node.stop()
        node.start_upgraded(binary)
    fleet.wait_ready()
    wait("the end of the fault", lambda: REASON not in new.ask("/api/status", DEADLINE_S).decode())
