"""Checks that `smartswitch status --all` tells the truth."""

import json
import subprocess
from functools import partial
from typing import Any

from .expectations import wait
from .nodes import Node

# Maximum time until the status shows a change. A lost directory takes about half a minute.
NOTICE_S = 50

# A condition may raise a ConnectionError to say why it does not hold yet.
wait_until = partial(wait, timeout_s=NOTICE_S, interval_s=0.5, tolerated=(ConnectionError,))


def members(observer: Node) -> dict[int, dict[str, Any]]:
    """Returns the nodes that `observer` lists, by number. Fails if the command's exit status does not agree with their health."""
    done = subprocess.run(observer.command_line("status", "--all", "--json"), capture_output=True, timeout=NOTICE_S, check=False)
    if not done.stdout:
        raise ConnectionError(done.stderr)
    nodes = json.loads(done.stdout)["nodes"]
    if done.returncode != any(node["health"] != "healthy" for node in nodes):
        raise subprocess.SubprocessError(f"`status --all` at {observer} exits with {done.returncode} for {nodes}")
    return {int(node["id"], 16): node for node in nodes}


def wait_named(observer: Node, victim: Node, text: str) -> str:
    """Waits until `observer` lists `victim` with a problem that contains `text`. Returns a line for the file of events."""

    def is_named() -> bool:
        problems = {number: node["problems"] for number, node in members(observer).items()}
        if not any(text in problem for problem in problems.get(victim.number, [])):
            raise ConnectionError(problems)
        return True

    wait_until(f"{observer} to report `{text}` for {victim}", is_named)
    return f"{observer} reports `{text}` for {victim}"


def wait_healthy(nodes: list[Node]) -> None:
    """Waits until each node lists all as healthy, and all vote."""

    def is_healthy(observer: Node) -> bool:
        problems = {number: node["problems"] for number, node in members(observer).items()}
        shards = json.loads(observer.ask("/api/directory", NOTICE_S))["shards"]
        voters = {sum(member["role"] in ("leader", "voter") for member in shard["members"]) for shard in shards}
        if problems != {node.number: [] for node in nodes} or voters != {len(nodes)}:
            raise ConnectionError(f"{observer} has {voters} voters, and lists {problems}")
        return True

    wait_until("a healthy fleet", lambda: all(map(is_healthy, nodes)))
