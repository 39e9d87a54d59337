"""The command line that the benchmarks with rounds have in common."""

import argparse
import os
import shutil
from pathlib import Path

from .results import add_save_option


def new_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"python3 -m cluster-tests.{module}", description=description)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--runs", type=int, default=3, metavar="N", help="print the medians of N rounds (default: 3)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="save each measurement")
    add_save_option(parser)
    # `isolate` appends this option.
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    return parser


def parse_options(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Exits with a message unless the common options are valid, and the user is root."""
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("network namespaces need root")
    return options
