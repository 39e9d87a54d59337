"""Deploys `ops/ansible/switches.example`, uses it with stock clients, and changes it while they run.

Rack 1 has a Linux bridge, as the example says. The nodes of racks 2 and 3 are their switches. Rack 4 has a switch of its own, and its node
has `interface`.

ops/lab/hosts 4 /usr/bin/python3 -m cluster-tests.racks.test_example BINARY LAST_RELEASE
"""

import json
import re
import sys
from pathlib import Path

from ..rig.expectations import expect, wait
from . import datagrams, inventory, memcached, network, outages, upgrades
from .hadoop import LOG_BYTES, Hadoop
from .inventory import play
from .machines import SCRATCH, on, processes, run
from .stream import Stream

NODES = ("tor1", "tor2", "tor3")
NEW_RACK = '    tor4: {ansible_host: 10.77.0.4, smartswitch_id: "4", smartswitch_rack: row1/rack4, rack_network: 10.0.4}\n'
# The pool `web` has the usual port at all addresses.
PLAIN_RACK_POOL = (network.PLAIN_RACK_VIP, 11212)
# The variables of tor4. keepalived owns its VIP.
PLAIN_RACK = {
    "rack_form": "interface",
    "rack_dataplanes": {"interface": {"cores": [1], "interface": "eth1", "manage_vips": False}},
    "smartswitch_virtual_address": f"{network.PLAIN_RACK_VIP}/24",
    "smartswitch_config_rack": {
        "hdfs": {"intercept": False, "listen": "10.0.4.254:8020"},
        "pool": [
            {
                "name": "local",
                "coherence": "fabric",
                "vip": network.PLAIN_RACK_VIP,
                "port": PLAIN_RACK_POOL[1],
                "listen": f"{network.PLAIN_RACK_VIP}:{PLAIN_RACK_POOL[1]}",
                "clients": ["10.0.4.0/24"],
                "server": [{"name": f"{network.PLAIN_RACK_CACHE}:{PLAIN_RACK_POOL[1]}"}],
            }
        ],
    },
}
# Maximum bytes that headers, retransmissions, RPCs, the directory and the other clients add to a link during a job.
OVERHEAD_BYTES = LOG_BYTES // 10
# Three of the four map tasks also open the next block, and disconnect after one line. Each can cancel a chunk of 1 MiB that is under way.
CANCELLED_BYTES = 3 << 20


def is_size_of_copies(size: int, copies: int) -> bool:
    return copies * LOG_BYTES <= size < copies * (LOG_BYTES + CANCELLED_BYTES) + OVERHEAD_BYTES


def job_moves(hadoop: Hadoop, rack: int, *, into_rack: int, from_hdfs: int) -> None:
    """Runs the job, and checks how many copies of the log have crossed the rack's uplink and the link of HDFS."""
    uplink_before = network.bytes_to(f"rack{rack}")
    hdfs_before = network.bytes_from("hadoop")
    hadoop.run_job(rack)
    uplink = network.bytes_to(f"rack{rack}") - uplink_before
    hdfs = network.bytes_from("hadoop") - hdfs_before
    print(f"job in rack {rack}: {uplink / 2**20:.2f} MiB into the rack, {hdfs / 2**20:.2f} MiB from HDFS", flush=True)
    expect(is_size_of_copies(uplink, into_rack), f"{into_rack} copies should have entered the rack")
    expect(is_size_of_copies(hdfs, from_hdfs), f"HDFS should have sent {from_hdfs} copies")


def a_dry_run_shows_the_new_configurations() -> None:
    output = play("--check", "--diff")
    for rack in 1, 2, 3:
        expect(f'+listen = "10.0.{rack}.254:6364"' in output, output)
    expect("+ports='eth1 eth2 eth3 eth4'" in output, output)
    expect(output.count('+gateway = "') == 2, f"{output}\nonly the two switches should have a gateway in node.toml")
    expect_unchanged("tor1")
    expect(not (inventory.FOLDER / "pki").exists(), "the dry run has made a CA")


