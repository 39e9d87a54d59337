"""Times real clients with a distant origin: directly, through nginx, and through nodes. It needs root.

workloads/ has the jobs, and measure.py takes each through the columns. results/methods.md describes the method.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

from ..rig.isolation import isolate
from ..rig.results import ResultFile, add_save_option
from . import table
from .job import PROGRAMS, PYTHON_PACKAGES
from .measure import measure_all
from .workloads import JOBS

# Maximum time for one run of all jobs over both links.
RUN_TIMEOUT_S = 1200


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.jobs", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", action="append", choices=sorted({job.name for job in JOBS}), help="run this job; may be repeated")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save each measurement")
    parser.add_argument("--runs", type=int, default=3, metavar="N", help="print the medians of N runs (default: 3)")
    add_save_option(parser)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("network namespaces need root")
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
