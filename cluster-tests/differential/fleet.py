"""Four nodes in four racks of one row."""

import json
import subprocess
from pathlib import Path

from ..rig.machines import create_switch, mount_tmpfs, run
from ..rig.nodes import BaseNode, Successor
from ..rig.origins import HOST
from ..rig.status import NOTICE_S, wait_until
from .settings import MUTABLE_NAME, REMEMBER_S, SETS, STORES, Origin

# The number of cache directories of each node. Node 4 caches only in memory, and so owns no slice of the disk pool.
DRIVES = {1: 1, 2: 2, 3: 1, 4: 0}
# The permit of a bearer token holds for one address, so the clients of the stores have two.
CLIENT_ADDRESSES = (HOST, "10.0.0.253")


class CacheNode(BaseNode):
    def __init__(self, number: int, binary: Path, folder: Path, origins: list[Origin], log_filter: str) -> None:
        super().__init__(number, binary, folder)
        # The processes that upgrades have replaced.
        self.predecessors: list[subprocess.Popen[bytes] | Successor] = []
        sections = [*self.fabric_sections(f"site/row/rack{number}"), 'memory = "64MiB"']
        caches = [f"{self.home}/cache{index}" for index in range(DRIVES[number])]
        if caches:
            sections.append(f'disk = {json.dumps(caches)}\ncapacity = "1GiB"')
        sections.extend(origin_section(origin) for origin in origins)
        sections.extend(store_section(store, self.address) for store in STORES)
        sections.append(f"[telemetry]\nlog = {json.dumps(log_filter)}")
        self.file.write_text("\n".join(sections) + "\n")

    def is_serving(self) -> bool:
        return bool(json.loads(self.ask("/api/status", NOTICE_S)).get("content"))

    def has_joined(self) -> bool:
        """Returns whether the node serves, and finds all nodes in the directory and in its disk pool."""
        if not self.is_serving() or len(json.loads(self.ask("/api/directory", NOTICE_S))["nodes"]) < len(DRIVES):
            return False
        pools = json.loads(self.ask("/api/status", NOTICE_S))["content"]["disk_pools"]
        owners = sum(count > 0 for count in DRIVES.values())
        return {pool["nodes"] for pool in pools} == {owners}

    def check_processes(self) -> None:
        """Raises an error if the node has ended by itself, or if a process has failed after an upgrade replaced it."""
        if self.process and self.process.poll() is not None:
            raise subprocess.SubprocessError(f"{self} has ended with {self.process.returncode}")
        for process in self.predecessors:
            if process.poll():
                raise subprocess.SubprocessError(f"an old process of {self} has ended with {process.returncode}")

    def panics(self) -> list[str]:
        with self.log.open(errors="replace") as log:
            return [line.strip() for line in log if "panicked" in line]


def origin_section(origin: Origin) -> str:
    lines = ["[[origin]]", f'name = "{origin.name}"', f'url = "http://{HOST}:{origin.port}/"']
    if origin.has_lifetimes:
        lines += ["honor_max_age = true", f"remember_s = {REMEMBER_S}", "stale_if_error = true"]
    if origin.is_pooled:
        lines.append('pool_disks = "row"')
    if origin.trusts_peers:
        lines.append("trust_peers = true")
    return "\n".join(lines)


def store_section(store: Origin, address: str) -> str:
    lines = [origin_section(store), 'kind = "s3"', f'listen = "{address}:{store.port}"']
    lines += [f'immutable_paths = ["/lake/*", "!*/{MUTABLE_NAME}"]', f'permission_folders = ["{SETS}*/"]']
    return "\n".join(lines)


def start_fleet(binary: Path, folder: Path, origins: list[Origin], log_filter: str) -> list[CacheNode]:
    """Builds the network, and starts the nodes. Their disks are in memory, so that other programs do not slow them."""
    memory = mount_tmpfs(folder / "memory", "10G")
    create_switch()
    run("ip", "address", "add", f"{CLIENT_ADDRESSES[1]}/24", "dev", "switch")
    # A build may replace the binary while the test runs.
    own_binary = memory / "smartswitch"
    run("cp", binary, own_binary)
    run(own_binary, "pki", "init", memory / "pki")
    nodes = [CacheNode(number, own_binary, folder, origins, log_filter) for number in DRIVES]
    for node in nodes:
        node.start()
    for node in nodes:
        wait_until(f"{node} to join the fleet", node.has_joined)
    return nodes
