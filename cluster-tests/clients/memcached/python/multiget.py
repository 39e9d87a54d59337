#!/usr/bin/python3
"""pymemcache must find MEMCACHED_FOUND of the keys `key-10` to `key-69` at MEMCACHED_ADDRESS, and then each of them by itself."""

import os
import sys

from pymemcache.client.base import Client


def main() -> None:
    client = Client(os.environ["MEMCACHED_ADDRESS"], connect_timeout=30, timeout=30)
    for _ in range(2):
        found = client.get_many([f"key-{number}" for number in range(10, 70)])
        if len(found) != int(os.environ["MEMCACHED_FOUND"]):
            sys.exit(f"{len(found)} values")
        for key, value in found.items():
            if not value == client.get(key) == f"value-of-{key}".encode():
                sys.exit(f"{key} has a wrong value")


main()
