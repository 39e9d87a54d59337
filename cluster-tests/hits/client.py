"""The client: one curl that reads a batch over several connections, and drops the bodies."""

import time
from collections.abc import Sequence

from ..rig.expectations import expect
from ..rig.sandbox import CURL, Sandbox, Shell
from .workloads import Read

# The options that curl forgets at each `next`.
OPTIONS = ["http1.1", "fail", "globoff", r'write-out = "%{size_download}\n"']


class Client(Shell):
    def __init__(self, sandbox: Sandbox) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.environment["CURL_CA_BUNDLE"] = str(sandbox.ca)

    def fetch(self, url: str, reads: Sequence[Read], readers: int) -> float:
        """Returns the seconds of the batch. Fails unless each response has the length of its read."""
        self.write("batch", _configuration(url, reads))
        start = time.monotonic()
        self.run(f"'{CURL}' --no-progress-meter --fail-early --parallel --parallel-immediate --parallel-max {readers} -K batch >lengths")
        seconds = time.monotonic() - start
        lengths = sorted(map(int, self.read("lengths").split()))
        expect(lengths == sorted(read.length for read in reads), f"the responses of {url} have wrong lengths")
        return seconds


def _configuration(url: str, reads: Sequence[Read]) -> str:
    """Returns a file for `curl -K`. A range holds for all URLs up to a `next`, so a batch must not mix ranges with whole files."""
    lines = list(OPTIONS)
    for index, read in enumerate(reads):
        if read.offsets:
            if index:
                lines += ["next", *OPTIONS]
            lines.append(f"range = {read.offsets[0]}-{read.offsets[-1]}")
        lines += [f"url = {url}{read.file.path}", "out-null"]
    return "\n".join(lines)
