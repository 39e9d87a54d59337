"""The libtorrent peer of one rack: torrent.py TORRENT FILE ADDRESS [PEER...].

If TORRENT does not exist, this peer makes it from FILE, and seeds. Any other peer waits for an HTTP request at 127.0.0.1:9340,
downloads FILE, replies with it, and goes on seeding. There is no tracker: the arguments name the peers."""

import http.server
import sys
from pathlib import Path

import libtorrent

PORT = 6881

torrent, file = Path(sys.argv[1]), Path(sys.argv[2])
address, *peers = sys.argv[3:]


def make_torrent() -> None:
    files = libtorrent.file_storage()
    libtorrent.add_files(files, str(file))
    made = libtorrent.create_torrent(files, flags=libtorrent.create_torrent.v1_only)
    libtorrent.set_piece_hashes(made, str(file.parent))
    torrent.write_bytes(libtorrent.bencode(made.generate()))


def wait_for(*states: libtorrent.torrent_status.states) -> None:
    while handle.status().state not in states:
        session.wait_for_alert(1000)
        session.pop_alerts()


class Download(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        for peer in peers:
            handle.connect_peer((peer, PORT))
        wait_for(libtorrent.torrent_status.seeding)
        body = file.read_bytes()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if not torrent.exists():
    make_torrent()
session = libtorrent.session(
    {
        "listen_interfaces": f"{address}:{PORT}",
        "alert_mask": libtorrent.alert_category.status,
        "enable_dht": False,
        "enable_lsd": False,
        "enable_natpmp": False,
        "enable_upnp": False,
        "enable_incoming_utp": False,
        "enable_outgoing_utp": False,
    }
)
parameters = libtorrent.add_torrent_params()
parameters.ti, parameters.save_path = libtorrent.torrent_info(str(torrent)), str(file.parent)
parameters.flags &= ~(libtorrent.torrent_flags.paused | libtorrent.torrent_flags.auto_managed)
handle = session.add_torrent(parameters)
wait_for(libtorrent.torrent_status.downloading, libtorrent.torrent_status.seeding)
server = http.server.HTTPServer(("127.0.0.1", 9340), Download)
print("ready", flush=True)
server.serve_forever()
