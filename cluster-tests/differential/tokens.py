"""Bearer tokens. Each names its user and the time at which it expires."""

import math
from dataclasses import dataclass

# Clients get a new token at this interval.
ROTATION_S = 5
# A token is valid for this long after the next one has been issued.
OVERLAP_S = 1
# Once the origin has accepted a client's request, it accepts further requests for that download for this long, even if the token expires.
# Without that, a token could expire in the milliseconds between the revalidations of a node and of its peer.
LEEWAY_S = 1


@dataclass(frozen=True)
class Token:
    user: str
    expires: float = math.inf

    def header(self) -> str:
        return f"Bearer {self.user}-{self.expires}"


ANONYMOUS = Token("anonymous")


def expiring_token(user: str, issued: float) -> Token:
    next_rotation = math.ceil(issued / ROTATION_S) * ROTATION_S
    return Token(user, next_rotation + OVERLAP_S)


def parse_token(headers: dict[str, str]) -> Token:
    if "authorization" not in headers:
        return ANONYMOUS
    user, expires = headers["authorization"].removeprefix("Bearer ").split("-", 1)
    return Token(user, float(expires))
