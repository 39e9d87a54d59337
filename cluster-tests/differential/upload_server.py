"""The origin's side of an upload."""

import contextlib
import math
import socket

import h11

from .transport import Transport
from .upload import Answer, Closing, Receipt, Upload


class UploadReceiver:
    def __init__(self, transport: Transport, parser: h11.Connection, upload: Upload) -> None:
        self.transport = transport
        self.parser = parser
        self.upload = upload
        self.receipt = Receipt()
        upload.receipts.append(self.receipt)

    async def run(self) -> None:
        """Answers the upload. Also checks the bytes that follow an early response, until the body or the connection ends."""
        upload = self.upload
        # h11 raises this error if the node closes the connection within the body.
        with contextlib.suppress(h11.RemoteProtocolError):
            if upload.answer != Answer.BEFORE_BODY:
                if self.parser.they_are_waiting_for_100_continue:
                    await self.transport.send(self.parser.send(h11.InformationalResponse(status_code=100, headers=[])))
                await self.read_body(upload.length // 2 if upload.answer == Answer.WITHIN_BODY else math.inf)
            await self.respond()
            await self.read_body(math.inf)

    async def read_body(self, wanted_bytes: float) -> None:
        while not self.receipt.is_complete and self.receipt.received_bytes < wanted_bytes:
            event = await self.transport.next_event(self.parser)
            if isinstance(event, h11.Data):
                self.upload.receive_body(self.receipt, bytes(event.data))
            else:
                self.receipt.is_complete = True

    async def respond(self) -> None:
        upload = self.upload
        headers = [("content-length", str(len(upload.response_body)))]
        if upload.closing != Closing.KEEPS:
            headers.append(("connection", "close"))
        for event in (
            h11.Response(status_code=upload.expected_status, headers=headers),
            h11.Data(upload.response_body),
            h11.EndOfMessage(),
        ):
            await self.transport.send(self.parser.send(event))
        if upload.closing == Closing.SHUTS_DOWN:
            self.transport.tcp.shutdown(socket.SHUT_WR)
