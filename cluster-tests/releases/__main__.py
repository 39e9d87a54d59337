"""Runs a new binary beside the last release. It needs root.

Three nodes start with the release. One is upgraded under load, each check runs in both directions, and then the others are upgraded.
"""

import argparse
import os
import sys
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ..rig.isolation import isolate
from . import commands, directory, folders, hdfs, pools, web
from .fleet import FAILURES, NEW, Fleet, Member, NotApplicableError, Release
from .upgrade import upgrade_under_load

Check = Callable[[Fleet, Member, Member], None]
# Each check gets the node that has the data, and then the node that reads them.
CHECKS = [
    web.cached_bodies,
    web.cached_range,
    web.private_body,
    web.running_download,
    web.cached_image,
    web.cached_index,
    web.cached_page,
    web.wheel_of_another_kind,
    web.body_without_section,
    web.image_without_section,
    web.index_without_section,
    web.upload_without_section,
    folders.own_folder,
    folders.cached_file,
    hdfs.cached_block,
    pools.placement,
    pools.invalidation,
    pools.shared_value,
    commands.prefetch_and_where,
    commands.fleet_status,
    commands.new_key_is_refused,
    commands.forget,
    directory.replication,
]
# Maximum duration of the test.
TIMEOUT_S = 1800


def name_of(check: Check) -> str:
    """Returns a name such as "web.cached_range"."""
    module = check.__module__.removeprefix(f"{__package__}.")
    return f"{module}.{check.__name__}"


def passes(title: str, step: Callable[[], None]) -> bool | None:
    """Runs a step, and prints its result. Returns None if the step does not apply."""
    began = time.monotonic()
    try:
        step()
    except NotApplicableError as reason:
        print(f"skipped {title}: {reason}")
        return None
    except FAILURES:
        print(f"FAILED  {title}\n{traceback.format_exc()}")
        return False
    print(f"ok      {title} ({time.monotonic() - began:.1f} s)")
    return True


def run_check(check: Check, fleet: Fleet, source: Member, reader: Member) -> None:
    with fleet.without_fallbacks():
        check(fleet, source, reader)


def test_rolling_upgrade(fleet: Fleet, binary: Path, only: list[str]) -> list[bool | None]:
    old, new, far = fleet.nodes
    results = [passes(f"upgrade of {new}", partial(upgrade_under_load, fleet, new, binary))]
    if new.version != NEW:
        return results
    for check in CHECKS:
        name = name_of(check)
        if only and not any(word in name for word in only):
            continue
        results.append(passes(f"{name}, old to new", partial(run_check, check, fleet, old, new)))
        results.append(passes(f"{name}, new to old", partial(run_check, check, fleet, new, old)))
    results.append(passes(f"upgrade of {far}", partial(upgrade_under_load, fleet, far, binary)))
    results.append(passes(f"upgrade of {old}", partial(upgrade_under_load, fleet, old, binary)))
    return results


def test(release: Release, binary: Path, folder: Path, only: list[str]) -> bool:
    print(f"{binary} beside {release.binary}")
    fleet = Fleet(release, folder)
    results = test_rolling_upgrade(fleet, binary, only)
    if all(node.process for node in fleet.nodes):
        results.append(passes("clean stop", fleet.stop))
    print(f"{results.count(True)} passed, {results.count(False)} failed, {results.count(None)} skipped")
    return False not in results


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.releases", description=__doc__)
    parser.add_argument("binary", type=Path, help="the new smartswitch binary")
    parser.add_argument("release", type=Release.parse, metavar="VERSION=BINARY", help="as ops/releases prints it")
    parser.add_argument("--only", action="append", default=[], metavar="TEXT", help="runs the checks with this text in their names")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the test needs root for its namespaces and disks")
    for word in options.only:
        if not any(word in name_of(check) for check in CHECKS):
            parser.error(f"no check has `{word}` in its name")
    if options.folder:
        return int(not test(options.release, options.binary.resolve(), options.folder, options.only))
    return isolate("releases", TIMEOUT_S)


sys.exit(main())
