"""Judges a node by the replies of its admin server, without I/O. `status` is /api/status, and `overview` is /api/directory."""

from collections.abc import Iterator
from typing import Any, NamedTuple

Json = dict[str, Any]

# These parts have a trouble only while their servers do not answer.
PROXIES = ("hdfs", "kafka")
# Occurs in the trouble of a memcached pool whose servers do not answer.
POOL_OUTAGE = "reaches none of its servers"
# Maximum number of log entries by which a voter may be behind, and still count for the quorum.
MAX_LAG = 1000
# With fewer voters, a shard loses its quorum at every restart.
MIN_REDUNDANT_VOTERS = 3


class Problem(NamedTuple):
    part: str
    text: str
    # Whether the cause is a server that is down. The node then serves as soon as that server is back.
    is_external: bool = False

    def __str__(self) -> str:
        return f"{self.part}: {self.text}"


def part_problems(status: Json) -> Iterator[Problem]:
    """Yields the reasons why a part does not serve as configured."""
    for part in status.get("parts", []):
        name = part["name"]
        texts = part["troubles"] + part.get("faults", [])
        if not part["runs"]:
            yield Problem(name, "it does not run: " + "; ".join(texts))
            continue
        # The list `intercept` has the same troubles, with their kinds.
        if name == "intercept":
            texts = part.get("faults", [])
        for text in texts:
            yield Problem(name, text, is_external=POOL_OUTAGE in text or (name in PROXIES and bool(part["troubles"])))
    for server in status.get("intercept", []):
        if server["state"] != "intercepted":
            yield Problem("intercept", f"{server['server']}: {server['why']}", is_external=server["state"] == "server_down")


def directory_problems(overview: Json) -> Iterator[Problem]:
    """Yields the reasons why the node cannot use the directory. Silent peers are no such reason."""
    if all(node["id"] != overview["node"] for node in overview["nodes"]):
        yield Problem("directory", "the node is not registered; check that it reaches the other nodes")
    for shard in overview["shards"]:
        if not shard["leader"]:
            yield Problem("directory", f"shard {shard['id']} has no leader; start a majority of its voters")


def quorum_problems(overview: Json) -> Iterator[Problem]:
    """Yields the reasons why the node must not stop now."""
    for shard in overview["shards"]:
        voters = [member for member in shard["members"] if member["role"] != "learner"]
        others = [voter for voter in voters if voter["node"] != overview["node"]]
        if len(others) == len(voters):
            continue
        missing = [voter["node"] for voter in others if not voter["applied"] or voter["applied"] + MAX_LAG < shard["committed"]]
        needed = len(voters) // 2 + 1 if len(voters) >= MIN_REDUNDANT_VOTERS else len(others)
        if len(others) - len(missing) < needed:
            yield Problem("directory", f"the quorum of shard {shard['id']} needs this voter; first start or remove {', '.join(missing)}")
        elif any(voter["role"] == "leaving" for voter in voters):
            yield Problem("directory", f"shard {shard['id']} is changing its voters; try again")
