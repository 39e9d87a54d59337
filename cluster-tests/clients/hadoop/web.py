"""Uses WebHDFS at the node whose address is the argument, with the packages `hdfs` and `fsspec`."""

import random
import sys

import fsspec
import hdfs
import requests

NODE = sys.argv[1]
URL = f"http://{NODE}:14000"
MIB = 1 << 20
DATA = random.Random(1).randbytes(3 * MIB + 123)
FILE = "/web/day=1/ä b"


def count(name: str) -> int:
    return requests.get(f"http://{NODE}:9311/api/status").json()["hdfs"][name]


def read(path: str, offset: int = 0, length: int | None = None, user: str = "root") -> bytes:
    with hdfs.InsecureClient(URL, user).read(path, offset, length) as reader:
        return reader.read()


def error(path: str, user: str) -> str:
    try:
        read(path, user=user)
    except hdfs.HdfsError as refusal:
        return str(refusal)
    raise AssertionError(f"{user} can read {path}")


client = hdfs.InsecureClient(URL, "root")
client.write(FILE, DATA, blocksize=2 * MIB, replication=1, permission="600")
assert client.list("/web/day=1") == ["ä b"]

served, origin = count("served_bytes"), count("origin_bytes")
assert read(FILE, 1000, 10) == DATA[1000:1010]
assert read(FILE) == read(FILE) == DATA
assert count("served_bytes") - served == 10 + 2 * len(DATA)
for offset, length in [(MIB - 1, 2), (2 * MIB - 5, MIB), (3 * MIB, MIB)]:
    assert read(FILE, offset, length) == DATA[offset : offset + length]
files = fsspec.filesystem("webhdfs", host=NODE, port=14000, user="root")
assert files.cat_file(FILE, 7, 3 * MIB) == DATA[7 : 3 * MIB]
# The page of the first ten bytes is cached too, so no byte comes twice.
fetched = count("origin_bytes") - origin
assert fetched == len(DATA), f"{fetched} bytes were fetched for {len(DATA)}"

# A read is redirected to the node. There the NameNode decides again, and no second redirect follows.
reply = requests.get(f"{URL}/webhdfs/v1{FILE}?op=OPEN&user.name=root", allow_redirects=False)
location = reply.headers["Location"]
assert reply.status_code == 307 and location.startswith(URL)
assert requests.get(location, allow_redirects=False).content == DATA
assert requests.get(location.replace("=root", "=alice"), allow_redirects=False).status_code == 403
assert requests.get(f"{location}&offset=5&length=0", allow_redirects=False).status_code == 200
at_end = requests.get(f"{location}&offset={len(DATA)}", allow_redirects=False)
assert (at_end.status_code, at_end.content) == (200, b"")
assert requests.get(f"{location}&offset={len(DATA)}".replace("=root", "=alice")).status_code == 403

assert "Permission denied" in error(FILE, "alice")
assert "not found" in error("/web/missing", "root")
assert requests.get(f"{URL}/jmx").status_code == 404
client.write(FILE, b"more", append=True)
assert read(FILE) == DATA + b"more"

# DataNodes serve these.
served = count("served_bytes")
for path, data in [("/web/empty", b""), ("/web/a.uncached", b"left out")]:
    client.write(path, data, replication=1)
    assert read(path) == data
assert count("served_bytes") == served
assert client.delete("/web", recursive=True)
