"""Lets all racks download a new file at once, for each client and size."""

import contextlib
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from time import monotonic

from ..rig.cpu import machine_cpu_seconds
from ..rig.file_origin import FileOrigin
from ..rig.machines import Machine, create_switch, mount_tmpfs, run
from ..rig.sandbox import Sandbox, wait
from .racks import FILES_ORIGIN, ORIGIN_NUMBER, RACKS, S3_ORIGIN, Clients, Rack, limit_uplink
from .table import Result

# The client and the cache of each row.
ROWS = {"curl": ("curl", "node"), "boto3": ("boto3", "node"), "hf_transfer": ("hf_transfer", "node"), "nginx": ("curl", "nginx")}
# The length of the untimed crowd in which the nodes connect to each other.
WARM_UP_BYTES = 8 << 20


@dataclass(frozen=True)
class Plan:
    rows: list[str]
    lengths: list[int]
    uplink_mbit_s: int
    runs: int


def measure_all(folder: Path, binary: Path, plan: Plan) -> Iterator[Result]:
    sandbox = Sandbox(folder, ["origin.example"])
    create_switch()
    run(binary, "pki", "init", mount_tmpfs(folder / "memory", "16G") / "pki")
    origin = FileOrigin(sandbox)
    for length in {WARM_UP_BYTES, *plan.lengths}:
        origin.add_random(length)
    origin_machine = Machine(ORIGIN_NUMBER, folder)
    racks = [Rack(number, binary, sandbox) for number in range(1, RACKS + 1)]
    for machine in [origin_machine, *racks]:
        limit_uplink(machine, plan.uplink_mbit_s)
    rows = [ROWS[row] for row in plan.rows]

    with contextlib.ExitStack() as stack:
        stack.enter_context(origin.running(FILES_ORIGIN, S3_ORIGIN, prefix=shlex.join(origin_machine.inside)))
        for rack in racks:
            stack.enter_context(rack.running())
        crowds = {cache: [Clients(rack, cache) for rack in racks] for cache in {cache for _, cache in rows}}
        for rack in racks:
            wait(f"{rack} to find all nodes", rack.knows_all_nodes)
        for client, cache in rows:
            _measure(origin, crowds[cache], (client, cache), WARM_UP_BYTES, 0)
        for number in range(1, plan.runs + 1):
            for length in plan.lengths:
                for client, cache in rows:
                    yield _measure(origin, crowds[cache], (client, cache), length, number)


def _measure(origin: FileOrigin, crowd: list[Clients], row: tuple[str, str], length: int, number: int) -> Result:
    client, cache = row
    start = monotonic()
    cpu_before = machine_cpu_seconds()
    for clients in crowd:
        clients.begin(client, length, f"{client}-{cache}-{number}")
    seconds = [clients.wait() for clients in crowd]
    busy_cpus = (machine_cpu_seconds() - cpu_before) / (monotonic() - start)
    for clients in crowd:
        clients.check(origin.file(length))
    return Result(client, cache, length, seconds, origin.take_traffic(), busy_cpus)
