"""The private bucket `lake` in MinIO, behind an nginx that logs each request."""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .. import nginx
from ..sandbox import CACHE, Sandbox, Shell

HOST = "s3.example.com"
REGION = "us-east-1"
# The programs that write and read the data sets.
PROGRAMS = Path(__file__).resolve().parents[2] / "clients/buckets"
MINIO = CACHE / "buckets/conda-forge/bin"
# The address of MinIO itself. Requests to it are not logged.
MINIO_ADDRESS = "127.0.0.1:9100"
# The folder of all data sets in the bucket.
DATABASE = "sets/shop"
# The objects that each user may read and write. Both may list the whole bucket.
USER_OBJECTS = {"alice": "lake/*", "bob": f"lake/{DATABASE}/bob/*"}
# The number of commits in a new Iceberg or Delta table.
COMMITS = 24


@dataclass(frozen=True)
class Credentials:
    key_id: str
    secret: str
    session_token: str | None = None

    def environment(self) -> dict[str, str]:
        variables = {"AWS_ACCESS_KEY_ID": self.key_id, "AWS_SECRET_ACCESS_KEY": self.secret}
        if self.session_token:
            variables["AWS_SESSION_TOKEN"] = self.session_token
        return variables


@dataclass(frozen=True)
class Request:
    """A line of the store's log."""

    method: str
    target: str
    range: str
    status: int
    body_bytes: int
    # The serial number of the request's connection.
    connection: int


class Client(Shell):
    """A shell that has the readers and writers in Python, and a user's credentials."""

    def __init__(self, sandbox: Sandbox, credentials: Credentials, endpoint: str = f"http://{HOST}") -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.environment |= credentials.environment()
        self.environment |= {
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_REGION": REGION,
            "AWS_DEFAULT_REGION": REGION,
            "AWS_ENDPOINT_URL": endpoint,
            # A retry would hide a failure.
            "AWS_MAX_ATTEMPTS": "1",
            "JOB_CATALOG": str(sandbox.folder / "catalog.db"),
            "PYTHONDONTWRITEBYTECODE": "1",
            # `web` comes first, because boto3 needs an older dateutil than the one in `buckets`.
            "PYTHONPATH": ":".join(str(CACHE / name / "python") for name in ["web", "analytics", "buckets"]),
        }

    def read_data_set(self, reader: str, data_set: str) -> tuple[float, int]:
        """Runs a job of read.py, and returns its seconds and its result."""
        seconds, result = self.run(f"python3 '{PROGRAMS}/read.py' {reader} {data_set}").splitlines()[-1].split()
        return float(seconds), int(result)

    def write_data_sets(self, seed: int, commits: int, prefix: str = "") -> dict[str, int]:
        """Runs write.py with `prefix` before its command, and returns its results."""
        return json.loads(self.run(f"{prefix} python3 '{PROGRAMS}/write.py' {seed} {commits}").splitlines()[-1])

    def statuses(self, *keys: str) -> list[int]:
        """Gets the objects with boto3 over one connection."""
        return [int(status) for status in self.run(f"python3 '{PROGRAMS}/statuses.py' {' '.join(keys)}").split()]


def lasting_credentials(user: str) -> Credentials:
    return Credentials(user, f"secret-of-{user}")


