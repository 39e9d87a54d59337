#!/usr/bin/env python3
"""Records where client libraries put keys: `python3 record_clients.py`, in this directory.

Needs `memcached`, the Debian packages that `cluster-tests/clients/memcached/README.md` lists, and the ports below free on the loopback. xmemcached
comes from Maven. Each library stores every key of keys.txt, and then each server is asked which of them it has. Writes one file for
each setting.
"""

import os
import socket
import subprocess
import tempfile
import time

CLIENTS = "../../../cluster-tests/clients/memcached/"
PHP = ["/usr/bin/php", CLIENTS + "php/placement.php"]
PYTHON = ["/usr/bin/python3", CLIENTS + "python/placement.py"]
RUBY = ["/usr/bin/ruby", CLIENTS + "ruby/placement.rb"]
PERL = ["/usr/bin/perl", CLIENTS + "perl/placement.pl"]
GO = ["go", "run", CLIENTS + "go/placement.go"]
SPYMEMCACHED = ["java", "-cp", "/usr/share/java/spymemcached.jar", CLIENTS + "java/Placement.java"]
XMEMCACHED = ["java", "-cp", "jars/*", CLIENTS + "java/XMemcachedPlacement.java"]
GOPATH = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOFLAGS": "", "GOTOOLCHAIN": "local"}

# The last one has memcached's own port, which some libraries leave out.
SERVERS = [("127.0.0.1", 31821), ("127.0.0.1", 31822), ("127.0.0.1", 31823), ("localhost", 31824), ("127.0.0.9", 11211)]
EVEN, UNEVEN = (1, 1, 1, 1, 1), (1, 2, 3, 5, 10)


def plain(host, port):
    return f"{host}:{port}"


def java(host, port):
    """`InetSocketAddress.toString`, without the slash at the beginning."""
    return f"localhost/127.0.0.1:{port}" if host == "localhost" else f"{host}:{port}"


def xmemcached(host, port):
    """The same with the slash, and with the name that the address has in DNS."""
    return f"localhost/127.0.0.1:{port}" if host != "127.0.0.9" else f"/{host}:{port}"


# file, command, setting, distribution, hash, prefix that is not hashed, weights, names of the servers
SETTINGS = [
    ("php_memcached_prefix", PHP, "memcached prefix", "ketama_libmemcached", "md5", "app:", UNEVEN, plain),
    ("php_memcache_standard", PHP, "memcache standard crc32", "modula_php", "crc32a", "-", UNEVEN, plain),
    ("php_memcache_standard_fnv", PHP, "memcache standard fnv", "modula_php", "fnv1a_32", "-", EVEN, plain),
    ("php_memcache_consistent", PHP, "memcache consistent crc32", "ketama_php", "crc32a", "-", UNEVEN, plain),
    ("php_memcache_consistent_fnv", PHP, "memcache consistent fnv", "ketama_php", "fnv1a_32", "-", EVEN, plain),
    ("dalli_even", RUBY, "", "ketama_dalli", "crc32a", "-", EVEN, plain),
    ("dalli_uneven", RUBY, "", "ketama_dalli", "crc32a", "-", UNEVEN, plain),
    ("pymemcache", PYTHON, "pymemcache", "rendezvous_pymemcache", "fnv1a_64", "-", EVEN, plain),
    ("pymemcache_prefix", PYTHON, "pymemcache prefix", "rendezvous_pymemcache", "fnv1a_64", "app:", EVEN, plain),
    ("python_memcached", PYTHON, "python-memcached", "modula_php", "crc32a", "-", UNEVEN, plain),
    ("cache_memcached", PERL, "", "modula", "crc32", "-", UNEVEN, plain),
    ("gomemcache", GO, "", "modula", "crc32a", "-", EVEN, plain),
    ("spymemcached_default", SPYMEMCACHED, "default", "modula", "java", "-", EVEN, plain),
    ("spymemcached_ketama", SPYMEMCACHED, "ketama", "ketama_java", "md5", "-", EVEN, java),
    ("xmemcached_default", XMEMCACHED, "default", "modula", "java", "-", UNEVEN, plain),
    ("xmemcached_ketama", XMEMCACHED, "ketama", "ketama_java", "md5", "-", UNEVEN, xmemcached),
]


def ask(address, request, last):
    """Sends `request` and reads until the reply ends with `last`."""
    with socket.create_connection(address, timeout=5) as connection:
        connection.sendall(request)
        reply = b""
        while not reply.endswith(last):
            part = connection.recv(65536)
            if not part:
                break
            reply += part
        return reply


def wait_for(address):
    for _ in range(100):
        try:
            socket.create_connection(address, timeout=1).close()
            return
        except OSError:
            time.sleep(0.05)
    raise SystemExit(f"{address} does not listen")


def record(setting, keys, scratch):
    name, command, placement, distribution, key_hash, prefix, weights, name_of = setting
    if command not in (SPYMEMCACHED, XMEMCACHED):
        # The others refuse letters beyond ASCII, or keys that are too long with a prefix.
        keys = [key for key in keys if key.isascii() and len(key) <= 240]
    file = os.path.join(scratch, "keys.txt")
    with open(file, "wb") as out:
        out.write(b"".join(key + b"\n" for key in keys))
    for server in SERVERS:
        ask(server, b"flush_all\r\n", b"\r\n")
    servers = " ".join(f"{host}:{port}:{weight}" for (host, port), weight in zip(SERVERS, weights))
    environment = {"MEMCACHED_SERVERS": servers, "MEMCACHED_PLACEMENT": placement, "MEMCACHED_KEYS": file}
    subprocess.run(command, env=os.environ | GOPATH | environment, check=True)
    owner = {}
    for address in SERVERS:
        for key in keys:
            stored = prefix.strip("-").encode() + key
            if ask(address, b"get %s\r\n" % stored, b"END\r\n").startswith(b"VALUE"):
                assert stored not in owner, stored
                owner[stored] = name_of(*address)
    assert len(owner) == len(keys), (name, len(owner))
    with open(f"{name}.txt", "wb") as out:
        out.write(f"# {distribution} {key_hash} - {prefix}\n".encode())
        for address, weight in zip(SERVERS, weights):
            out.write(f"# {name_of(*address)} {weight} alive\n".encode())
        for key, server in owner.items():
            out.write(key + b"\t" + server.encode() + b"\n")


def main():
    with open("keys.txt", "rb") as file:
        keys = file.read().splitlines()
    with tempfile.TemporaryDirectory() as scratch:
        pom = "-Dartifact=com.googlecode.xmemcached:xmemcached:2.4.8"
        subprocess.run(["mvn", "-q", "dependency:get", pom], check=True)
        subprocess.run(["mvn", "-q", "dependency:copy", pom, f"-DoutputDirectory={scratch}"], check=True)
        XMEMCACHED[2] = f"{scratch}/*:/usr/share/java/slf4j-api.jar:/usr/share/java/slf4j-nop.jar"
        children = []
        try:
            for host, port in SERVERS:
                command = ["memcached", "-u", "nobody", "-l", host, "-p", str(port), "-t", "1"]
                children.append(subprocess.Popen(command))
            for server in SERVERS:
                wait_for(server)
            for setting in SETTINGS:
                record(setting, keys, scratch)
        finally:
            for child in children:
                child.terminate()


main()
