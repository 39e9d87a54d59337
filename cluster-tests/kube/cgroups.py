"""Cgroups (v1) below those of this process. Each kubelet takes its machine's cgroup for the root."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..rig.expectations import Failure
from ..rig.waiting import eventually

# The weight of four threads, one for each machine. By default the whole cluster would count as one thread, and starve beside a build.
CPU_SHARES = 4096


def own() -> dict[str, Path]:
    """Returns this process's cgroup in each hierarchy, such as "cpu,cpuacct"."""
    rows = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {name: Path(f"/sys/fs/cgroup/{name.removeprefix('name=')}{path}") for _, name, path in rows if name}


def remove(group: Path) -> None:
    """Removes a cgroup and those below it, once their processes have ended."""

    def attempt() -> None:
        try:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        except OSError as error:
            raise Failure(f"cannot remove a cgroup: {error}") from error

    eventually(attempt)


@contextmanager
def inside(name: str) -> Iterator[None]:
    """Moves this process into new cgroups for a while. The children that it starts meanwhile stay there."""
    parents = own()
    try:
        for hierarchy, parent in parents.items():
            (parent / name).mkdir()
            if "cpu" in hierarchy.split(","):
                (parent / name / "cpu.shares").write_text(str(CPU_SHARES))
            if hierarchy == "cpuset":
                for file in "cpuset.cpus", "cpuset.mems":
                    (parent / name / file).write_text((parent / file).read_text())
            (parent / name / "cgroup.procs").write_text("0")
        yield
    finally:
        for parent in parents.values():
            (parent / "cgroup.procs").write_text("0")
