"""Times four racks that download a large file at once: with curl, boto3 and hf_transfer through nodes, and with curl through nginx.

It needs root. results/methods.md describes the method.
"""

import sys

from ..rig import benchmark
from ..rig.isolation import isolate
from ..rig.results import ResultFile
from ..rig.sandbox import CURL
from . import table
from .measure import ROWS, Plan, measure_all
from .racks import PYTHON_PACKAGES

# Maximum time for one round of all rows.
RUN_TIMEOUT_S = 1200
SIZES_MIB = [64, 256]


def main() -> int:
    parser = benchmark.new_parser("crowds", __doc__)
    parser.add_argument("--only", action="append", choices=ROWS, help="run this row; may be repeated")
    parser.add_argument("--mib", action="append", type=int, help=f"the size of the file; may be repeated (default: {SIZES_MIB})")
    parser.add_argument("--uplink-mbit", type=int, default=400, help="the rate at which each rack and the origin send (default: 400)")
    options = benchmark.parse_options(parser)
    sizes_mib = sorted(options.mib or SIZES_MIB)
    if min(options.uplink_mbit, *sizes_mib) < 1:
        parser.error("--mib and --uplink-mbit must be at least 1")
    if not (PYTHON_PACKAGES / "hf_transfer").exists() or not CURL.exists():
        parser.error("the pinned clients are missing; run ops/setup bench, with micromamba in the PATH")
    if not options.folder:
        return isolate("crowds", RUN_TIMEOUT_S * options.runs)

    file = ResultFile("fabric-crowd-large", parser.prog, options.binary, options.runs)
    rows = [row for row in ROWS if not options.only or row in options.only]
    plan = Plan(rows, [mib << 20 for mib in sizes_mib], options.uplink_mbit, options.runs)
    results: list[table.Result] = []
    try:
        for result in measure_all(options.folder, options.binary.resolve(), plan):
            print(result, file=sys.stderr)
            results.append(result)
    finally:
        print(table.markdown(results, options.uplink_mbit))
        if options.json:
            options.json.write_text(table.as_json(results))
    file.write(table.markdown(results, options.uplink_mbit), save=options.save)
    return 0


sys.exit(main())
