"""Takes each preset of `smartswitch run --mirror` and its real client through the same life. Needs root.

rows.py is the table, and life.py has the stages. rig/web/hosts has the mocks of the public hosts, and rig/web/clients runs the clients.
"""

import argparse
import fnmatch
import sys
import tempfile
from pathlib import Path

from ...rig import sandbox
from ...rig.web.hosts import HOSTS, OPEN_TO_CLIENTS
from ...rig.web.internet import Internet
from .life import Life
from .report import Report
from .rows import ROWS


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.web.presets", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("rows", nargs="*", help="names of rows, or patterns such as 'hub-*'; default: all but the long rows")
    parser.add_argument("--turns", type=int, default=1, help="how many turns of the disk the pins must outlast")
    options = parser.parse_args()
    names = [row.name for row in ROWS]
    chosen = set() if options.rows else {row.name for row in ROWS if not row.is_long}
    for pattern in options.rows:
        chosen.update(fnmatch.filter(names, pattern) or parser.error(f"there is no row {pattern}; there are {', '.join(names)}"))

    sandbox.enter()
    report = Report()
    with tempfile.TemporaryDirectory(prefix="presets-") as folder:
        box = sandbox.Sandbox(Path(folder), list(HOSTS))
        internet = Internet(box, HOSTS, OPEN_TO_CLIENTS)
        try:
            Life(box, internet, options.binary.resolve(), [row for row in ROWS if row.name in chosen], report).run(options.turns)
        finally:
            report.show()
    return 1 if report.failures else 0


sys.exit(main())
