"""The settings for clients that `run --mirror` prints."""

import re
from dataclasses import dataclass

from ..expectations import Failure


@dataclass
class Settings:
    """The paragraph about one mirror."""

    server: str
    preset: str
    text: str

    def of(self, word: str) -> str:
        """Returns the first setting that has `word` in its lines or in the comment above them."""
        for block in self.text.split("  # "):
            if word in block:
                return "\n".join(line.strip() for line in block.splitlines()[1:])
        raise Failure(f"the node prints no setting with {word}")

    def find(self, pattern: str) -> str:
        """Returns the first group of a regular expression."""
        if found := re.search(pattern, self.text):
            return found[1]
        raise Failure(f"the node prints nothing like {pattern}")


def parse(log: str) -> list[Settings]:
    """Returns the settings in the order of the command line."""
    return [Settings(*parts) for parts in re.findall(r"A pull-through cache for (\S+) \(preset (\S+)\):\n((?:  .*\n)+)", log)]
