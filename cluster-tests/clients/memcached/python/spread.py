#!/usr/bin/python3
"""pymemcache's HashClient with the servers in the arguments. `write` stores keys and reads a few of them often. `read` finds them all."""

import sys

from pymemcache.client.hash import HashClient

ITEMS = {f"spread-{number}": str(number).encode() for number in range(100)}


def main(action: str, servers: list[str]) -> None:
    client = HashClient(servers, default_noreply=False, connect_timeout=5, timeout=5, no_delay=True)
    if action == "write":
        if client.set_many(ITEMS):
            sys.exit("some keys were not stored")
        for key in list(ITEMS)[:4] * 100:
            if client.get(key) != ITEMS[key]:
                sys.exit(f"{key} has a wrong value")
    if client.get_many(list(ITEMS)) != ITEMS:
        sys.exit("some keys are missing")


main(sys.argv[1], sys.argv[2:])
