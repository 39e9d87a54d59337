"""Times real readers of a private bucket: directly, and through nodes. It needs root.

results/methods.md describes the method.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

from ..rig.buckets.readers import DATA_SETS
from ..rig.buckets.store import is_installed
from ..rig.isolation import isolate
from ..rig.results import ResultFile, add_save_option
from . import table
from .measure import measure_all

# Maximum time for one round of all readers.
RUN_TIMEOUT_S = 600


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.buckets", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", action="append", choices=DATA_SETS, help="run this reader; may be repeated")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save each measurement, with its requests at the store")
    parser.add_argument("--runs", type=int, default=3, metavar="N", help="print the medians of N rounds (default: 3)")
    add_save_option(parser)
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("network namespaces need root")
    if not is_installed():
        parser.error("MinIO and the readers are missing; run ops/setup bench, with micromamba in the PATH")
    if not options.folder:
        return isolate("buckets", RUN_TIMEOUT_S * options.runs)

    file = ResultFile("buckets", parser.prog, options.binary, options.runs)
    names = [name for name in DATA_SETS if not options.only or name in options.only]
    results: list[table.Result] = []
    for result in measure_all(options.folder, options.binary.resolve(), names, options.runs):
        print(result, file=sys.stderr)
        results.append(result)
    markdown = table.markdown(results)
    print(markdown)
    if options.json:
        options.json.write_text(table.as_json(results))
    file.write(markdown, save=options.save)
    return 0


sys.exit(main())
