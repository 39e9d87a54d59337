"""Runs the commands of docs/recovery.md as they are written, on Debian hosts with the package and systemd. It needs root.

ops/lab/hosts 4 python3 -m cluster-tests.manual.recovery BINARY
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .guide import DEADLINE_S, ROOT, blocks, wait

LAB = Path(os.environ["LAB"])
GUIDE = blocks("recovery.md", "sh")
# The blocks that no procedure has run yet.
untried = {block for section in GUIDE.values() for block in section}


class Host:
    def __init__(self, number: int) -> None:
        self.name, self.address, self.rack = f"host{number}", f"10.77.0.{number}", f"row/rack{number}"
        self.id = ""
        subprocess.run(["scp", "-qF", LAB / "ssh", LAB / "smartswitch.deb", f"{self.name}:/tmp/"], check=True)
        self.run("dpkg --install /tmp/smartswitch.deb")

    def run(self, script: str) -> str:
        """Runs lines of shell as root, and fails at the first that fails."""
        reuse = ["-oControlMaster=auto", f"-oControlPath={LAB}/hosts/{self.name}.ssh", "-oControlPersist=10"]
        command = ["ssh", "-F", f"{LAB}/ssh", *reuse, self.name, f"set -e\n{script}"]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        if done.returncode:
            raise subprocess.SubprocessError(f"{self.name}:\n{script}\n{done.stdout}{done.stderr}")
        return done.stdout

    def follow(self, block: str, **placeholders: str) -> str:
        """Runs a block of the guide, with values for its words in capitals."""
        untried.discard(block)
        return self.run(re.sub(r"\b[A-Z_]+\b", lambda word: placeholders.get(word[0], word[0]), block))

    def wait_fault(self, text: str) -> None:
        script = f"if smartswitch status >/tmp/status; then exit 1; fi; cat /tmp/status; grep -q '{text}' /tmp/status"
        wait(f"{self.name} to report `{text}`", lambda: self.run(script))

    def crash(self) -> None:
        self.run("systemctl kill --signal KILL smartswitch; systemctl stop smartswitch")


def token_in(output: str) -> str:
    return str(re.findall(r"ssw\d\S+", output)[0])


def voters(hosts: list[Host]) -> list[Host]:
    members = json.loads(hosts[0].run("smartswitch directory status --json"))["shards"][0]["members"]
    ids = {member["node"] for member in members if member["role"] in ("leader", "voter")}
    return [host for host in hosts if host.id in ids]


def wait_whole(hosts: list[Host]) -> None:
    """Waits until each host lists exactly these nodes as healthy, three of them vote, and all read a new file of the first."""

    def is_whole() -> bool:
        views = [json.loads(host.run("smartswitch status --all --json")) for host in hosts]
        for host, view in zip(hosts, views, strict=True):
            host.id = view["node"]
        ids = {host.id for host in hosts}
        return all({node["id"] for node in view["nodes"]} == ids for view in views) and len(voters(hosts)) == 3

    wait("a healthy fleet with three voters", is_whole)
    name = os.urandom(8).hex()
    hosts[0].run(f"printf {name} >/srv/{name}")
    wait("a file of the first node", lambda: all(host.run(f"curl -fsS http://127.0.0.1:9340/srv/{name}") == name for host in hosts))


@contextmanager
def without_restart(host: Host) -> Iterator[None]:
    process = "systemctl show --property MainPID smartswitch"
    before = host.run(process)
    yield
    assert host.run(process) == before, f"the node of {host.name} has restarted"


def found_fleet(hosts: list[Host]) -> None:
    first = hosts[0]
    token = token_in(first.run(f"smartswitch init --rack {first.rack} --address {first.address} --capacity 1GiB"))
    first.run("""printf '[[origin]]\\nname = "srv"\\npath = "/srv"\\n' >>/etc/smartswitch/node.toml; systemctl restart smartswitch""")
    for host in hosts[1:]:
        host.run(f"smartswitch join {token} --rack {host.rack} --capacity 1GiB; systemctl restart smartswitch")


def return_old_voter(host: Host) -> None:
    host.run("systemctl start smartswitch")
    wait(f"{host.name} to set its replicas aside", lambda: host.run("smartswitch status | grep 'delete its replicas'"))


def lose_a_disk(hosts: list[Host]) -> None:
    create, join, remove = GUIDE["A node has lost its disk"]
    victim = voters(hosts)[-1]
    victim.crash()
    victim.run("rm -r /var/lib/smartswitch/*")
    victim.follow(join, TOKEN=token_in(hosts[0].follow(create)), RACK=victim.rack)
    hosts[0].follow(remove, OLD_ID=victim.id)


def lose_all_voters(hosts: list[Host]) -> None:
    back_up, restore = GUIDE["Restore a backup"]
    lost = voters(hosts)
    (survivor,) = set(hosts) - set(lost)
    survivor.follow(back_up, FILE="monday.backup")
    for host in lost:
        host.crash()
    survivor.wait_fault("the directory is gone")
    survivor.follow(restore, FILE="monday.backup")
    for host in lost:
        return_old_voter(host)


def lose_all_voters_without_backup(hosts: list[Host]) -> None:
    (found,) = GUIDE["There is no backup"]
    lost = voters(hosts)
    (survivor,) = set(hosts) - set(lost)
    for host in lost:
        host.crash()
    survivor.follow(found)
    wait("the empty directory", lambda: voters([survivor]))
    for host in lost:
        return_old_voter(host)


def lose_the_quorum(hosts: list[Host]) -> None:
    """One of the two lost voters returns, and the other is removed."""
    recover, remove = GUIDE["The quorum is lost, and a voter survives"]
    returning, survivor, gone = voters(hosts)
    (bystander,) = set(hosts) - {returning, survivor, gone}
    with without_restart(bystander):
        returning.crash()
        gone.crash()
        survivor.wait_fault("has no quorum")
        survivor.follow(recover)
        survivor.follow(remove, OLD_ID=gone.id)
        hosts.remove(gone)
        return_old_voter(returning)
        wait_whole(hosts)


def main(binary: str) -> None:
    subprocess.run(["env", "COMPRESSION=none", ROOT / "ops/package/build", binary, LAB / "smartswitch.deb"], check=True)
    hosts = [Host(number) for number in range(1, 5)]
    try:
        for step in (found_fleet, lose_a_disk, lose_all_voters, lose_all_voters_without_backup, lose_the_quorum):
            step(hosts)
            wait_whole(hosts)
            hosts[0].run("test -s /var/lib/smartswitch/pki/ca.key; smartswitch token create")
            print(f"ok {step.__name__}", flush=True)
    except Exception:
        for host in hosts:
            print(host.run("journalctl --unit smartswitch --lines 25; smartswitch directory status 2>&1 || true"))
        raise
    assert not untried, f"the guide has commands that this test does not run: {untried}"


if __name__ == "__main__":
    main(sys.argv[1])
