"""Times `qemu-img convert` of a compressed disk image at a distant origin: directly, through nginx with slices, and through a node.

It needs root. results/methods.md describes the method.
"""

import contextlib
import json
import random
import shutil
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from .rig import benchmark, nginx
from .rig.file_origin import FileOrigin, Traffic
from .rig.isolation import isolate
from .rig.link import FAR_HTTP1, NEAR, Link
from .rig.results import ResultFile, markdown_table, show, show_ratios
from .rig.sandbox import Sandbox, Shell
from .rig.web.nodes import ADMIN_PORT, CAPACITY_MIB, SHARED_PORT, Node

ROUND_TRIP_S = 0.025
# Time without a packet on the link that ends a measurement.
IDLE_S = 0.3
# Maximum time for one round.
RUN_TIMEOUT_S = 300
SLICE_MIB = 4
# Half of each block of the disk is random, and the rest is zero.
BLOCK_BYTES = 4096
DIRECT = "direct"
# The start of the image's URL on each path.
URLS = {
    DIRECT: f"http://{FAR_HTTP1}",
    "nginx with slices": "http://127.0.0.1",
    "node": f"http://127.0.1.1:{SHARED_PORT}/images",
    "node without honor_max_age": f"http://127.0.2.1:{SHARED_PORT}/images",
}


@dataclass(frozen=True)
class Result:
    path: str
    read: str
    seconds: float
    origin: Traffic


def measure_all(folder: Path, binary: Path, disk_mib: int, runs: int) -> Iterator[Result]:
    sandbox = Sandbox(folder, ["origin.example"])
    link = Link(sandbox, ROUND_TRIP_S)
    link.run(f"{link.far} ip route replace {NEAR} dev far congctl cubic")
    origin = FileOrigin(sandbox)
    client = Shell(sandbox.new_home(), sandbox.ca)
    length = origin.add(make_image(client, disk_mib))
    with (
        origin.running(f"{FAR_HTTP1}:80", prefix=link.far),
        running_nginx(sandbox),
        running_node(Node(sandbox, binary, 1), "honor_max_age = true"),
        running_node(Node(sandbox, binary, 2), ""),
    ):
        for number in range(runs):
            for index, (path, url) in enumerate(URLS.items()):
                for read in ["first"] if path == DIRECT else ["first", "second"]:
                    start = time.monotonic()
                    client.run(f"qemu-img convert -m 1 -f qcow2 -O raw {url}/{length}/{number}-{index}.qcow2 copy")
                    seconds = time.monotonic() - start
                    client.run("cmp disk copy", "rm copy")
                    link.wait_until_idle(IDLE_S)
                    yield Result(path, read, seconds, origin.take_traffic())


def make_image(shell: Shell, disk_mib: int) -> Path:
    """Writes the file `disk`, and returns its compressed image."""
    source = random.Random(0)
    blocks = (source.randbytes(BLOCK_BYTES // 2).ljust(BLOCK_BYTES, b"\0") for _ in range((disk_mib << 20) // BLOCK_BYTES))
    (shell.home / "disk").write_bytes(b"".join(blocks))
    shell.run("qemu-img convert -c -f raw -O qcow2 disk image")
    return shell.home / "image"


def running_nginx(sandbox: Sandbox) -> contextlib.AbstractContextManager[None]:
    directives = f"""
        access_log off;
        proxy_cache_path cache keys_zone=cache:1m use_temp_path=off;
        proxy_cache cache; proxy_cache_key $uri$slice_range; proxy_cache_lock on; slice {SLICE_MIB}m;
        proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Range $slice_range;
        upstream origin {{ server {FAR_HTTP1}; keepalive 16; }}
        server {{ listen 127.0.0.1:80; location / {{ proxy_pass http://origin; }} }}
    """
    return nginx.running(sandbox, Shell(sandbox.new_home(), sandbox.ca), directives)


def running_node(node: Node, origin_keys: str) -> contextlib.AbstractContextManager[None]:
    configuration = f"""
        node.data = '{node.home}/data'
        admin.listen = '{node.address}:{ADMIN_PORT}'
        content = {{ listen = '{node.address}:{SHARED_PORT}', disk = '{node.home}/disk', capacity = '{CAPACITY_MIB}MiB' }}
        [[origin]]
        name = 'images'
        url = 'http://{FAR_HTTP1}/'
        {origin_keys}
    """
    node.write("node.toml", configuration)
    return node.running("--config=node.toml")


def markdown(results: list[Result], disk_mib: int) -> str:
    rows: dict[tuple[str, str], list[Result]] = {}
    for result in results:
        rows.setdefault((result.path, result.read), []).append(result)
    direct = [result.seconds for result in rows[DIRECT, "first"]]
    lines = []
    for title, rounds in rows.items():
        seconds = [result.seconds for result in rounds]
        requests = show([result.origin.requests for result in rounds], decimals=0)
        megabytes = show([result.origin.body_bytes / 1e6 for result in rounds], decimals=1)
        lines.append([*title, show(seconds, decimals=2), show_ratios(seconds, direct), requests, megabytes])
    return (
        f"### `qemu-img convert -m 1` of a compressed disk of {disk_mib} MiB, {ROUND_TRIP_S * 1000:.0f} ms from the origin\n\n"
        f"Nodes have `disk` and `honor_max_age = true`, unless the row says otherwise. nginx has slices of {SLICE_MIB} MiB.\n\n"
    ) + markdown_table(["path", "read", "seconds", "times the direct time", "requests at the origin", "MB from the origin"], lines)


def main() -> int:
    parser = benchmark.new_parser("disk_image", __doc__)
    parser.add_argument("--mib", type=int, default=60, help="the size of the disk, which compresses to half (default: 60)")
    options = benchmark.parse_options(parser)
    if options.mib < 1:
        parser.error("--mib must be at least 1")
    if not shutil.which("qemu-img"):
        parser.error("qemu-img is missing; run ops/setup bench")
    if not options.folder:
        return isolate("disk-image", RUN_TIMEOUT_S * options.runs)

    file = ResultFile("fabric-disk-image", parser.prog, options.binary, options.runs)
    results = []
    for result in measure_all(options.folder, options.binary.resolve(), options.mib, options.runs):
        print(f"{result.path}, {result.read} read: {result.seconds:.2f} s, {result.origin.requests} requests", file=sys.stderr)
        results.append(result)
    table = markdown(results, options.mib)
    print(table)
    if options.json:
        options.json.write_text(json.dumps([asdict(result) for result in results], indent=2) + "\n")
    file.write(table, save=options.save)
    return 0


sys.exit(main())
