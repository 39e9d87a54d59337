"""The clients of the private stores. Each job has its own users and folders, and takes one step at a time.

So the oracle knows exactly what the store would answer to each request. Several jobs run at once.
"""

import asyncio
import itertools
import random
from dataclasses import replace

from ..rig.origins import MIB
from .clock import Period
from .files import File, Version
from .fleet import CLIENT_ADDRESSES, CacheNode
from .history import REQUEST_ID
from .results import Results
from .settings import MUTABLE_NAME, REMEMBER_S, SETS, STORES, Settings
from .store import ACTIONS, Blob, Login, Store
from .store_client import StoreClient
from .store_oracle import PROXY_HEADERS, Call

CONCURRENT_JOBS = 6
# A run has one job for this many requests of the other clients, and at least MIN_JOBS.
REQUESTS_PER_JOB = 100
MIN_JOBS = 18
STEPS_PER_JOB = 250
# The names in each folder, with their KMS keys.
NAMES = {"0.bin": None, "part/1.bin": None, "2.bin": "key-a", "3.bin": "key-a", "4.bin": "key-b", MUTABLE_NAME: None}
LENGTHS = (700, 700, 5000, 5000, 70_000, 300_000, MIB + 1)
# Each of these leads from a folder to its parent, once the store has resolved it.
DETOURS = ("../", "%2e%2e/", ".%2E/", "..%2F", "./../", "/../")
FILE_NUMBERS = itertools.count()


