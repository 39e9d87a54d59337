"""Writes the failure of each flaky test in a JUnit report of nextest to a file, and lists all such files.

Usage: flaky.py REPORT FOLDER
"""

import sys
from pathlib import Path
from xml.etree import ElementTree


def record(report: Path, folder: Path) -> None:
    for case in ElementTree.parse(report).iter("testcase"):
        for failure in case.findall("flakyFailure") + case.findall("flakyError"):
            test = f"{case.get('classname')}::{case.get('name')}"
            output = failure.findtext("system-out", "") + failure.findtext("system-err", "")
            text = f"{test} failed at {failure.get('timestamp')}, and passed at its second try.\n\n{output}"
            folder.mkdir(exist_ok=True)
            (folder / f"{test.replace('::', '.')}.txt").write_text(text)


def main() -> None:
    report, folder = map(Path, sys.argv[1:])
    record(report, folder)
    for file in sorted(folder.glob("*.txt")):
        print(f"flaky, and not mended yet: {file}")


if __name__ == "__main__":
    main()
