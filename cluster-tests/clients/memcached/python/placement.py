#!/usr/bin/python3
"""Stores the keys of the file MEMCACHED_KEYS on MEMCACHED_SERVERS, which are `HOST:PORT:WEIGHT` with spaces between them.

The library and its setting are in MEMCACHED_PLACEMENT.
"""

import os
import sys

SERVERS = [server.split(":") for server in os.environ["MEMCACHED_SERVERS"].split()]


def pymemcache(**options):
    from pymemcache.client.hash import HashClient

    return HashClient([(host, int(port)) for host, port, _ in SERVERS], default_noreply=False, **options)


def python_memcached():
    import memcache

    return memcache.Client([(f"{host}:{port}", int(weight)) for host, port, weight in SERVERS], socket_timeout=30)


def pylibmc(**behaviors):
    import pylibmc

    return pylibmc.Client([f"{host}:{port}" for host, port, _ in SERVERS], behaviors=behaviors)


CLIENTS = {
    "pymemcache": pymemcache,
    "pymemcache prefix": lambda: pymemcache(key_prefix=b"app:"),
    "python-memcached": python_memcached,
    "pylibmc": pylibmc,
    "pylibmc ketama": lambda: pylibmc(ketama=True),
    "pylibmc ketama_weighted": lambda: pylibmc(ketama_weighted=True),
}

client = CLIENTS[os.environ["MEMCACHED_PLACEMENT"]]()
with open(os.environ["MEMCACHED_KEYS"], encoding="ascii") as keys:
    for key in keys.read().splitlines():
        if not client.set(key, "x"):
            sys.exit(f"{key} is not stored")