def the_port_of_ssh_is_refused() -> None:
    output = play("--limit", "tor1", "-e", json.dumps({"smartswitch_bridge_ports": ["eth1", "host0"]}), failing=("tor1",))
    expect("host0 carries the SSH connection" in output, output)
    expect_unchanged("tor1")


def expect_unchanged(host: str) -> None:
    on(host, "for path in /etc/smartswitch /etc/default/smartswitch-bridge /sys/class/net/br0; do test ! -e $path; done")


def the_commands_show_the_nearest_copy() -> None:
    def holders() -> list[str]:
        return re.findall(r"on disk +(tor\d) .*: 100 %, in 4 of 4 blocks", on("tor3", "smartswitch where hdfs:///logs"))

    wait("`where` to name both racks", lambda: holders() == ["tor1", "tor2"], timeout_s=60, interval_s=1)
    saved = re.findall(r"saved +(\S+) MiB", on("tor2", "smartswitch hdfs status"))
    spared = re.findall(r"(\S+) MiB", on("tor1", "smartswitch status --all --find tor2"))[-1]
    # The two commands round to different digits.
    expect(saved and abs(float(saved[0]) - float(spared)) < 0.06, f"rack 2 has saved {saved} MiB, and spared {spared}")
    hits = fleet()["traffic"]["memcached"]["hits"]
    expect(hits > 0, "no node has answered the hot key")


def fleet() -> dict:
    return json.loads(on("tor1", "smartswitch status --all --json"))


def expect_version(host: str, binary: Path) -> None:
    version = run(binary, "--version").split()[1]
    running = json.loads(on(host, "curl -fsS http://127.0.0.1:9311/api/status"))["node"]["version"]
    expect(running == version, f"{host} runs {running} in place of {version}")


def a_rack_with_an_interface_is_added(hadoop: Hadoop) -> None:
    read_network = "ip rule; ip -4 route; ip -oneline link show eth1; ethtool --show-offload eth1"
    before = on("tor4", read_network)
    inventory.append("hosts.yml", NEW_RACK)
    inventory.write("host_vars/tor4.json", PLAIN_RACK)
    hadoop.proxies[4] = PLAIN_RACK["smartswitch_config_rack"]["hdfs"]["listen"]
    play()
    expect(on("tor4", read_network) == before, "the playbook has changed the host's network")
    on("tor4", "test ! -e /sys/class/net/br0; test ! -e /etc/systemd/system/smartswitch.service.d/huge-pages.conf")
    network.wait_for_reply("client4", network.PLAIN_RACK_VIP)


def changes_restart_no_node(hadoop: Hadoop, stream: Stream) -> None:
    before = processes(*NODES)
    with stream.filtered_by("error"):
        a_rack_with_an_interface_is_added(hadoop)
    with stream.filtered_by("error", "fatal"):
        inventory.edit("group_vars/smartswitch.yml", 'hasText("error")', 'hasText("fatal")')
        play("-e", "smartswitch_restart=false")
    with stream.filtered_by("fatal"):
        job_moves(hadoop, 4, into_rack=1, from_hdfs=0)
    expect(processes(*NODES) == before, "a node has restarted")


def a_bridge_and_a_switch_are_rolled_back(hadoop: Hadoop, release: Path) -> None:
    """Rolls tor1 and tor3 back to the last release, and lets tor3 fill its cache. The next run of the playbook upgrades them."""
    package = SCRATCH / "release.deb"
    inventory.pack(release, package)
    # Release 0.8.0 needs each server's `mac` beside a bridge too.
    servers = "[{name: cache1, mac: '02:00:00:00:01:0b'}, {name: cache2, mac: '02:00:00:00:01:0c'}]"
    inventory.edit("host_vars/tor1.yml", f"vip: {network.VIP}\n", f"vip: {network.VIP}\n        server: {servers}\n", count=1)
    play("--limit", "tor1,tor3", "-e", f"smartswitch_package={package}")
    for host in "tor1", "tor3":
        expect_version(host, release)
    hadoop.run_job(3)


