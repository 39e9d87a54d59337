"""The origin's files: their readers, their validators and their versions."""

import base64
import functools
import hashlib
import random
from dataclasses import dataclass
from email.utils import formatdate
from enum import StrEnum

from ..rig.origins import MIB, SLICE, content
from .clock import Period, now
from .settings import MAX_AGE_S, Fault, Origin, Settings
from .tokens import ANONYMOUS

# The classes of file lengths, each with its percentage of the files. Most files are small, which keeps a run short.
LENGTH_CLASSES = {
    (0, 1, 700, 5000, 40_000, 65_536): 48,
    (150_000, 300_000): 26,
    (MIB - 1, MIB, MIB + 1): 15,
    (2_500_000, 2_500_000, 5 * MIB + 3): 8,
    (9 * MIB, SLICE + 1, SLICE + 3 * MIB): 2,
    (2 * SLICE + 5, 2 * SLICE + 7 * MIB): 1,
}
# The lengths of the files for long downloads.
LARGE_LENGTHS = (3 * MIB, 3 * MIB + 1, 5 * MIB, 5 * MIB + 3, 7 * MIB, 9 * MIB, SLICE + MIB, 2 * SLICE + MIB)
# Files with this number or a higher one begin with one of LARGE_LENGTHS.
FIRST_LARGE_FILE = 100_000_000
# The Unix time of each file's first version. Only an old `Last-Modified` is a strong validator.
FIRST_MODIFIED = 1_700_000_000


class Access(StrEnum):
    PUBLIC = "public"
    ALL_USERS = "for all users"
    ALICE = "for alice"
    # With `Validator.NGINX` or `Validator.DATE`, the users' different bodies have the same validator.
    PER_USER = "a body for each user"


class Validator(StrEnum):
    HASH = "hash as ETag"
    NGINX = "time and length as ETag"
    DATE = "Last-Modified"
    DIGEST = "Repr-Digest"


class Uncacheable(StrEnum):
    WEAK_ETAG = "weak ETag"
    CHUNKED = "chunked"
    NO_STORE = "no-store"


@dataclass
class Version:
    number: int
    length: int
    # The time in which the origin serves this version.
    period: Period


@dataclass
class File:
    origin: Origin
    number: int
    versions: list[Version]
    access: Access = Access.PUBLIC
    validator: Validator = Validator.HASH
    cache_control: str | None = None
    uncacheable: Uncacheable | None = None
    # Each replica has the same bytes, but its own validator.
    replicas: int = 1
    has_ranges: bool = True
    # The origin's rate on each connection.
    bytes_per_s: float = 1e9

    def __str__(self) -> str:
        traits = [self.access, self.validator, self.cache_control, self.uncacheable, *self.faults(), f"{self.bytes_per_s / 1e6:.0f} MB/s"]
        return f"{self.path}: {'; '.join(trait for trait in traits if trait)}"

    @property
    def path(self) -> str:
        return f"/{self.origin.name}/{self.number}"

    def faults(self) -> list[Fault]:
        faults = []
        if self.uncacheable:
            faults.append(Fault.UNCACHEABLE)
        if self.replicas > 1:
            faults.append(Fault.REPLICAS)
        if not self.has_ranges:
            faults.append(Fault.NO_RANGES)
        return faults

    def change(self, length: int) -> None:
        moment = now()
        self.versions[-1].period.end = moment
        self.versions.append(Version(len(self.versions), length, Period(moment)))

    def has_changed_in(self, period: Period) -> bool:
        return any(period.start <= version.period.start <= period.end for version in self.versions[1:])

    def allows(self, user: str) -> bool:
        if self.access == Access.ALICE:
            return user == "alice"
        return self.access == Access.PUBLIC or user != ANONYMOUS.user

    def body_name(self, version: Version, user: str) -> str:
        """Returns the name from which `origins.content` derives the bytes."""
        owner = user if self.access == Access.PER_USER else "everybody"
        return f"{self.path} {version.number} {owner}"

    def headers(self, version: Version, user: str, replica: int) -> dict[str, str]:
        """Returns the validators and the `Cache-Control` of a response."""
        name = self.body_name(version, user)
        modified = FIRST_MODIFIED + version.number * self.replicas + replica
        headers = {}
        if self.validator == Validator.DATE:
            headers["last-modified"] = formatdate(modified, usegmt=True)
        elif self.validator == Validator.NGINX:
            headers["etag"] = f'"{modified:x}-{version.length:x}"'
        else:
            checksum = hashlib.md5(f"{name} {replica}".encode()).hexdigest()
            headers["etag"] = f'"{checksum}"'
        if self.validator == Validator.DIGEST:
            headers["repr-digest"] = digest_header(name, version.length)
        if self.cache_control:
            headers["cache-control"] = self.cache_control
        if self.uncacheable == Uncacheable.WEAK_ETAG:
            headers["etag"] = "W/" + headers["etag"]
        if self.uncacheable == Uncacheable.NO_STORE:
            headers["cache-control"] = "no-store"
        return headers


@functools.cache
def digest_header(body_name: str, length: int) -> str:
    digest = hashlib.sha256(content(body_name, 0, length)).digest()
    return f"sha-256=:{base64.b64encode(digest).decode()}:"


def random_length(choices: random.Random) -> int:
    (lengths,) = choices.choices(list(LENGTH_CLASSES), weights=list(LENGTH_CLASSES.values()))
    return choices.choice(lengths)


def random_file(settings: Settings, number: int) -> File:
    choices = settings.choices(f"file {number}")
    length = choices.choice(LARGE_LENGTHS) if number >= FIRST_LARGE_FILE else random_length(choices)
    file = File(choices.choice(settings.origins), number, [Version(0, length, Period(0))])
    file.access = choices.choice([Access.PUBLIC, Access.PUBLIC, *Access])
    file.validator = choices.choice([Validator.HASH, Validator.HASH, *Validator])
    file.bytes_per_s = choices.choice([1e9, 1e9, 20e6, 6e6])
    cache_controls = [None, f"max-age={MAX_AGE_S}"]
    if file.access == Access.PUBLIC:
        cache_controls.append(f"public, max-age={MAX_AGE_S}")
    file.cache_control = choices.choice(cache_controls)

    fault = choices.choice([Fault.REPLICAS, Fault.NO_RANGES, Fault.UNCACHEABLE])
    if fault not in settings.faults or choices.random() < 0.6:
        return file
    if fault == Fault.REPLICAS:
        file.replicas = 2
    elif fault == Fault.NO_RANGES:
        file.has_ranges = False
    else:
        file.uncacheable = choices.choice(list(Uncacheable))
        file.validator = Validator.HASH
        file.has_ranges = file.uncacheable != Uncacheable.CHUNKED
    return file


class Catalog:
    """All files by number. Each is created at its first use."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.files: dict[int, File] = {}

    def lookup(self, number: int) -> File:
        if number not in self.files:
            self.files[number] = random_file(self.settings, number)
        return self.files[number]
