"""The real clients. Each is a function that applies the printed setting to a new machine, pulls a sample, and compares its bytes."""

from collections.abc import Callable

from ...expectations import expect
from ...sandbox import CACHE, Sandbox, Shell
from ..samples import payload
from ..settings import Settings

# The line of a script that lets Python find the clients that `ops/setup` has installed.
PYTHON_CLIENTS = f"export PYTHONPATH='{CACHE}/web/python'"


class Machine(Shell):
    """A machine that has cached nothing yet, and wants one sample."""

    def __init__(self, sandbox: Sandbox, settings: Settings, sample: str) -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.settings, self.sample = settings, sample
        # A client that distrusts the mocks would bypass the node without a request that the firewall can count.
        self.environment |= dict.fromkeys(["NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE"], str(sandbox.ca))

    def expect_file(self, pattern: str, data: bytes) -> None:
        found = list(self.home.glob(pattern))
        expect(len(found) == 1, f"the client has left {len(found)} files {pattern}")
        expect(found[0].read_bytes() == data, f"{pattern} has wrong bytes")

    def expect_payload(self, pattern: str) -> None:
        self.expect_file(pattern, payload(self.sample))

    def expect_refusal(self, setting: str, url: str) -> None:
        """Expects that an anonymous request gets the origin's refusal, or the status of its outage."""
        status = self.run(setting, f'curl -sSL -o /dev/null -w "%{{http_code}}" "{url}"')
        expect(status in ["401", "403", "503", "522"], f"a stranger got {status} for {url}")


Client = Callable[[Machine], None]
