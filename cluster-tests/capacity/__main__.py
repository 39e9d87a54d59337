"""Reads more data than one node holds: through nodes, through nodes that pool their disks, and through nginx. It needs root.

traces.py has the workloads, and replay.py takes one through a setup. results/methods.md describes the method.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

from ..rig.isolation import isolate
from ..rig.machines import create_switch
from ..rig.results import ResultFile, add_save_option
from ..rig.sandbox import Sandbox
from . import summary
from .replay import measure
from .server import start_origin
from .setups import SETUPS, running
from .traces import WORKLOADS, generate

PROGRAM = "python3 -m cluster-tests.capacity"
# Maximum time for all workloads in all setups.
TIMEOUT_S = 3600


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=PROGRAM, description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary")
    parser.add_argument("--only", action="append", choices=list(WORKLOADS), help="run this workload; may be repeated")
    parser.add_argument("--setup", action="append", choices=SETUPS, help="run this setup; may be repeated")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save each measurement")
    parser.add_argument("--scale", type=float, default=1, help="multiply the number of files, but not the caches; 0.02 is a smoke test")
    add_save_option(parser)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.scale <= 0:
        parser.error("--scale must be above 0")
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("network namespaces need root")
    return options


def main() -> int:
    options = parse_options()
    if not options.folder:
        return isolate("capacity", TIMEOUT_S)
    file = ResultFile("fabric-capacity", PROGRAM, options.binary)
    sandbox = Sandbox(options.folder, ["origin.example"])
    create_switch()
    start_origin()
    results: list[summary.Result] = []
    try:
        for workload in options.only or WORKLOADS:
            trace = generate(workload, options.scale)
            for setup in options.setup or SETUPS:
                with running(setup, sandbox, options.binary.resolve()) as caches:
                    results.append(measure(workload, setup, trace, caches))
                print(summary.row(results[-1]), file=sys.stderr)
    finally:
        print(summary.markdown(results))
        if options.json:
            options.json.write_text(summary.as_json(results))
    file.write(summary.markdown(results), save=options.save)
    return 0


sys.exit(main())
