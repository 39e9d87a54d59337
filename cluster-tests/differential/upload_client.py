"""The client's side of an upload. Like boto3, it sends no body after an early response, and keeps the connection unless that is closed."""

import asyncio
import contextlib

import h11

from ..rig.origins import content
from .clock import now
from .transport import PIECE_BYTES, Transport, decode_headers
from .upload import Upload

# The client sends its body after this long without a response, as boto3 and curl do.
CONTINUE_TIMEOUT_S = 1


class Uploader:
    def __init__(self, transport: Transport, upload: Upload) -> None:
        self.transport = transport
        self.upload = upload
        self.parser = h11.Connection(h11.CLIENT)

    async def run(self) -> bool:
        """Records the result in the upload. Returns whether the connection may take a further request."""
        began = now()
        try:
            return await self.read_response(await self.send_request())
        except (OSError, h11.RemoteProtocolError) as error:
            self.upload.error = repr(error)
            return False
        finally:
            self.upload.wait_s = now() - began
            self.upload.period.end = now()

    async def send_request(self) -> h11.Response | None:
        """Returns the response if it has come in place of `100 Continue`."""
        upload = self.upload
        headers = [("host", "node"), ("transfer-encoding", "chunked") if upload.is_chunked else ("content-length", str(upload.length))]
        if upload.expects_continue:
            headers.append(("expect", "100-continue"))
        await self.transport.send(self.parser.send(h11.Request(method="PUT", target=upload.path, headers=headers)))
        if upload.expects_continue and await self.transport.is_readable_within(CONTINUE_TIMEOUT_S):
            event = await self.transport.next_event(self.parser)
            if isinstance(event, h11.Response):
                return event
        body = content(upload.path, 0, upload.length)
        # If the node has closed the connection, its response may still be readable.
        with contextlib.suppress(ConnectionError):
            async with asyncio.timeout(self.transport.timeout_s):
                for start in range(0, len(body), PIECE_BYTES):
                    await self.transport.send(self.parser.send(h11.Data(bytes(body[start : start + PIECE_BYTES]))))
                await self.transport.send(self.parser.send(h11.EndOfMessage()))
        return None

    async def read_response(self, head: object) -> bool:
        while head is None or isinstance(head, h11.InformationalResponse):
            head = await self.transport.next_event(self.parser)
        if not isinstance(head, h11.Response):
            raise ConnectionError(f"expected a response, but got {head}")
        body = b""
        while isinstance(event := await self.transport.next_event(self.parser), h11.Data):
            body += event.data
        self.upload.response = (head.status_code, body)
        return decode_headers(head.headers).get("connection") != "close"
