"""The HTTP/2 client. It reads all its responses at once."""

import contextlib

from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError
from h2.settings import SettingCodes
from hyperframe.frame import Frame, GoAwayFrame

from .download import Download, Ending
from .transport import Transport, decode_headers

# The connection's window is so large that only the streams' windows limit the node.
CONNECTION_WINDOW_BYTES = 1 << 30


class DrainingConnection(H2Connection):
    """Lets open streams finish after a GOAWAY (RFC 9113, section 6.8). h2 itself rejects all frames after one."""

    def _receive_goaway_frame(self, frame: GoAwayFrame) -> tuple[list[Frame], list[events.Event]]:
        event = events.ConnectionTerminated()
        event.error_code = frame.error_code
        event.last_stream_id = frame.last_stream_id
        return [], [event]


class Multiplexer:
    def __init__(self, transport: Transport, downloads: list[Download], window_bytes: int) -> None:
        self.transport = transport
        self.connection = DrainingConnection()
        self.connection.initiate_connection()
        self.connection.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: window_bytes})
        self.connection.increment_flow_control_window(CONNECTION_WINDOW_BYTES)
        # The unfinished downloads, by stream id.
        self.streams: dict[int, Download] = {}
        for download in downloads:
            stream = self.connection.get_next_available_stream_id()
            target = [(":method", "GET"), (":scheme", "http"), (":authority", "node"), (":path", download.request.file.path)]
            self.connection.send_headers(stream, [*target, *download.request.headers.items()], end_stream=True)
            self.streams[stream] = download

    async def run(self) -> None:
        """Finishes the downloads. Those that a graceful GOAWAY refuses stay without an ending."""
        try:
            while self.streams:
                # If the node has closed the connection, its responses may still be readable.
                with contextlib.suppress(ConnectionError):
                    await self.transport.send(self.connection.data_to_send())
                data = await self.transport.receive()
                if not data:
                    raise ConnectionError("the node has closed the connection")
                for event in self.connection.receive_data(data):
                    self.handle_event(event)
                # A WINDOW_UPDATE follows each read. It causes a reset if the node has closed its socket with unsent bytes.
                self.connection.increment_flow_control_window(len(data))
        except (OSError, ProtocolError) as error:
            for download in self.streams.values():
                download.finish(Ending.CUT, repr(error))

    def handle_event(self, event: events.Event) -> None:
        match event:
            case events.ResponseReceived():
                headers = decode_headers(event.headers)
                status = int(headers.pop(":status"))
                self.streams[event.stream_id].receive_head(status, headers)
            case events.DataReceived() if event.stream_id in self.streams:
                self.handle_data(event)
            case events.StreamEnded() if event.stream_id in self.streams:
                self.streams.pop(event.stream_id).finish(Ending.COMPLETE)
            case events.StreamReset() if event.stream_id in self.streams:
                self.streams.pop(event.stream_id).finish(Ending.CUT, f"RST_STREAM with {event.error_code!r}")
            case events.ConnectionTerminated(error_code=ErrorCodes.NO_ERROR, last_stream_id=int(last)):
                self.streams = {stream: download for stream, download in self.streams.items() if stream <= last or download.status}
            case events.ConnectionTerminated():
                raise ConnectionError(f"GOAWAY with error {event.error_code}")

    def handle_data(self, event: events.DataReceived) -> None:
        download = self.streams[event.stream_id]
        download.receive_body(event.data)
        self.connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        if download.should_abort():
            self.streams.pop(event.stream_id).finish(Ending.ABORTED)
            # The end of the stream may have arrived in the same read.
            with contextlib.suppress(StreamClosedError):
                self.connection.reset_stream(event.stream_id, ErrorCodes.CANCEL)
