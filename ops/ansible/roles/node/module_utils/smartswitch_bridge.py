"""Decides whether a host's network fits the inventory's bridge or switch, without I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_interface, ip_network
from typing import NamedTuple

# The variables of /etc/default/smartswitch-bridge. The filter `smartswitch_bridge_settings` describes them.
Settings = Mapping[str, str]

# The playbook would not restart a node that has lost its peers with the bridge, so the node must stop first.
REMOVE_COMMAND = "`systemctl stop smartswitch; smartswitch-bridge remove`"
# A change of these settings can end a connection that uses the bridge.
DISRUPTIVE_SETTINGS = ("address", "gateway", "mac", "mtu", "stp")


class Interface(NamedTuple):
    """A network interface of the host."""

    # The type of a virtual interface, such as `bridge` or `tun`.
    kind: str = ""
    # Its addresses with their prefix lengths, except for link-local ones.
    addresses: Sequence[str] = ()
    # The interfaces on top of it: its bridge or bond, and its VLANs.
    uppers: Sequence[str] = ()
    # Whether a route uses it that the kernel has not added by itself.
    has_routes: bool = False
    has_xdp_program: bool = False
    # The file with which ifupdown or systemd-networkd would give it an address, or take it out of a bridge.
    configured_in: str = ""


class SshConnection(NamedTuple):
    """Ansible's connection to the host."""

    client: str
    server: str
    # The interface by which the host's replies leave.
    interface: str


class Host(NamedTuple):
    interfaces: Mapping[str, Interface]
    ssh: SshConnection | None
    # The settings that an earlier run has installed. They are empty if the role has made no bridge.
    installed: Settings
    # The `bridge` of the installed node.toml.
    node_bridge: str
    node_runs: bool


def problems_of_new_settings(host: Host, settings: Settings) -> list[str]:
    """Returns the reasons why the role must not make the bridge, or change it to these settings."""
    bridge = settings["bridge"]
    if host.installed and host.installed["bridge"] != bridge:
        return [f"The role cannot rename the bridge {host.installed['bridge']}. Keep its name, or first run {REMOVE_COMMAND} on the host."]
    if not host.installed and bridge in host.interfaces:
        return [f"{bridge} exists, and the role has not made it. To use it as it is, remove smartswitch_bridge_ports."]
    problems = [*ssh_problems(host, settings), *address_problems(host, settings)]
    for port in settings["ports"].split():
        problems += port_problems(host, bridge, port)
    return problems


def ssh_problems(host: Host, settings: Settings) -> Iterator[str]:
    if host.ssh is None:
        return
    bridge = settings["bridge"]
    ports = settings["ports"].split()
    carriers = with_lower_interfaces(host, host.ssh.interface)
    if bridge in carriers:
        removed = [port for port in host.installed["ports"].split() if port not in ports]
        changed = [name for name in DISRUPTIVE_SETTINGS if host.installed.get(name) != settings[name]]
        if removed or changed:
            yield f"{bridge} carries the SSH connection. Connect through another interface to change: {', '.join(removed + changed)}."
        return
    for port in ports:
        if port in carriers:
            yield f"{port} carries the SSH connection. Remove it from smartswitch_bridge_ports, or connect through another interface."
    for address in host.ssh.client, host.ssh.server:
        if ip_address(address) in ip_network(settings["network"]):
            yield f"The SSH connection uses {address}, which is in the bridge's network. Connect through a management network."


def with_lower_interfaces(host: Host, name: str) -> set[str]:
    """Returns an interface and all interfaces below it, such as a VLAN, its bond, and the bond's members."""
    names = {name}
    for lower, interface in host.interfaces.items():
        if name in interface.uppers:
            names |= with_lower_interfaces(host, lower)
    return names


def address_problems(host: Host, settings: Settings) -> Iterator[str]:
    bridge = settings["bridge"]
    if host.node_runs and bridge in host.interfaces and host.installed["address"] != settings["address"]:
        yield f"The node uses {host.installed['address']}. To change that address, first stop the node. The rack keeps its network."
    for name, interface in host.interfaces.items():
        if name in (bridge, "lo") or is_host_interface_of_switch(host, interface, settings):
            continue
        if has_address_in(interface, settings["network"]):
            yield f"{name} has an address in the bridge's network, {settings['network']}. Remove that address, or make the bridge yourself."


def port_problems(host: Host, bridge: str, port: str) -> list[str]:
    interface = host.interfaces.get(port)
    if interface is None:
        # A NIC that has failed must not block other changes.
        if port in host.installed.get("ports", "").split():
            return []
        return [f"The host has no interface {port}. Correct smartswitch_bridge_ports. A NIC of DPDK first needs its kernel driver again."]
    if bridge in interface.uppers:
        return []
    if use := use_by_host(interface):
        return [f"The host uses {port}: {use}. Free it, or remove it from smartswitch_bridge_ports."]
    return []


def use_by_host(interface: Interface) -> str:
    """Returns how the host uses an interface, or an empty text."""
    if interface.addresses:
        return f"it has the address {interface.addresses[0]}"
    if interface.uppers:
        return f"it is a part of {interface.uppers[0]}"
    if interface.has_routes:
        return "a route leads through it"
    if interface.configured_in:
        return f"{interface.configured_in} configures it"
    return ""


def has_address_in(interface: Interface, network: str) -> bool:
    return any(ip_interface(address).ip in ip_network(network) for address in interface.addresses)


def is_host_interface_of_switch(host: Host, interface: Interface, settings: Settings) -> bool:
    return host.node_runs and interface.kind == "tun" and has_address_in(interface, settings["network"])


def waits_for_restart(host: Host, settings: Settings) -> bool:
    """Returns whether the running node is a switch that has the bridge's ports or address, so that the bridge cannot be made yet."""
    if not host.node_runs or settings["bridge"] in host.interfaces:
        return False
    if any(host.interfaces[port].has_xdp_program for port in settings["ports"].split() if port in host.interfaces):
        return True
    return any(is_host_interface_of_switch(host, interface, settings) for interface in host.interfaces.values())


def problems_of_existing_bridge(host: Host, bridge: str) -> list[str]:
    """Returns the reasons why the node cannot use a bridge that the inventory does not make."""
    if bridge in host.interfaces and host.interfaces[bridge].kind == "bridge":
        return []
    return [f"The host has no bridge {bridge}. List its ports in smartswitch_bridge_ports, or first make it yourself."]


def problems_of_switch(host: Host, address: str, devices: Sequence[str]) -> list[str]:
    """Returns the reasons why a node that was beside a bridge cannot become a switch with this `address` and these DPDK `devices`."""
    bridge = host.installed.get("bridge", host.node_bridge)
    # The role's bridge may be missing until the next boot.
    ports = set(host.installed.get("ports", "").split())
    addresses = {host.installed.get("address")}
    if bridge in host.interfaces:
        ports |= with_lower_interfaces(host, bridge)
        addresses |= set(host.interfaces[bridge].addresses)
    if address not in addresses and ports.isdisjoint(re.findall(r"iface=([^, ]+)", " ".join(devices))):
        return []
    remedy = f"run {REMOVE_COMMAND} on the host" if host.installed else "stop the node, delete the bridge"
    problem = (
        f"The bridge {bridge} has the ports or the address that the inventory gives to a switch. To change the rack's form, {remedy}, "
        "and then run the playbook with `--limit` for this host. The rack has no network in between."
    )
    return [problem]
