"""Measures hits of a node and of nginx under the same memory limit, with and without TLS. It needs root.

workloads.py has the reads, and measure.py takes both caches through them. results/methods.md describes the method.
"""

import sys

from ..rig import benchmark
from ..rig.isolation import isolate
from ..rig.results import ResultFile
from ..rig.sandbox import CURL
from . import table
from .measure import Plan, measure_all
from .workloads import workloads

# Maximum time for the whole benchmark.
TIMEOUT_S = 7200


def main() -> int:
    parser = benchmark.new_parser("hits", __doc__)
    parser.add_argument("--only", action="append", choices=list(workloads(1)), help="run this workload; may be repeated")
    parser.add_argument("--seconds", type=float, default=1, help="minimum length of a measurement (default: 1)")
    parser.add_argument("--scale", type=float, default=1, help="multiply the numbers of files and reads; 0.02 is a smoke test")
    options = benchmark.parse_options(parser)
    if min(options.seconds, options.scale) <= 0:
        parser.error("--seconds and --scale must be above 0")
    if not CURL.exists():
        parser.error("the pinned curl is missing; run ops/setup bench, with micromamba in the PATH")
    if not options.folder:
        return isolate("hits", TIMEOUT_S)

    file = ResultFile("fabric-hits", parser.prog, options.binary, options.runs)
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
