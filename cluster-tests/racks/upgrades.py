"""The load on a node that hands over to a new process: a long download, and new memcached clients."""

import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPResponse
from threading import Event

from ..rig.expectations import expect, wait
from ..rig.vip import VipClients
from .machines import inside, on

# The folder of the origin `files` on tor1.
FOLDER = "/srv"
PIECE_BYTES = 16 << 10
# The file lasts for ten minutes at one piece in each interval.
PIECES = 8000
# More pieces than the buffers of both sockets hold. A download with less to go would outlast a restart too.
UNSENT_PIECES = 2000
INTERVAL_S = 0.1
TIMEOUT_S = 60


def write_file() -> None:
    """Writes the pieces that `read_piece` expects."""
    program = f"import random, sys; [sys.stdout.buffer.write(random.Random(n).randbytes({PIECE_BYTES})) for n in range({PIECES})]"
    on("tor1", f"python3 -c '{program}' >{FOLDER}/large")


def read_piece(response: HTTPResponse, number: int) -> None:
    expect(response.read(PIECE_BYTES) == random.Random(number).randbytes(PIECE_BYTES), f"the download is cut or wrong at piece {number}")


def download(response: HTTPResponse, stop: Event) -> None:
    """Reads slowly until `stop` is set, and then reads the rest."""
    for number in range(PIECES):
        read_piece(response, number)
        expect(stop.wait(INTERVAL_S) or number < PIECES - UNSENT_PIECES, "the upgrade takes longer than the download")


def use_pool(machine: str, clients: VipClients, stop: Event) -> None:
    with inside(machine):
        while not stop.wait(INTERVAL_S):
            clients.write_and_read()


def service_property(host: str, name: str) -> str:
    return on(host, f"systemctl show --property={name} --value smartswitch")


@contextmanager
def handed_over(rack: int, vip: tuple[str, int]) -> Iterator[None]:
    """Loads the node of a rack. The `with` block must upgrade it: no download may be cut, no value stale, and no new TCP client fail."""
    host = f"tor{rack}"
    client = f"client{rack}"
    invocation = service_property(host, "InvocationID")
    process = service_property(host, "MainPID")
    clients = VipClients(vip, f"upgrade{rack}")
    stop = Event()
    with closing(HTTPConnection(f"10.0.{rack}.254", 9340, timeout=TIMEOUT_S)) as connection, ThreadPoolExecutor() as threads:
        with inside(client):
            connection.request("GET", "/files/large")
        loads = [threads.submit(download, connection.getresponse(), stop), threads.submit(use_pool, client, clients, stop)]

        def wait_for_udp_reply() -> None:
            before = clients.udp_replies
            wait("a reply over UDP", lambda: clients.udp_replies > before or loads[-1].done(), timeout_s=TIMEOUT_S, interval_s=INTERVAL_S)

        try:
            wait_for_udp_reply()
            yield
            wait_for_udp_reply()
        finally:
            stop.set()
        for load in loads:
            load.result()
    expect(service_property(host, "MainPID") != process, f"{host} has no new process")
    expect(service_property(host, "InvocationID") == invocation, f"{host} was restarted")
    print(f"upgrade of {host}: {2 * clients.value} new TCP clients and {clients.udp_replies} replies over UDP were right", flush=True)
