"""The racks. Each is a network namespace with a limited uplink, a node, an nginx, and clients."""

import contextlib
import json
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from ..rig import nginx
from ..rig.expectations import expect
from ..rig.machines import Machine, run
from ..rig.nodes import FILES_PORT, BaseNode
from ..rig.sandbox import CACHE, CURL, TIMEOUT_S, Sandbox, Shell

RACKS = 4
ORIGIN_NUMBER = 99
FILES_ORIGIN = f"10.0.0.{ORIGIN_NUMBER}:80"
S3_ORIGIN = f"10.0.0.{ORIGIN_NUMBER}:9000"
NGINX_PORT = 8080
MEMORY_MIB = 512
# The ranges of a split download may take a tenth of the disk.
CAPACITY_MIB = 4096
# The packages of requirements.txt.
PYTHON_PACKAGES = CACHE / "crowds/python"


def limit_uplink(machine: Machine, mbit_s: int) -> None:
    """Limits what the machine sends. The burst passes a whole segment of 64 KiB, because splitting it would cost CPU time."""
    run(*machine.inside, *f"tc qdisc add dev eth0 root tbf rate {mbit_s}mbit burst 128k latency 20ms".split())
    run(*machine.inside, "ip", "route", "replace", "10.0.0.0/24", "dev", "eth0", "congctl", "cubic")


class Rack(BaseNode):
    def __init__(self, number: int, binary: Path, sandbox: Sandbox) -> None:
        super().__init__(number, binary, sandbox.folder)
        self.sandbox = sandbox
        self.cache_urls = {"node": f"http://{self.address}:{FILES_PORT}", "nginx": f"http://{self.address}:{NGINX_PORT}"}
        self.disk = sandbox.new_home()
        sections = [
            *self.fabric_sections(f"site/row/rack{number}"),
            f'memory = "{MEMORY_MIB}MiB"\ndisk = "{self.disk}/node"\ncapacity = "{CAPACITY_MIB}MiB"',
            f'[[origin]]\nname = "files"\nurl = "http://{FILES_ORIGIN}/"\nhonor_max_age = true',
            f'[[origin]]\nname = "s3"\nurl = "http://{S3_ORIGIN}/"\nkind = "s3"\n',
        ]
        self.file.write_text("\n".join(sections))

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the node and nginx, and deletes their caches afterwards."""
        directives = f"""
            access_log off;
            proxy_cache_path {self.disk}/nginx keys_zone=cache:1m use_temp_path=off;
            proxy_cache cache; proxy_cache_lock on; proxy_http_version 1.1; proxy_buffer_size 64k; proxy_buffers 16 256k;
            server {{ listen {NGINX_PORT}; location /files/ {{ proxy_pass http://{FILES_ORIGIN}/; }} }}
        """
        with nginx.running(self.sandbox, Shell(self.sandbox.new_home(), self.sandbox.ca), directives, shlex.join(self.inside)):
            self.start()
            try:
                yield
            finally:
                self.stop(signal.SIGKILL)
                shutil.rmtree(self.disk)

    def knows_all_nodes(self) -> bool:
        expect(self.process and self.process.poll() is None, f"{self} has ended: {self.log.read_text()[-1000:]}")
        try:
            return len(json.loads(self.ask("/api/directory", TIMEOUT_S))["nodes"]) == RACKS
        except ConnectionError:
            return False


class Clients(Shell):
    """A process of download.py that reads through one cache of a rack. Its downloads are on a tmpfs."""

    def __init__(self, rack: Rack, cache: str) -> None:
        super().__init__(rack.home / f"clients-of-{cache}", rack.sandbox.ca)
        self.home.mkdir()
        self.environment |= {
            "PATH": f"{CURL.parent}:{self.environment['PATH']}",
            "PYTHONPATH": f"{PYTHON_PACKAGES}:{CACHE}/web/python",
            "AWS_ACCESS_KEY_ID": "made-up",
            "AWS_SECRET_ACCESS_KEY": "made-up",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        command = [*rack.inside, "python3", "-B", Path(__file__).with_name("download.py"), rack.cache_urls[cache], f"http://{S3_ORIGIN}"]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, cwd=self.home, env=self.environment, stdin=pipe, stdout=pipe, text=True)
        self._reply()

    def begin(self, client: str, length: int, name: str) -> None:
        print(client, length, name, file=self.process.stdin, flush=True)

    def wait(self) -> float:
        """Returns the seconds of the download."""
        return float(self._reply())

    def check(self, original: Path) -> None:
        self.run(f"cmp download '{original}'", "rm download")

    def _reply(self) -> str:
        line = self.process.stdout.readline()
        expect(line, "a client has failed")
        return line
