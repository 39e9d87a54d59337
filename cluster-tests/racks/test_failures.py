"""Runs `site.yml` with dead hosts, a taken port, missing keys, and changes that need a restart.

ops/lab/hosts 3 /usr/bin/python3 -m cluster-tests.racks.test_failures BINARY
"""

import json
import sys
from pathlib import Path

from ..rig.expectations import expect, wait
from . import inventory
from .inventory import play
from .machines import SCRATCH, on, processes, run

# These runs wait for something that does not happen.
SHORT_WAITS = ("-e", "smartswitch_timeout_s=20")
DRIVES = ["/mnt/nvme0/cache", "/mnt/nvme 1/100%"]


def configure(sections: dict) -> None:
    inventory.write("group_vars/smartswitch.json", {"smartswitch_config": {"node": {"data": "/srv/node"}, **sections}})


def list_hosts(*numbers: int) -> None:
    hosts = {f"tor{n}": {"ansible_host": f"10.77.0.{n}", "smartswitch_id": str(n), "smartswitch_rack": f"rack{n}"} for n in numbers}
    inventory.write("hosts.json", {"smartswitch": {"hosts": hosts}})


def voters() -> int:
    members = json.loads(on("tor1", "curl -fsS http://127.0.0.1:9311/api/directory"))["shards"][0]["members"]
    return sum(member["role"] in ("leader", "voter") for member in members)


def an_unreachable_host_fails_alone() -> None:
    list_hosts(9, 1)
    expect("the fleet's first host, tor9, does not answer" in play(failing=("tor1", "tor9")), "a CA was made")
    list_hosts(1, 9, 2)
    play(failing=("tor9",))
    on("tor2", "smartswitch status")


def a_checkout_without_the_keys_is_refused(binary: Path) -> None:
    keys = inventory.FOLDER / "pki"
    saved = keys.rename(SCRATCH / "saved")
    output = play("--limit", "tor3", failing=("tor3",))
    expect("These hosts trust a CA" in output and not keys.exists(), output)
    run(binary, "pki", "init", SCRATCH / "other")
    output = play("--limit", "tor1", "-e", f"smartswitch_pki={SCRATCH}/other", failing=("tor1",))
    expect("These hosts trust a CA" in output, output)
    saved.rename(keys)


def a_part_that_does_not_start_fails_its_host() -> None:
    on("tor3", "systemd-run --unit=squatter nc -dlk 127.0.0.1 9340")
    output = play(*SHORT_WAITS, failing=("tor3",))
    expect("content: it does not run" in output, output)
    on("tor3", "systemctl stop squatter")


def new_drives_wait_for_a_safe_restart() -> None:
    wait("three voters", lambda: voters() == 3, timeout_s=120, interval_s=1)
    before = processes("tor1", "tor2")
    configure({"content": {"disk": DRIVES, "capacity": "1GiB"}, "embedded": {"disk": "/mnt/items", "capacity": "256MiB"}})
    output = play("--limit", "tor1", "--check", "--diff")
    expect('+ReadWritePaths="-/mnt/items"' in output, output)
    output = play("--limit", "tor1", "-e", "smartswitch_restart=false", failing=("tor1",))
    expect("tor1 needs a restart for: service" in output, output)

    on("tor3", "systemctl mask --now smartswitch")
    output = play(*SHORT_WAITS, failing=("tor1", "tor2", "tor3"))
    for host in "tor1", "tor2":
        expect(f"{host} needs a restart for: service. directory: the quorum" in output, output)
    expect(processes("tor1", "tor2") == before, "a node has restarted")

    # The third voter returns. It has no drives, so that the test needs less space.
    on("tor3", "systemctl unmask smartswitch")
    inventory.write("host_vars/tor3.json", {"smartswitch_config": {"node": {"data": "/srv/node"}}})
    play("--limit", "tor1,tor3")
    for folder in *DRIVES, "/mnt/items", "/srv/node":
        expect(on("tor1", f"ls '{folder}'"), f"the node does not use {folder}")


def main() -> None:
    binary = Path(sys.argv[1])
    inventory.prepare(binary)
    configure({"content": {"listen": "127.0.0.1:9340"}})
    an_unreachable_host_fails_alone()
    list_hosts(1, 2, 3)
    a_checkout_without_the_keys_is_refused(binary)
    a_part_that_does_not_start_fails_its_host()
    new_drives_wait_for_a_safe_restart()


if __name__ == "__main__":
    main()
