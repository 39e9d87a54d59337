"""The HTTP/1.1 client. It pipelines its requests."""

import contextlib

import h11

from .download import Download, Ending
from .transport import Transport, decode_headers


class Pipeline:
    def __init__(self, transport: Transport, downloads: list[Download], depth: int) -> None:
        """`depth` is the number of requests that are sent at once. One more follows in the middle of each response."""
        self.transport = transport
        self.downloads = downloads
        self.depth = depth
        # h11 does not pipeline, so each request has its own parser.
        self.parsers: list[h11.Connection] = []

    async def run(self) -> None:
        """Finishes at least the first download. Those that the connection does not reach stay without an ending."""
        for _ in range(self.depth):
            await self.send_next_request()
        unparsed = b""
        for index, download in enumerate(self.downloads):
            if index == len(self.parsers):
                await self.send_next_request()
            parser = self.parsers[index]
            if unparsed:
                parser.receive_data(unparsed)
            try:
                download.finish(await self.read_response(download, parser))
            except (OSError, h11.RemoteProtocolError) as error:
                # A server may close a connection between two responses. The client then retries (RFC 9112, section 9.3.2).
                is_between_responses = index > 0 and download.status is None
                if not is_between_responses or isinstance(error, TimeoutError):
                    download.finish(Ending.CUT, repr(error))
            if download.ending != Ending.COMPLETE:
                return
            unparsed, _ = parser.trailing_data

    async def send_next_request(self) -> None:
        if len(self.parsers) == len(self.downloads):
            return
        request = self.downloads[len(self.parsers)].request
        parser = h11.Connection(h11.CLIENT)
        self.parsers.append(parser)
        head = h11.Request(method="GET", target=request.file.path, headers=[("host", "node"), *request.headers.items()])
        # If the node has closed the connection, earlier responses may still be readable.
        with contextlib.suppress(ConnectionError):
            await self.transport.send(parser.send(head))
            await self.transport.send(parser.send(h11.EndOfMessage()))

    async def read_response(self, download: Download, parser: h11.Connection) -> Ending:
        download.begin_wait()
        head = await self.transport.next_event(parser)
        if not isinstance(head, h11.Response):
            raise ConnectionError(f"expected a response, but got {head}")
        download.receive_head(head.status_code, decode_headers(head.headers))
        middle = int(download.headers.get("content-length", 0)) // 2
        while isinstance(event := await self.transport.next_event(parser), h11.Data):
            if download.received_bytes <= middle < download.received_bytes + len(event.data):
                await self.send_next_request()
            download.receive_body(event.data)
            if download.should_abort():
                return Ending.ABORTED
        return Ending.COMPLETE
