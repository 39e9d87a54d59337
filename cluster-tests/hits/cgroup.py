"""A memory limit like that of a container. It includes the page cache."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


@contextlib.contextmanager
def memory_limit(name: str, limit_bytes: int) -> Iterator[list[str]]:
    """Yields the words that start a command in a new cgroup. Its processes must end within the block."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in own:
        limit = ROOT / f"memory{own['memory']}" / name / "memory.limit_in_bytes"
    else:
        # In version 2, only the root can have both processes and children with limits.
        limit = ROOT / name / "memory.max"
    limit.parent.mkdir()
    try:
        limit.write_text(str(limit_bytes))
        yield ["sh", "-ec", 'echo $$ >"$0/cgroup.procs"; exec "$@"', str(limit.parent)]
    finally:
        limit.parent.rmdir()
