"""Reads the code blocks of the manual, so that tests run them as they are written."""

import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 120


def blocks(page: str, language: str) -> dict[str, list[str]]:
    """Returns the blocks of one language in a page of docs/, by their heading. Headings without any are left out."""
    sections = re.split(r"^## ", (ROOT / "docs" / page).read_text(), flags=re.MULTILINE)
    block = re.compile(rf"^```{language}\n(.*?)^```", re.MULTILINE | re.DOTALL)
    return {section.splitlines()[0]: found for section in sections if (found := block.findall(section))}


def wait(what: str, condition: Callable[[], object]) -> float:
    """Polls until the condition holds, and returns the seconds that took. Commands and requests may fail meanwhile."""
    began = time.monotonic()
    while True:
        cause = None
        try:
            if condition():
                return time.monotonic() - began
        except (OSError, subprocess.SubprocessError) as error:
            cause = error
        if time.monotonic() > began + DEADLINE_S:
            raise TimeoutError(f"waited {DEADLINE_S} s for {what}") from cause
        time.sleep(0.2)
