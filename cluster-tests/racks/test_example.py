"""Deploys `ops/ansible/switches.example`, uses it with stock clients, and changes it while they run.

ops/lab/hosts 4 /usr/bin/python3 -m cluster-tests.racks.test_example BINARY LAST_RELEASE
"""

import json
import re
import sys
from pathlib import Path

from ..rig.expectations import expect, wait
from . import inventory, memcached, network
from .hadoop import LOG_BYTES, Hadoop
from .inventory import play
from .machines import SCRATCH, on, processes, run
from .stream import Stream

SWITCHES = ("tor1", "tor2", "tor3")
NEW_RACK = '    tor4: {ansible_host: 10.77.0.4, smartswitch_id: "4", smartswitch_rack: row1/rack4, rack_network: 10.0.4}\n'
# Maximum share of the log's size that headers, RPCs, the directory and the other clients add to a link during a job.
OVERHEAD = 0.15


def job_moves(hadoop: Hadoop, rack: int, *, into_rack: int, from_hdfs: int) -> None:
    """Runs the job, and checks how many copies of the log have crossed the rack's uplink and the link of HDFS."""
    uplink_before = network.bytes_to(f"rack{rack}")
    hdfs_before = network.bytes_from("hadoop")
    hadoop.run_job(rack)
    uplink = network.bytes_to(f"rack{rack}") - uplink_before
    hdfs = network.bytes_from("hadoop") - hdfs_before
    print(f"job in rack {rack}: {uplink / 2**20:.2f} MiB into the rack, {hdfs / 2**20:.2f} MiB from HDFS", flush=True)
    expect(0 <= uplink / LOG_BYTES - into_rack < OVERHEAD, f"{into_rack} copies should have entered the rack")
    expect(0 <= hdfs / LOG_BYTES - from_hdfs < OVERHEAD, f"HDFS should have sent {from_hdfs} copies")


def a_dry_run_shows_the_new_configurations() -> None:
    output = play("--check", "--diff")
    for rack in 1, 2, 3:
        expect(f'+listen = "10.0.{rack}.254:6364"' in output, output)
    on("tor1", "test ! -e /etc/smartswitch")
    expect(not (inventory.FOLDER / "pki").exists(), "the dry run has made a CA")


def the_commands_show_the_nearest_copy() -> None:
    def holders() -> list[str]:
        return re.findall(r"on disk +(tor\d) .*: 100 %, in 4 of 4 blocks", on("tor3", "smartswitch where hdfs:///logs"))

    wait("`where` to name both racks", lambda: holders() == ["tor1", "tor2"], timeout_s=60, interval_s=1)
    saved = re.findall(r"saved +(\S+) MiB", on("tor2", "smartswitch hdfs status"))
    spared = on("tor1", "smartswitch status --all --find tor2").split()[-2]
    # The two commands round to different digits.
    expect(saved and abs(float(saved[0]) - float(spared)) < 0.06, f"rack 2 has saved {saved} MiB, and spared {spared}")
    hits = fleet()["traffic"]["memcached"]["hits"]
    expect(hits > 0, "no node has answered the hot key")


def fleet() -> dict:
    return json.loads(on("tor1", "smartswitch status --all --json"))


def all_nodes_run(binary: Path) -> None:
    version = run(binary, "--version").split()[1]
    for switch in *SWITCHES, "tor4":
        running = json.loads(on(switch, "curl -fsS http://127.0.0.1:9311/api/status"))["node"]["version"]
        expect(running == version, f"{switch} runs {running} in place of {version}")


def changes_restart_no_switch(hadoop: Hadoop, stream: Stream) -> None:
    before = processes(*SWITCHES)
    with stream.filtered_by("error"):
        with open(inventory.FOLDER / "hosts.yml", "a") as hosts:
            hosts.write(NEW_RACK)
        play()
    with stream.filtered_by("error", "fatal"):
        inventory.edit("group_vars/smartswitch.yml", "contains: error", "contains: fatal")
        play("-e", "smartswitch_restart=false")
    with stream.filtered_by("fatal"):
        job_moves(hadoop, 4, into_rack=1, from_hdfs=0)
    expect(processes(*SWITCHES) == before, "a switch has restarted")


def an_upgrade_keeps_the_cache(hadoop: Hadoop, release: Path, binary: Path) -> None:
    """Rolls the fleet back to the last release, lets that fill the cache of rack 3, and upgrades."""
    package = SCRATCH / "release.deb"
    inventory.pack(release, package)
    play("-e", f"smartswitch_package={package}")
    all_nodes_run(release)
    hadoop.run_job(3)
    play()
    all_nodes_run(binary)
    job_moves(hadoop, 3, into_rack=0, from_hdfs=0)


def a_rack_is_removed() -> None:
    before = processes(*SWITCHES)
    run("ansible", "tor4", "-i", inventory.FOLDER, "--become", "-a", "smartswitch leave")
    inventory.edit("hosts.yml", NEW_RACK, "")
    play()
    expect(tuple(node["name"] for node in fleet()["nodes"]) == SWITCHES, "the fleet still lists the rack")
    expect(processes(*SWITCHES) == before, "a switch has restarted")


def main() -> None:
    binary, release = map(Path, sys.argv[1:])
    network.build(racks=4)
    memcached.start_servers()
    hadoop = Hadoop()
    inventory.copy_example(binary)
    a_dry_run_shows_the_new_configurations()
    play("--diff")

    stream = Stream()
    counter = memcached.Counter()
    with counter.running():
        with stream.filtered_by("error"):
            job_moves(hadoop, 1, into_rack=1, from_hdfs=1)
            job_moves(hadoop, 1, into_rack=0, from_hdfs=0)
            job_moves(hadoop, 2, into_rack=1, from_hdfs=0)
        the_commands_show_the_nearest_copy()
        changes_restart_no_switch(hadoop, stream)
        counter.check()
        an_upgrade_keeps_the_cache(hadoop, release, binary)
        counter.check(after_restarts=True)
        with stream.filtered_by("fatal"):
            a_rack_is_removed()
        counter.check()


if __name__ == "__main__":
    main()
