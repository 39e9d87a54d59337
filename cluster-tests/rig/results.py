"""The result file of a benchmark. The benchmarks in Rust write the same format, in src/bench/results.rs."""

import argparse
import os
import platform
import shlex
import statistics
import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

RESULTS = Path(__file__).resolve().parents[1] / "results"


def add_save_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--save", action="store_true", help="overwrite the file in cluster-tests/results, instead of that in results/local")


def show(rounds: Sequence[float], decimals: int) -> str:
    """Returns `median (least..greatest)`."""
    return f"{statistics.median(rounds):.{decimals}f} ({min(rounds):.{decimals}f}..{max(rounds):.{decimals}f})"


def show_ratios(rounds: Sequence[float], others: Sequence[float]) -> str:
    """Shows the ratio of each round to the same round of `others`."""
    return show([value / other for value, other in zip(rounds, others, strict=True)], decimals=2)


def markdown_table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(line)} |\n" for line in [heads, ["---"] * len(heads), *rows])


class ResultFile:
    """The file of one run. Create it before the first measurement, because it records the machine's load."""

    def __init__(self, name: str, program: str, binary: Path, rounds: int | None = None) -> None:
        self.name = name
        self.facts = {
            "Binary": subprocess.check_output([binary.resolve(), "--version"], text=True).strip(),
            "Command": f"`{program} {_arguments(binary)}`",
            "Machine": _machine(),
            "Date": datetime.now(UTC).date().isoformat(),
        }
        if rounds:
            self.facts["Rounds"] = f"{rounds}, shown as median (least..greatest)"
        if note := os.environ.get("BENCH_NOTE"):
            self.facts["Note"] = note

    def write(self, tables: str, *, save: bool) -> None:
        """Overwrites the file in `results` if `save` is set, and otherwise the one in `results/local`, which git ignores."""
        folder = RESULTS if save else RESULTS / "local"
        folder.mkdir(parents=True, exist_ok=True)
        head = "".join(f"- {name}: {value}\n" for name, value in self.facts.items())
        (folder / f"{self.name}.md").write_text(f"# {self.name}\n\n{head}\n{tables.rstrip()}\n", encoding="utf-8")
        print(f"saved in {folder}", file=sys.stderr)


def _arguments(binary: Path) -> str:
    """Returns this program's arguments, without the binary's path and the folder that `isolate` appends."""
    words = sys.argv[1:]
    if "--folder" in words:
        words = words[: words.index("--folder")]
    return shlex.join("BINARY" if Path(word) == binary else word for word in words)


def _machine() -> str:
    cpuinfo = {}
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        name, _, value = line.partition(":")
        cpuinfo[name.strip()] = value.strip()
    kind = "virtual" if "hypervisor" in cpuinfo.get("flags", "").split() else "physical"
    memory_mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2**20
    return (
        f"{cpuinfo.get('model name', 'unknown')}, {kind}, {len(os.sched_getaffinity(0))} cores, {memory_mib} MiB, "
        f"Linux {platform.release()}; load before the run: {os.getloadavg()[0]:.1f}"
    )
