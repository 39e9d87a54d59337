"""The cables and addresses that `ops/ansible/switches.example` expects."""

import json

from ..rig.expectations import Failure, wait
from .machines import namespace, on, run

VIP = "10.0.1.100"
CACHES = {"cache1": "10.0.1.11", "cache2": "10.0.1.12"}
# The virtual address and the memcached server of rack 4, if that rack has a switch of its own.
PLAIN_RACK_VIP = "10.0.4.100"
PLAIN_RACK_CACHE = "10.0.4.11"
HADOOP = "10.0.100.1"
COLLECTOR = "10.0.101.1"


def build(racks: int) -> None:
    add_machine("router")
    on("router", "sysctl -w net.ipv4.ip_forward=1")
    for machine, address in ("hadoop", HADOOP), ("collector", COLLECTOR):
        plug(machine, address, "router", machine)
        on("router", f"ip address add {gateway(address)}/24 dev {machine}; ip link set {machine} up")
    for rack in range(1, racks + 1):
        cable_rack(rack)
    for (machine, address), port in zip(CACHES.items(), ["eth3", "eth4"], strict=True):
        plug(machine, address, "tor1", port)
        prepare_server(machine, VIP)


def build_plain_rack() -> None:
    """Builds rack 4 around a switch without a node. tor4 is one of its servers, and has configured its interface eth1 itself."""
    add_machine("switch4")
    name_namespace("tor4")
    on("router", f"ip link add rack4 up type veth peer name router netns {namespace('switch4')}")
    on("router", "ip address add 10.0.4.253/24 dev rack4")
    on("switch4", f"ip link add tor4 type veth peer name eth1 netns {namespace('tor4')}")
    on("tor4", "ip link set eth1 up; ip address add 10.0.4.254/24 dev eth1; ip route add 10.0.0.0/16 via 10.0.4.253")
    plug("client4", "10.0.4.1", "switch4", "client4")
    plug("cache4", PLAIN_RACK_CACHE, "switch4", "cache4")
    prepare_server("cache4", PLAIN_RACK_VIP)
    on("switch4", "ip link add br0 up type bridge; for port in router tor4 client4 cache4; do ip link set $port master br0 up; done")


def prepare_server(machine: str, vip: str) -> None:
    """Direct server return: each server has the virtual address, and none answers ARP for it."""
    settings = "net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2 net.ipv4.ip_no_pmtu_disc=1"
    on(machine, f"ip address add {vip}/32 dev lo; sysctl -w {settings}")


def cable_rack(rack: int) -> None:
    """Connects the host of a rack to the router, and to a new client."""
    switch = f"tor{rack}"
    client = f"10.0.{rack}.1"
    name_namespace(switch)
    on("router", f"ip link add rack{rack} up type veth peer name eth1 netns {namespace(switch)}")
    on("router", f"ip address add {gateway(client)}/24 dev rack{rack}")
    plug(f"client{rack}", client, switch, "eth2")


def reboot(rack: int) -> None:
    """Reboots the host of a rack. Its uplink and its client's port appear after the boot, like NICs with a slow driver."""
    switch = f"tor{rack}"
    read_boot_id = "cat /proc/sys/kernel/random/boot_id"
    old_boot_id = on(switch, read_boot_id)
    on("router", f"ip link delete rack{rack}")
    for machine in switch, f"client{rack}":
        run("ip", "netns", "delete", namespace(machine))
    on(switch, "systemd-run --on-active=1ms --timer-property=AccuracySec=1ms systemctl reboot")
    wait("the boot", lambda: on(switch, read_boot_id) != old_boot_id, timeout_s=300, interval_s=1, tolerated=(Failure,))
    cable_rack(rack)


def wait_for_reply(machine: str, address: str) -> None:
    ping = f"ping -c 1 -W 1 {address}"
    wait(f"{machine} to reach {address}", lambda: on(machine, ping), timeout_s=60, interval_s=0.2, tolerated=(Failure,))


def bytes_to(link: str) -> int:
    """Returns the bytes that the router has sent to a machine, or over the uplink of a rack such as `rack1`."""
    return counters(link)["tx"]["bytes"]


def bytes_from(link: str) -> int:
    """Like `bytes_to`, but for the other direction."""
    return counters(link)["rx"]["bytes"]


def counters(link: str) -> dict[str, dict[str, int]]:
    return json.loads(on("router", f"ip -json -stats link show {link}"))[0]["stats64"]


def gateway(address: str) -> str:
    return address.rsplit(".", 1)[0] + ".253"


def add_machine(machine: str) -> None:
    run("ip", "netns", "add", namespace(machine))
    on(machine, "ip link set lo up")


def name_namespace(host: str) -> None:
    """Gives a name to the network namespace of a host, so that cables can lead there."""
    inode = on(host, "stat --dereference --format=%i /proc/1/ns/net").strip()
    listed = run("lsns", "--type=net", "--raw", "--noheadings", "--output=NS,PID")
    pids = dict(line.split(" ") for line in listed.splitlines())
    run("ip", "netns", "attach", namespace(host), pids[inode])


def plug(machine: str, address: str, switch: str, port: str) -> None:
    """Adds a machine at a port. Its MAC address ends with the last two bytes of its IP address."""
    add_machine(machine)
    mac = "02:00:00:00:" + ":".join(f"{int(byte):02x}" for byte in address.split(".")[2:])
    on(machine, f"ip link add eth0 address {mac} up type veth peer name {port} netns {namespace(switch)}")
    on(machine, f"ip address add {address}/24 dev eth0")
    # Hadoop looks up names. Without a route to a name server, that fails at once.
    on(machine, f"ip route add 10.0.0.0/16 via {gateway(address)}")
