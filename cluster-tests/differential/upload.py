"""An upload, with the records of its client and of the origin. The origin checks the body as it arrives."""

import random
from dataclasses import dataclass, field
from enum import StrEnum

from ..rig.origins import MIB, is_content
from .clock import Period
from .settings import Fault, Settings

UPLOAD_LENGTHS = (0, 1, 30, 300, 5000, 70_000, MIB + 1, 3 * MIB)
REFUSAL_STATUSES = (403, 412, 503)


class Answer(StrEnum):
    """The point at which the origin answers."""

    BEFORE_BODY = "before the body"
    WITHIN_BODY = "within the body"
    AFTER_BODY = "after the body"


class Closing(StrEnum):
    """What the origin does with its connection after the response. It reads the rest of the body in each case."""

    KEEPS = "keeps the connection"
    ANNOUNCES = "announces the close, and waits for the node"
    SHUTS_DOWN = "announces the close, and shuts its side down"


@dataclass
class Receipt:
    """One request for an upload at the origin."""

    received_bytes: int = 0
    is_complete: bool = False
    # The start of the first piece that does not belong to the body.
    wrong_piece: bytes | None = None


@dataclass
class Upload:
    path: str
    length: int
    node: int
    expects_continue: bool = False
    is_chunked: bool = False
    # The origin's part. `expected_status` is also the status that direct access gets.
    expected_status: int = 200
    answer: Answer = Answer.AFTER_BODY
    closing: Closing = Closing.KEEPS
    response_body: bytes = b""
    receipts: list[Receipt] = field(default_factory=list)
    # The client's part. The period begins with the connection.
    period: Period = field(default_factory=Period)
    is_first_on_connection: bool = True
    # The status and the body. Stays None unless the whole response has arrived.
    response: tuple[int, bytes] | None = None
    wait_s: float = 0
    error: str = ""

    @property
    def kind(self) -> str:
        result = "accepted" if self.expected_status == 200 else f"refused {self.answer}"
        return f"{result} {'with' if self.expects_continue else 'without'} Expect"

    def receive_body(self, receipt: Receipt, piece: bytes) -> None:
        start = receipt.received_bytes
        receipt.received_bytes += len(piece)
        is_right = receipt.received_bytes <= self.length and is_content(self.path, start, piece)
        if not is_right and receipt.wrong_piece is None:
            receipt.wrong_piece = piece[:60]


def random_upload(settings: Settings, node: int, choices: random.Random) -> Upload:
    path = f"/{choices.choice(settings.origins).name}/uploads/{choices.getrandbits(64):016x}"
    upload = Upload(path, choices.choice(UPLOAD_LENGTHS), node)
    upload.expects_continue = choices.random() < 0.6
    upload.is_chunked = choices.random() < 0.2
    upload.closing = choices.choice(list(Closing))
    upload.response_body = choices.choice([b"", path.encode()])
    if Fault.REFUSE in settings.faults and choices.random() < 0.6:
        upload.expected_status = choices.choice(REFUSAL_STATUSES)
        upload.answer = choices.choice([Answer.BEFORE_BODY, *Answer])
    return upload
