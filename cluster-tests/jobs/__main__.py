"""Times real clients with a distant origin: directly, through nginx, and through nodes. It needs root.

workloads/ has the jobs, and measure.py takes each through the columns. results/methods.md describes the method.
"""

import sys

from ..rig import benchmark
from ..rig.isolation import isolate
from ..rig.results import ResultFile
from . import table
from .job import PROGRAMS, PYTHON_PACKAGES
from .measure import measure_all
from .workloads import JOBS

# Maximum time for one run of all jobs over both links.
RUN_TIMEOUT_S = 1200


def main() -> int:
    parser = benchmark.new_parser("jobs", __doc__)
    parser.add_argument("--only", action="append", choices=sorted({job.name for job in JOBS}), help="run this job; may be repeated")
    options = benchmark.parse_options(parser)
    if not (PYTHON_PACKAGES / "pip").exists() or not PROGRAMS.exists():
        parser.error("the pinned clients are missing; run ops/setup bench, with micromamba in the PATH")
    if not options.folder:
        return isolate("jobs", RUN_TIMEOUT_S * options.runs)

    file = ResultFile("jobs", parser.prog, options.binary, options.runs)
    jobs = [job for job in JOBS if not options.only or job.name in options.only]
    results: list[table.Result] = []
    try:
        for result in measure_all(options.folder, options.binary.resolve(), jobs, options.runs):
            print(result, file=sys.stderr)
            results.append(result)
    finally:
        print(table.markdown(results))
        if options.json:
            options.json.write_text(table.as_json(results))
    failed = any(result.seconds is None for result in results)
    file.write(table.markdown(results), save=options.save and not failed)
    return int(failed)


sys.exit(main())