async def run_jobs(settings: Settings, nodes: list[CacheNode], store: Store, results: Results) -> None:
    numbers = iter(range(max(MIN_JOBS, settings.requests // REQUESTS_PER_JOB)))

    async def run_some() -> None:
        for number in numbers:
            await Job(number, settings.choices(f"job {number}"), nodes, store, results).run()

    await asyncio.gather(*(run_some() for _ in range(CONCURRENT_JOBS)))


class Job:
    def __init__(self, number: int, choices: random.Random, nodes: list[CacheNode], store: Store, results: Results) -> None:
        self.number = number
        self.choices = choices
        self.store = store
        self.results = results
        self.calls: list[Call] = []
        self.origin = STORES[number % len(STORES)]
        # The name of the first folder is a prefix of the second one's. `permission_folders` does not match the third.
        self.folders = [f"{SETS}{number}/", f"{SETS}{number}-b/", f"/lake/other/{number}/"]
        for folder, (name, kms_key) in itertools.product(self.folders, NAMES.items()):
            file = File(self.origin, next(FILE_NUMBERS), [Version(0, choices.choice(LENGTHS), Period(0))])
            store.blobs[folder + name] = Blob(folder, name, file, kms_key)
        self.logins = self.create_logins()
        own, peer = choices.sample(nodes, 2)
        first, second = CLIENT_ADDRESSES
        ends = [(own, first), (own, first), (own, second), (peer, first)]
        self.clients = [StoreClient(node, self.origin.port, address) for node, address in ends]
        # A step changes at most one of these three. So most requests differ from an allowed one in a single respect.
        self.client = self.clients[0]
        self.login = self.logins[0]
        self.folder = self.folders[0]

    def create_logins(self) -> list[Login]:
        alice = Login(f"ALICE{self.number}", "secret-a", "session-a")
        bob = Login(f"BOB{self.number}", "secret-b")
        users = [alice, replace(alice, token="session-b"), bob, Login(token=f"carol{self.number}"), Login(token=f"dave{self.number}")]
        rights = [f"{action} {folder}" for action in ("read", "write", *ACTIONS) for folder in self.folders] + ["key-a", "key-b"]
        for user in users:
            self.store.rights[user] = {right for right in rights if self.choices.random() < 0.85}
        # These two know a key id and its session token, as from a presigned URL, but not the secret. Each is half as likely as a user.
        return [*users, *users, replace(alice, secret="guess"), replace(bob, secret="guess")]

    async def run(self) -> None:
        weights = {self.read: 75, self.switch: 12, self.write: 4, self.reconnect: 3, self.revoke: 3, self.pause: 1}
        for step in self.choices.choices(list(weights), weights=list(weights.values()), k=STEPS_PER_JOB):
            await step()
            # A write that was cut may still reach the store, at an unknown time.
            if self.calls and self.calls[-1].method == "PUT" and self.calls[-1].error:
                break
        for client in self.clients:
            client.close()

    async def switch(self) -> None:
        match self.choices.randrange(3):
            case 0:
                self.client = self.choices.choice(self.clients)
            case 1:
                self.login = self.choices.choice(self.logins)
            case 2:
                self.folder = self.choices.choice([*self.folders[:2], *self.folders])

    async def reconnect(self) -> None:
        """Sometimes the next user of the port knows all of the former one's credentials but the secret."""
        self.client.reconnect()
        if self.login.key_id and self.choices.random() < 0.3:
            await self.send("GET", self.folder + self.choices.choice(list(NAMES)), {}, replace(self.login, secret="guess"))

    async def revoke(self) -> None:
        """The user loses a right, and goes on reading. Mostly the right returns afterwards."""
        rights = self.store.rights.get(self.login, set())
        revoked = rights & {self.choices.choice([f"read {self.folder}", f"read {self.folder}", "key-a"])}
        rights -= revoked
        for _ in range(3):
            await self.read()
        if self.choices.random() < 0.9:
            rights |= revoked

    async def pause(self) -> None:
        """Two pauses outlast a permit, also if hits lie between them."""
        for _ in range(2):
            await asyncio.sleep(0.55 * REMEMBER_S)
            await self.read()

    async def write(self) -> None:
        await self.send("PUT", self.folder + self.choices.choice(list(NAMES)), {"content-length": "10"}, self.login)

    async def read(self) -> None:
        choices = self.choices
        name = choices.choice(list(NAMES))
        target = self.folder + name
        if choices.random() < 0.08:
            destination = choices.choice(self.folders[:2]).removeprefix(SETS)
            target = f"{choices.choice(self.folders[:2])}{choices.choice(DETOURS)}{destination}{name}"
        headers = {}
        if choices.random() < 0.3:
            headers["range"] = choices.choice(["bytes=0-99", "bytes=50-", "bytes=-100"])
        if choices.random() < 0.1:
            blob = self.store.lookup(target)
            headers[choices.choice(["if-match", "if-none-match"])] = blob.etag(choices.choice(blob.file.versions))
        (query,) = choices.choices(["", "?x-id=GetObject", "?versionId=0", "?tagging"], weights=[85, 5, 7, 3])
        await self.send("HEAD" if choices.random() < 0.12 else "GET", target + query, headers, self.login)

    async def send(self, method: str, target: str, headers: dict[str, str], login: Login) -> None:
        request_id = f"job{self.number}-{len(self.calls)}"
        headers = {**headers, "host": f"{self.client.node.address}:{self.origin.port}", REQUEST_ID: request_id}
        is_presigned = self.choices.random() < 0.08
        if login.key_id and is_presigned and method == "GET":
            target = login.presign(method, target, headers)
        else:
            headers = login.authorize(method, target, headers)
        if self.choices.random() < 0.08:
            values = ("1.1 proxy", "for=10.0.0.99", "10.0.0.99")
            headers.update([self.choices.choice(list(zip(PROXY_HEADERS, values, strict=True)))])
        direct = self.store.answer(method, target, headers)
        call = Call(self.client.connection, login, method, target, headers, self.store.lookup(target), direct)
        self.store.exchanges[request_id] = call.exchanges
        await self.client.send(call)
        del self.store.exchanges[request_id]
        self.results.record_call(call, self.calls)
        self.calls.append(call)
        # A dead node refuses at once, and the job would use up its steps.
        while call.error and self.results.history.is_down(call.connection.node):
            await asyncio.sleep(0.1)
