"""The content that rows pull. A sample is an image, a model, a package or a file, and its name determines its bytes.

Each row has samples of its own, and their names stand in the URLs. So rows share a node without warming it for each other.
"""

import functools
import hashlib
import random
import re

# The length of a payload. It spans several chunks, and all headers and indexes of a pull take less than 1 % of it.
PAYLOAD_BYTES = 3_000_000
# The bytes that an origin may send for a sample that is not cached.
ONE_COPY = range(PAYLOAD_BYTES, PAYLOAD_BYTES * 105 // 100)
# The bytes that an origin may send for a cached sample.
NO_COPY = range(PAYLOAD_BYTES // 100)


def sample_for(title: str) -> str:
    """Returns a name that all package managers accept."""
    return "sample" + re.sub("[^a-z0-9]", "", title)


def sample_in(url: str) -> str:
    """Returns the name of the sample that a URL belongs to, or an empty string."""
    found = re.search("sample[a-z0-9]+", url)
    return found[0] if found else ""


@functools.cache
def payload(sample: str) -> bytes:
    """Returns the large file within a sample. It does not compress."""
    return random.Random(sample).randbytes(PAYLOAD_BYTES)


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
