"""One memcached pool at all nodes."""

import socket
from functools import partial

from ..rig.nodes import POOL_PORT
from ..rig.origins import HOST, MEMCACHED_PORTS
from .fleet import DEADLINE_S, Fleet, Member, wait

# Each check uses several keys, because a key decides its server and its home node.
KEYS = 8


def store(host: str, key: str, value: str, port: int = POOL_PORT) -> None:
    with socket.create_connection((host, port), DEADLINE_S) as connection, connection.makefile() as replies:
        connection.sendall(f"set {key} 0 0 {len(value)}\r\n{value}\r\n".encode())
        reply = replies.readline()
        assert reply == "STORED\n", f"set {key} at {host}: {reply}"


def store_at_servers(key: str, value: str) -> None:
    """Writes a key without the nodes' knowledge."""
    for port in MEMCACHED_PORTS:
        store(HOST, key, value, port)


def get(node: Member, key: str) -> str:
    with socket.create_connection((node.address, POOL_PORT), DEADLINE_S) as connection, connection.makefile() as replies:
        connection.sendall(f"get {key}\r\n".encode())
        reply = replies.readline()
        assert reply.startswith("VALUE"), f"get {key} at {node}: {reply}"
        return replies.readline().strip()


def placement(_: Fleet, source: Member, reader: Member) -> None:
    """Both nodes choose the same server for a key."""
    for key in (f"placed-{source.number}-{index}" for index in range(4 * KEYS)):
        store(source.address, key, key)
        assert get(reader, key) == key


def is_cached_from(source: Member, reader: Member, key: str) -> bool:
    """Whether `reader` returns a value that the servers had only while `source` read it."""
    store_at_servers(key, "fetched")
    for _ in range(20):
        get(source, key)
    store_at_servers(key, "later")
    return any(get(reader, key) == "fetched" for _ in range(20))


def invalidation(_: Fleet, source: Member, reader: Member) -> None:
    """The reader caches a key only if the source has promised to recall it."""
    for key in (f"hot-{source.number}-{index}" for index in range(KEYS)):
        wait(f"{reader} to cache {key}", partial(is_cached_from, reader, reader, key))
        store(source.address, key, "written")
        assert get(reader, key) == "written", f"{reader} has a stale value of {key}"


def shared_value(_: Fleet, source: Member, reader: Member) -> None:
    """Nodes share a value if they choose the same home."""
    keys = {f"shared-{source.number}-{index}" for index in range(4 * KEYS)}
    shared: set[str] = set()

    def shares_half() -> bool:
        shared.update(key for key in keys - shared if is_cached_from(source, reader, key))
        return 2 * len(shared) >= len(keys)

    wait(f"{reader} to get half of the keys from {source}", shares_half)
