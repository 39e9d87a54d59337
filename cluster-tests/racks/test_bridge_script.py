"""Runs the role's script `smartswitch-bridge` in network namespaces. No failed step may cut the host off.

unshare --mount --net /usr/bin/python3 -m cluster-tests.racks.test_bridge_script
"""

import os
import shutil
import subprocess
import unittest
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ..rig.expectations import wait

SCRIPT = Path(__file__).resolve().parents[2] / "ops/ansible/roles/node/files/smartswitch-bridge"
SETTINGS_FILE = Path("/etc/default/smartswitch-bridge")
FAILURES_FILE = Path("/run/smartswitch-bridge.failed")
# The `ip` commands of the script that change something, one in each line.
STEPS_FILE = Path("/run/steps")
# The `ip` commands that fail, one in each line.
REFUSED_FILE = Path("/run/refused")
WRAPPER = f"""#!/bin/sh
case " $* " in
  *" show "* | *" list "*) ;;
  *) echo "$*" >>{STEPS_FILE} ;;
esac
if grep -qxF -e "$*" {REFUSED_FILE}; then
  echo "refused by the test" >&2
  exit 2
fi
exec {shutil.which("ip")} "$@"
"""
ADDRESS = "10.0.0.254"
NEW_ADDRESS = "10.0.0.250"
# An address behind the rack's gateway.
REMOTE = "10.0.9.1"
SETTINGS = {
    "bridge": "br0",
    "ports": "eth1",
    "stp": "0",
    "mtu": "0",
    "mac": "02:00:0a:00:00:fe",
    "address": f"{ADDRESS}/24",
    "network": "10.0.0.0/24",
    "gateway": "10.0.0.253",
    "sources": "10.0.0.0/24",
    "table": "167772414",
}
CHANGES = {"ports": "eth2", "mtu": "1400", "address": f"{NEW_ADDRESS}/24", "gateway": "10.0.0.252", "table": "167772410"}
# The host has two links to the gateway, whose ports are isolated so that they form no loop. Its management interface has the default route.
NETWORK = f"""
ip netns add host; ip netns add gateway; ip netns add container
ip -n gateway link add rack address 02:00:0a:00:00:fd up type bridge
for port in eth1 eth2; do
  ip -n gateway link add $port up master rack type veth peer name $port netns host
  ip -n gateway link set $port type bridge_slave isolated on
done
ip -n gateway address add 10.0.0.253/24 dev rack
ip -n gateway address add 10.0.0.252/24 dev rack
ip -n gateway address add {REMOTE}/32 dev rack
ip -n host link set lo up
ip -n host link add management up type veth peer name unplugged
ip -n host address add 10.77.0.1/24 dev management
ip -n host route add default via 10.77.0.254
ip -n host link add docker0 up type veth peer name eth0 netns container
ip -n host address add 172.17.0.1/16 dev docker0
ip -n container address add 172.17.0.2/16 dev eth0
ip -n container link set eth0 up
ip -n container route add default via 172.17.0.1
"""


def shell(commands: str) -> str:
    return subprocess.run(["sh", "-ec", commands], stdout=subprocess.PIPE, text=True, check=True).stdout


def on_host(*command: object) -> list[str]:
    return ["ip", "netns", "exec", "host", "env", f"PATH=/run/bin:{os.environ['PATH']}", *map(str, command)]


def setUpModule() -> None:
    if os.readlink("/proc/self/ns/mnt") == os.readlink(f"/proc/{os.getppid()}/ns/mnt"):
        raise RuntimeError("run this with unshare --mount")
    shell("mount -t tmpfs none /run; mount -t tmpfs none /etc/default; mkdir /run/bin")
    for name, text in ("ip", WRAPPER), ("systemctl", "#!/bin/sh\n"):
        program = Path("/run/bin", name)
        program.write_text(text)
        program.chmod(0o755)


def reboot() -> None:
    shell("ip -all netns delete; rm -f /run/smartswitch-bridge.*" + NETWORK)
    REFUSED_FILE.write_text("")


def apply(**changes: str) -> bool:
    """Returns whether the script has succeeded. Only then does systemd start `watch`."""
    SETTINGS_FILE.write_text("".join(f"{name}='{value}'\n" for name, value in (SETTINGS | changes).items()))
    STEPS_FILE.write_text("")
    return subprocess.run(on_host("sh", SCRIPT, "apply"), check=False).returncode == 0


def steps() -> list[str]:
    return STEPS_FILE.read_text().splitlines()


@contextmanager
def watching() -> Iterator[None]:
    with subprocess.Popen(on_host("sh", SCRIPT, "watch")) as process:
        try:
            yield
        finally:
            process.kill()


def wait_for_reply(*addresses: str, sender: str = "gateway", source: str = REMOTE) -> None:
    """Waits until the host answers at one of the addresses."""

    def answers(address: str) -> bool:
        ping = ["ip", "netns", "exec", sender, "ping", "-c1", "-W0.2", "-I", source, address]
        return subprocess.run(ping, capture_output=True, check=False).returncode == 0

    wait(f"a reply from {addresses} to {source}", lambda: any(map(answers, addresses)), timeout_s=20, interval_s=0.05)


def state() -> list[str]:
    """Returns the host's addresses, rules and routes, and the bridge's ports."""
    text = shell("ip -n host -4 -brief address; ip -n host -4 rule; ip -n host -4 route show table all")
    ports = shell("ip netns exec host ls /sys/class/net/br0/brif")
    # The carriers come up in the background.
    lines = [" ".join(word for word in line.split() if word not in ("linkdown", "UP", "DOWN", "UNKNOWN")) for line in text.splitlines()]
    return sorted(line for line in lines if "@" not in line) + ports.split()


