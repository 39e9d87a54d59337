"""Reads the code blocks of the manual, so that tests run them as they are written."""

import re
import subprocess
from functools import partial
from pathlib import Path

from ..rig import expectations

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 120

# Commands and requests may fail while a test waits.
wait = partial(expectations.wait, timeout_s=DEADLINE_S, interval_s=0.2, tolerated=(OSError, subprocess.SubprocessError))


def blocks(page: str, language: str) -> dict[str, list[str]]:
    """Returns the blocks of one language in a page of docs/, by their heading. Headings without any are left out."""
    sections = re.split(r"^## ", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE)
    block = re.compile(rf"^```{language}\n(.*?)^```", re.MULTILINE | re.DOTALL)
    return {section.splitlines()[0]: found for section in sections if (found := block.findall(section))}


def block_with(page: str, text: str) -> str:
    """Returns the first block of a page of docs/ that contains `text`."""
    every = re.findall(r"^```\w*\n(.*?)^```", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE | re.DOTALL)
    found = [block for block in every if text in block]
    expectations.expect(found, f"docs/{page} has no block with {text}")
    return found[0]
