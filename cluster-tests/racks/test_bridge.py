"""Runs only the role's tasks for the bridge, on a host without a node: first beside systemd-networkd, and then beside ifupdown.

ops/lab/hosts 1 /usr/bin/python3 -m cluster-tests.racks.test_bridge
"""

import json

from ..rig.expectations import expect, wait
from . import datagrams, inventory, network
from .machines import SCRATCH, on

PLAYBOOK = SCRATCH / "bridge.json"
ADDRESS = "10.0.1.254"
GATEWAY = "10.0.1.253"
# A virtual address outside the rack's network needs a routing rule of its own.
FOREIGN_VIP = "10.9.0.1"
SECTIONS = {"node": {"address": f"{ADDRESS}/24"}, "dataplane": {"cores": [1], "bridge": "br0"}}
# The management interface has the default route, so only the bridge's routing rules lead replies back to the rack.
IFUPDOWN = """
auto host0
iface host0 inet static
  address 10.77.0.1/24
  gateway 10.77.0.254
iface eth3 inet dhcp
"""


def prepare() -> None:
    inventory.write_connection()
    inventory.write("hosts.json", {"smartswitch": {"hosts": {"tor1": {"ansible_host": "10.77.0.1"}}}})
    variables = {"smartswitch_config": SECTIONS, "smartswitch_gateway": GATEWAY, "smartswitch_bridge_ports": ["eth1", "eth2"]}
    inventory.write("host_vars/tor1.json", variables)
    tasks = [{"include_role": {"name": "node", "tasks_from": name}} for name in ("check_bridge", "bridge")]
    PLAYBOOK.write_text(json.dumps([{"hosts": "tor1", "gather_facts": False, "become": True, "tasks": tasks}]))


def play(*options: str, **variables: object) -> str:
    return inventory.play("-e", json.dumps(variables), *options, playbook=PLAYBOOK)


def expect_refusal(*messages: str, **variables: object) -> None:
    output = inventory.play("-e", json.dumps(variables), failing=("tor1",), playbook=PLAYBOOK)
    for message in *messages, " changed=0 ":
        expect(message in output, f"{output}\nthe output lacks `{message}`")


def ports() -> list[str]:
    return on("tor1", "ls /sys/class/net/br0/brif").split()


def the_rack_has_its_network() -> None:
    network.wait_for_reply("client1", network.COLLECTOR)
    network.wait_for_reply("collector", ADDRESS)


def ports_of_the_host_are_refused() -> None:
    on("tor1", "mkdir -p /run/systemd/network; printf '[Match]\\nName=eth3\\n' >/run/systemd/network/eth3.network")
    on("tor1", "networkctl reload; ip address add 192.0.2.1/24 dev eth4")
    wait("networkd to manage eth3", lambda: "eth3.network" in on("tor1", "networkctl status eth3"), timeout_s=60, interval_s=0.2)
    messages = "host0 carries the SSH connection", "eth3.network configures it", "has the address 192.0.2.1/24", "no interface eth9"
    expect_refusal(*messages, smartswitch_bridge_ports=["host0", "eth3", "eth4", "eth9"])
    on("tor1", "rm /run/systemd/network/eth3.network; networkctl reload; ip address flush dev eth4")


def the_bridge_is_made_once() -> None:
    play()
    the_rack_has_its_network()
    expect(" changed=0 " in play(), "the second run has changed something")


def changes_cut_no_other_port() -> None:
    # This port stands for that of a virtual machine, which the inventory does not list.
    on("tor1", "ip link add guest master br0 type veth")
    with datagrams.without_loss():
        pool = {"pool": [{"name": "web", "vip": FOREIGN_VIP}]}
        play(smartswitch_bridge_ports=["eth1", "eth2", "eth3"], smartswitch_config_rack=pool, smartswitch_gateway="10.0.1.252")
        expect(ports() == ["eth1", "eth2", "eth3", "guest"], f"the bridge has {ports()}")
        expect(FOREIGN_VIP in on("tor1", "ip rule"), "the virtual address has no rule")
        play(smartswitch_bridge_mtu=9000, smartswitch_bridge_stp=True)
        expect(ports() == ["eth1", "eth2", "guest"], f"the bridge has {ports()}")
        on("tor1", "grep -x 9000 /sys/class/net/eth2/mtu; grep -x 1 /sys/class/net/br0/bridge/stp_state")
        play()
        on("tor1", "systemctl restart systemd-networkd; /lib/systemd/systemd-networkd-wait-online --interface=host0")
    routing = on("tor1", "ip rule; ip route show table all")
    expect("from 10.0.1.0/24" in routing, f"{routing}\nsystemd-networkd has removed the rule")
    expect(FOREIGN_VIP not in routing and "10.0.1.252" not in routing, f"{routing}\nold settings are still in force")


def a_refused_mtu_fails_each_run_and_cuts_nothing_off() -> None:
    for _ in range(2):
        output = inventory.play("-e", json.dumps({"smartswitch_bridge_mtu": 70000}), failing=("tor1",), playbook=PLAYBOOK)
        expect("eth1 mtu 70000" in output, f"{output}\nthe output lacks the failed step")
    the_rack_has_its_network()
    play()


def the_bridge_returns_after_a_reboot_with_ifupdown() -> None:
    on("tor1", f"echo '{IFUPDOWN}' >/etc/network/interfaces; systemctl enable networking; systemctl mask systemd-networkd")
    network.reboot(1)
    the_rack_has_its_network()
    expect("dev host0" in on("tor1", f"ip route get {network.COLLECTOR}"), "the bridge has taken the host's default route")
    expect(" changed=0 " in play(), "the boot has not applied the settings")
    on("tor1", "ip link add eth3 type veth")
    expect_refusal("/etc/network/interfaces configures it", smartswitch_bridge_ports=["eth1", "eth2", "eth3"])


def a_switch_needs_the_removal_of_the_bridge() -> None:
    switch = SECTIONS | {"dataplane": {"cores": [1], "port": [{"name": "uplink", "device": "net_af_xdp0,iface=eth1"}]}}
    expect_refusal("smartswitch-bridge remove`", smartswitch_config=switch)
    on("tor1", "smartswitch-bridge remove")
    rest = on("tor1", "ip link; ip rule; find /etc /run /usr/local -name 'smartswitch-bridge*'")
    for word in "br0", "10.0.1.0", "smartswitch-bridge":
        expect(word not in rest, f"{rest}\n{word} has stayed")


def main() -> None:
    network.build(racks=1)
    prepare()
    ports_of_the_host_are_refused()
    the_bridge_is_made_once()
    changes_cut_no_other_port()
    a_refused_mtu_fails_each_run_and_cuts_nothing_off()
    the_bridge_returns_after_a_reboot_with_ifupdown()
    a_switch_needs_the_removal_of_the_bridge()


if __name__ == "__main__":
    main()