class Script(unittest.TestCase):
    def setUp(self) -> None:
        reboot()

    def test_a_port_that_refuses_the_mtu_is_reported_and_stops_nothing(self) -> None:
        shell("ip -n host link add small link unplugged type macvlan")
        self.assertTrue(apply(ports="small eth1", mtu="9000"))
        wait_for_reply(ADDRESS)
        self.assertIn("small mtu 9000", FAILURES_FILE.read_text())
        self.assertTrue(apply(ports="small eth1", mtu="1500"))
        self.assertFalse(FAILURES_FILE.exists())

    def test_read_only_sysctls_stop_nothing(self) -> None:
        apply()
        shell("ip -n host link delete br0")
        subprocess.run(on_host("sh", "-ec", f"mount --bind -o ro /proc/sys /proc/sys; sh {SCRIPT} apply"), check=True)
        wait_for_reply(ADDRESS)

    def test_an_unwritable_run_folder_stops_nothing(self) -> None:
        apply()
        reboot()
        shell("mount -o remount,ro /run")
        self.addCleanup(shell, "mount -o remount,rw /run")
        subprocess.run(on_host("sh", SCRIPT, "apply"), check=True)
        wait_for_reply(ADDRESS)

    def test_containers_reach_the_address_and_a_vip(self) -> None:
        apply(sources="10.0.0.0/24 10.9.0.1")
        shell("ip -n host address add 10.9.0.1/32 dev br0; ip -n gateway route add 10.9.0.1 dev rack")
        for address in ADDRESS, "10.9.0.1":
            wait_for_reply(address, sender="container", source="172.17.0.2")
            wait_for_reply(address)

    def test_watch_restores_the_address_the_routes_and_the_rules(self) -> None:
        apply()
        expected = state()
        with watching():
            for damage in "link set br0 down\nlink set br0 up", "address flush br0", "rule delete priority 32700", "link set eth1 nomaster":
                shell(f"echo '{damage}' | ip -n host -batch -")
                wait(f"the repair of `{damage}`", lambda: state() == expected, timeout_s=20, interval_s=0.1)
                wait_for_reply(ADDRESS)

    def test_watch_follows_a_later_apply(self) -> None:
        apply()
        with watching():
            shell("ip -n host link set eth1 nomaster")
            wait("the first round", lambda: "eth1" in state(), timeout_s=20, interval_s=0.05)
            apply(**CHANGES)
            shell("ip -n host link set br0 down; ip -n host link set br0 up")
            wait_for_reply(NEW_ADDRESS)

    def test_the_same_settings_change_no_address_route_or_rule(self) -> None:
        apply()
        apply()
        self.assertEqual([step for step in steps() if not step.startswith("link set dev br0")], [])

    def test_a_change_leaves_what_a_boot_would_make(self) -> None:
        wider = {"address": f"{ADDRESS}/23", "network": "10.0.0.0/23", "sources": "10.0.0.0/23"}
        for changes in CHANGES, wider, {"gateway": "10.0.0.252"}, {"gateway": "", "sources": ""}:
            with self.subTest(changes):
                reboot()
                apply(**changes)
                expected = state()
                reboot()
                apply()
                original = state()
                apply(**changes)
                self.assertEqual(state(), expected)
                self.assertFalse(FAILURES_FILE.exists())
                apply()
                self.assertEqual(state(), original)

    def test_each_step_of_a_boot_may_fail_for_a_while(self) -> None:
        apply(mtu="1400")
        for step in steps():
            with self.subTest(step):
                reboot()
                REFUSED_FILE.write_text(step)
                has_started = apply(mtu="1400")
                REFUSED_FILE.write_text("")
                self.assertTrue(has_started or apply(mtu="1400"))
                with watching():
                    wait_for_reply(ADDRESS)

    def test_a_boot_needs_neither_the_mac_address_nor_stp(self) -> None:
        self.assertTrue(apply(mac="01:00:00:00:00:01", stp="wrong"))
        wait_for_reply(ADDRESS)

    def test_each_step_of_a_change_may_fail_for_good(self) -> None:
        apply()
        apply(**CHANGES)
        for step in dict.fromkeys(steps()):
            with self.subTest(step):
                reboot()
                apply()
                REFUSED_FILE.write_text(step)
                has_started = apply(**CHANGES)
                wait_for_reply(NEW_ADDRESS, ADDRESS)
                self.assertTrue(not has_started or step in FAILURES_FILE.read_text())

    def test_a_refused_change_is_undone(self) -> None:
        apply()
        expected = state()
        for wrong in {"gateway": "192.0.2.1"}, {"ports": "missing"}:
            with self.subTest(wrong):
                apply(**CHANGES | wrong)
                self.assertEqual(state(), expected)
                self.assertIn("earlier settings stay", FAILURES_FILE.read_text())

    def test_remove_leaves_no_rule_and_no_file(self) -> None:
        rules = shell("ip -n host rule")
        apply(mac="01:00:00:00:00:01")
        # `ip netns exec` has its own mounts. They hide the machine's copy of the script and its service.
        hide = "for folder in /etc/systemd /usr/local/sbin; do [ ! -d $folder ] || mount -t tmpfs none $folder; done"
        subprocess.run(on_host("sh", "-ec", f"{hide}; sh {SCRIPT} remove"), check=True)
        self.assertEqual(shell("ip -n host rule"), rules)
        self.assertEqual(shell("find /run /etc/default -name 'smartswitch-bridge*'"), "")


if __name__ == "__main__":
    unittest.main()