class Store(Shell):
    """`prefix` is put before each command that must run in the store's network namespace."""

    def __init__(self, sandbox: Sandbox, prefix: str = "") -> None:
        super().__init__(sandbox.new_home(), sandbox.ca)
        self.sandbox = sandbox
        self.prefix = prefix
        self.gateway = Shell(sandbox.new_home(), sandbox.ca)
        self.returned_requests = 0
        self.environment |= {
            "PATH": f"{MINIO}:{self.environment['PATH']}",
            "MINIO_ROOT_USER": "admin",
            "MINIO_ROOT_PASSWORD": "secret-of-admin",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            # Virtual-hosted requests name their bucket in front of this domain.
            "MINIO_DOMAIN": HOST,
            "MC_HOST_store": f"http://admin:secret-of-admin@{MINIO_ADDRESS}",
        }
        generator = Client(sandbox, lasting_credentials("alice"))
        # The right result of a job, by the name of its data set.
        self.results: dict[str, int] = json.loads(generator.run(f"python3 '{PROGRAMS}/generate.py' '{self.home}/{DATABASE}'"))

    @contextlib.contextmanager
    def running(self, address: str) -> Iterator[None]:
        """Serves the filled bucket at an IP address, with and without TLS."""
        directives = f"""
            log_format short '$request_method $request_uri $http_range $status $body_bytes_sent $connection';
            access_log requests short;
            upstream minio {{ server {MINIO_ADDRESS}; keepalive 128; }}
            server {{
                listen {address}:80; listen {address}:443 ssl;
                client_max_body_size 0; proxy_request_buffering off; proxy_buffering off; proxy_buffer_size 256k; proxy_buffers 4 256k;
                proxy_http_version 1.1; proxy_set_header Connection ''; proxy_set_header Host $http_host;
                location / {{ proxy_pass http://minio; }}
            }}
        """
        self.run(f"{self.prefix} ip link set lo up")
        with self.serve(["sh", "-c", f"exec {self.prefix} minio server --address {MINIO_ADDRESS} data"], ready="API:"):
            self._fill()
            with nginx.running(self.sandbox, self.gateway, directives, self.prefix):
                yield

    def add_tables(self) -> None:
        """Adds the data sets of write.py to the bucket, and to `results`."""
        writer = Client(self.sandbox, lasting_credentials("alice"), f"http://{MINIO_ADDRESS}")
        self.results |= writer.write_data_sets(seed=0, commits=COMMITS, prefix=self.prefix)

    def mc(self, arguments: str) -> str:
        """Runs MinIO's client as the administrator. It knows this store as `store`."""
        return self.run(f"{self.prefix} mc --quiet {arguments}")

    def temporary_credentials(self, user: str) -> Credentials:
        """Returns new credentials with a session token, as a job gets them from its role."""
        role = "--role-arn arn:minio:iam:::role/job --role-session-name job --duration-seconds 43200"
        command = f"{self.prefix} python3 -m awscli sts assume-role --endpoint-url http://{MINIO_ADDRESS} {role}"
        issued = json.loads(Client(self.sandbox, lasting_credentials(user)).run(command))["Credentials"]
        return Credentials(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])

    def new_requests(self) -> list[Request]:
        """Returns the requests that have ended since the last call."""
        # The last piece is empty, or a line that nginx is still writing.
        lines = self.gateway.read("requests").split("\n")[self.returned_requests : -1]
        self.returned_requests += len(lines)
        requests = []
        for line in lines:
            method, target, byte_range, status, body_bytes, connection = line.split()
            requests.append(Request(method, target, byte_range, int(status), int(body_bytes), int(connection)))
        return requests

    def _fill(self) -> None:
        self.mc("ready store")
        self.mc("mb store/lake")
        self.mc("cp --recursive --disable-multipart sets store/lake/")
        self.mc(f"cp {DATABASE}/images/1.jpg store/lake/{DATABASE}/bob/own")
        for user, objects in USER_OBJECTS.items():
            statements = [
                {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::lake"]},
                {"Effect": "Allow", "Action": ["s3:*"], "Resource": [f"arn:aws:s3:::{objects}"]},
            ]
            self.write("policy.json", json.dumps({"Version": "2012-10-17", "Statement": statements}))
            self.mc(f"admin user add store {user} {lasting_credentials(user).secret}")
            self.mc(f"admin policy create store {user} policy.json")
            self.mc(f"admin policy attach store {user} --user {user}")


def is_installed() -> bool:
    return (MINIO / "minio").exists()