def both_are_upgraded_from_the_last_release(hadoop: Hadoop, binary: Path) -> None:
    """tor1 has a bridge, so it hands over. The playbook restarts the switch tor3."""
    invocation = upgrades.service_property("tor1", "InvocationID")
    with outages.during_job(hadoop):
        play("--limit", "tor1,tor3")
    expect(upgrades.service_property("tor1", "InvocationID") == invocation, "tor1 was restarted")
    for host in "tor1", "tor3":
        expect_version(host, binary)
    job_moves(hadoop, 3, into_rack=0, from_hdfs=0)


def nodes_beside_the_kernel_hand_over(binary: Path) -> None:
    """Gives tor1 and tor4 another build of their version, first with the playbook, and then once more with the package alone."""
    build = SCRATCH / "next"
    package = SCRATCH / "next.deb"
    run("objcopy", "--strip-all", f"--add-section=.next={__file__}", binary, build)
    inventory.pack(build, package)
    inventory.append("host_vars/tor1.yml", f"smartswitch_package: {package}\n")
    inventory.write("host_vars/tor4.json", PLAIN_RACK | {"smartswitch_package": str(package)})
    upgrades.write_file()
    with upgrades.handed_over(1, (network.VIP, memcached.PORT)), upgrades.handed_over(4, PLAIN_RACK_POOL):
        play("--limit", "tor1,tor4")
        for host in "tor1", "tor4":
            (process,) = processes(host)
            on(host, f"cmp /proc/{process.strip()}/exe /usr/bin/smartswitch")
            output = on(host, "dpkg --install /var/cache/smartswitch.deb 2>&1")
            expect(processes(host) != [process], f"{output}\nthe package has not upgraded {host}")


def a_rack_is_removed_and_a_switch_gets_a_bridge() -> None:
    before = processes("tor1", "tor2")
    run("ansible", "tor4", "-i", inventory.FOLDER, "--become", "-a", "smartswitch leave")
    inventory.edit("hosts.yml", NEW_RACK, "")
    inventory.write("host_vars/tor3.json", {"rack_form": "bridge"})
    play()
    expect(tuple(node["name"] for node in fleet()["nodes"]) == NODES, "the fleet still lists the rack")
    expect(processes("tor1", "tor2") == before, "another node has restarted")
    on("tor3", "test -e /sys/class/net/br0/brif/eth2; test ! -e /sys/class/net/ss0")
    network.wait_for_reply("client3", network.COLLECTOR)


def main() -> None:
    binary, release = map(Path, sys.argv[1:])
    network.build(racks=3)
    network.build_plain_rack()
    memcached.start_servers()
    memcached.start_server("cache4", network.PLAIN_RACK_CACHE, *PLAIN_RACK_POOL)
    hadoop = Hadoop()
    inventory.copy_example(binary)
    inventory.edit("group_vars/smartswitch.yml", "where: severity <= 4, count_only: true", 'where: payload.hasText("error")')
    inventory.edit("host_vars/tor1.yml", "  bridge:\n", f"  bridge:\n    origin: [{{name: files, path: {upgrades.FOLDER}}}]\n")
    for host in "tor2", "tor3":
        inventory.write(f"host_vars/{host}.json", {"rack_form": "switch"})
    a_dry_run_shows_the_new_configurations()
    the_port_of_ssh_is_refused()
    play("--diff")

    stream = Stream()
    counter = memcached.Counter()
    with counter.running():
        with stream.filtered_by("error"):
            job_moves(hadoop, 1, into_rack=1, from_hdfs=1)
            job_moves(hadoop, 1, into_rack=0, from_hdfs=0)
            job_moves(hadoop, 2, into_rack=1, from_hdfs=0)
        the_commands_show_the_nearest_copy()
        changes_restart_no_node(hadoop, stream)
        counter.check()
        with datagrams.without_loss():
            nodes_beside_the_kernel_hand_over(binary)
            outages.signal_during_job(hadoop, "KILL")
            outages.signal_during_job(hadoop, "STOP")
            a_bridge_and_a_switch_are_rolled_back(hadoop, release)
            both_are_upgraded_from_the_last_release(hadoop, binary)
        counter.check(after_restarts=True)
        with stream.filtered_by("fatal"):
            a_rack_is_removed_and_a_switch_gets_a_bridge()
        counter.check(after_restarts=True)


if __name__ == "__main__":
    main()
