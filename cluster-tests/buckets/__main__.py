"""Times real readers of a private bucket: directly, and through nodes. It needs root.

results/methods.md describes the method.
"""

import sys

from ..rig import benchmark
from ..rig.buckets.readers import DATA_SETS
from ..rig.buckets.store import is_installed
from ..rig.isolation import isolate
from ..rig.results import ResultFile
from . import table
from .measure import measure_all

# Maximum time for one round of all readers.
RUN_TIMEOUT_S = 600


def main() -> int:
    parser = benchmark.new_parser("buckets", __doc__)
    parser.add_argument("--only", action="append", choices=DATA_SETS, help="run this reader; may be repeated")
    options = benchmark.parse_options(parser)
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
