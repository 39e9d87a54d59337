"""Draws the README's chart from the saved results of the benchmarks: python3 -B -m ops.performance"""

import argparse
import sys
from pathlib import Path

from .bars import groups
from .drawing import draw

CHART = Path(__file__).resolve().parents[2] / "docs/performance.svg"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if the chart differs from the results")
    arguments = parser.parse_args()
    chart = draw(groups())
    if not arguments.check:
        CHART.write_text(chart, encoding="utf-8")
    elif CHART.read_text(encoding="utf-8") != chart:
        sys.exit("docs/performance.svg differs from the saved results; run: python3 -B -m ops.performance")


main()
