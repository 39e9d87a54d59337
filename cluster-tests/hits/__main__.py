"""Measures hits of a node and of nginx under the same memory limit, with and without TLS. It needs root.

workloads.py has the reads, and measure.py takes both caches through them. results/methods.md describes the method.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

from ..rig.isolation import isolate
from ..rig.results import ResultFile, add_save_option
from ..rig.sandbox import CURL
from . import table
from .measure import Plan, measure_all
from .workloads import workloads

PROGRAM = "python3 -m cluster-tests.hits"
# Maximum time for the whole benchmark.
TIMEOUT_S = 7200


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", action="append", choices=list(workloads(1)), help="run this workload; may be repeated")
    parser.add_argument("--runs", type=int, default=3, metavar="N", help="print the medians of N rounds (default: 3)")
    parser.add_argument("--seconds", type=float, default=1, help="minimum length of a measurement (default: 1)")
    parser.add_argument("--scale", type=float, default=1, help="multiply the numbers of files and reads; 0.02 is a smoke test")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save each measurement")
    add_save_option(parser)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.runs, options.seconds, options.scale) <= 0:
        parser.error("--runs, --seconds and --scale must be above 0")
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("network namespaces and cgroups need root")
    if not CURL.exists():
        parser.error("the pinned curl is missing; run ops/setup bench, with micromamba in the PATH")
    return options


def main() -> int:
    options = parse_options()
    if not options.folder:
        return isolate("hits", TIMEOUT_S)
    file = ResultFile("fabric-hits", PROGRAM, options.binary, options.runs)
    chosen = [workload for name, workload in workloads(options.scale).items() if not options.only or name in options.only]
    results: list[table.Result] = []
    try:
        for result in measure_all(options.folder, options.binary.resolve(), Plan(chosen, options.runs, options.seconds)):
            print(result, file=sys.stderr)
            results.append(result)
    finally:
        print(table.markdown(results))
        if options.json:
            options.json.write_text(table.as_json(results))
    file.write(table.markdown(results), save=options.save)
    return 0


sys.exit(main())
