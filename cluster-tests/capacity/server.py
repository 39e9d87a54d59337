"""The origin. It generates the file `/LENGTH/NAME` for any name."""

import multiprocessing
import socketserver

from ..rig import origins


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 1024


class Handler(origins.Handler):
    def do_GET(self) -> None:
        self.wfile.write(self.send_head(self.path, int(self.path.split("/")[1])))

    do_HEAD = do_GET


def start_origin() -> None:
    """Serves in another process, which does not share the clients' interpreter lock."""
    with Server((origins.HOST, 80), Handler) as server:
        multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True).start()
