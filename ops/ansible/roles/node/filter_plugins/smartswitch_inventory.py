"""Filters that derive a node's settings from the inventory, without I/O."""

import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Interface
from pathlib import PurePosixPath
from typing import Any, NamedTuple

Sections = Mapping[str, Any]

FABRIC_PORT = 6364
HEALTH_URL = "http://127.0.0.1:9311/healthz"
# systemd makes these folders, and lets the service write to them.
SERVICE_FOLDERS = ("/var/lib/smartswitch", "/run/smartswitch")
# The variables with a node's sections. Later ones win.
LAYERS = ("smartswitch_config", "smartswitch_config_rack", "smartswitch_config_host")
# The variables for which an empty text means "none".
OPTIONAL_TEXTS = ("smartswitch_gateway", "smartswitch_virtual_address", "smartswitch_virtual_interface", "smartswitch_virtual_router_id")

# The keys of [node] that have no effect beside a bridge. If the role makes the bridge, it applies them to the bridge.
BRIDGE_KEYS = ("gateway", "mac")
# The first two bytes of a node's default MAC address. The other four are its IPv4 address.
MAC_PREFIX = bytes([0x02, 0x53])

# YAML makes an empty section, an empty list and a forgotten value the same null, so only its key tells them apart.
# A test compares these sets with docs/configuration.md.
SECTIONS = {
    "admin", "admin.tls", "content", "content.tls", "dataplane", "directory", "embedded", "embedded.tls", "fabric",
    "fabric.signer", "hdfs", "join", "kafka", "kafka.sasl", "kafka.server_tls", "kafka.tls", "node", "origin.tls",
    "pool.server_tls", "pool.tls", "proxy", "route.tls", "telemetry",
}  # fmt: skip
SECTION_LISTS = {
    "dataplane.port", "fabric.peer", "filter", "function", "function.match", "kafka.view", "origin", "pool", "pool.server",
    "route", "route.prefix",
}  # fmt: skip
VALUE_LISTS = {
    "admin.hosts", "dataplane.cores", "dataplane.port.bond", "directory.founders", "hdfs.exclude", "hdfs.include",
    "hdfs.namenodes", "hdfs.web_namenodes", "kafka.brokers", "kafka.peers", "origin.digest_headers", "origin.digest_paths",
    "origin.drop_headers", "origin.drop_keys", "origin.follow", "origin.harmless_headers", "origin.immutable_paths", "origin.indexes",
    "origin.links", "origin.node_names", "origin.permission_folders", "origin.registries", "origin.rewrite", "pool.hash_skip",
    "route.deciding_order", "route.failover", "route.prefix.deciding_order", "route.prefix.failover", "route.prefix.replicas",
    "route.replicas",
}  # fmt: skip
# One host may have several drives where the others have one, so a list and a single folder replace each other.
DRIVES = "content.disk"
# These keys take a list, or a single value.
ONE_OR_MORE = {
    "admin.allow", "content.clients", "embedded.clients", "hdfs.clients", "kafka.clients", "pool.clients", "route.clients",
    DRIVES,
}  # fmt: skip

MAPPING, LIST, VALUE = "a mapping", "a list", "a single value"


class InventoryError(ValueError):
    """A mistake in the inventory. The message names its key."""


class Place(NamedTuple):
    """The position of a value in a layer."""

    # The name for messages, such as `smartswitch_config.pool[web].vip`.
    name: str
    # The key in node.toml, such as `pool.vip`. It is empty for a whole layer.
    key: str = ""

    def field(self, key: str) -> "Place":
        return Place(f"{self.name}.{key}", f"{self.key}.{key}" if self.key else str(key))

    def entry(self, index: int, entry: object) -> "Place":
        name = entry_name(entry)
        return Place(f"{self.name}[{index if name is None else name}]", self.key)


def merge(layers: Sequence[object], names: Sequence[str] = ()) -> Sections:
    """Merges layers of sections. Later values win. Lists are joined, but entries with the same `name` are merged.

    A null layer, section or list changes nothing. Any other null, or a clash of types, raises an `InventoryError`, which calls the layers
    by their `names`.
    """
    merged: Sections = {}
    for index, layer in enumerate(layers):
        place = Place(names[index] if names else f"layers[{index}]")
        if layer is not None:
            merged = merge_values(merged, parse_section(layer, place), place)
    return merged


def parse_section(section: Any, place: Place) -> Sections:
    """Checks the shape of a section, and returns it without its null sections and lists."""
    require(section, MAPPING, place)
    parsed = {}
    for key, value in section.items():
        field = place.field(key)
        if value is not None or field.key not in SECTIONS | SECTION_LISTS | VALUE_LISTS | ONE_OR_MORE:
            parsed[key] = parse_value(value, field)
    return parsed


def parse_value(value: Any, place: Place) -> Any:
    """Checks a value. Unknown keys may have any shape, because `smartswitch check` has better messages for them."""
    if value is None:
        raise InventoryError(no_value(place.name))
    if place.key in SECTION_LISTS | VALUE_LISTS:
        require(value, LIST, place)
    if place.key in SECTIONS or shape(value) == MAPPING:
        return parse_section(value, place)
    if shape(value) == LIST:
        return [parse_entry(entry, place.entry(index, entry)) for index, entry in enumerate(value)]
    return value


def parse_entry(entry: Any, place: Place) -> Any:
    if place.key in SECTION_LISTS:
        return parse_section(entry, place)
    if place.key in VALUE_LISTS | ONE_OR_MORE:
        require(entry, VALUE, place)
        return entry
    return parse_value(entry, place)


def require(value: object, expected: str, place: Place) -> None:
    if value is None:
        raise InventoryError(no_value(place.name))
    if shape(value) != expected:
        raise InventoryError(f"{place.name} must be {expected}, but is {shape(value)}. Compare it with `smartswitch help config`.")


def shape(value: object) -> str:
    if isinstance(value, Mapping):
        return MAPPING
    return LIST if isinstance(value, (list, tuple)) else VALUE


def no_value(name: str) -> str:
    return f"{name} has no value. Give it one, or remove it."


def entry_name(entry: object) -> object:
    """Returns the `name` by which entries of a list are merged, or `None`."""
    name = entry.get("name") if isinstance(entry, Mapping) else None
    return name if shape(name) == VALUE else None


def merge_values(earlier: Any, later: Any, place: Place) -> Any:
    if earlier is None:
        return later
    if shape(earlier) != shape(later):
        if place.key == DRIVES:
            return earlier if later == [] else later
        raise InventoryError(f"{place.name} is {shape(later)}, but {shape(earlier)} in an earlier layer. Give both the same type.")
    if shape(later) == MAPPING:
        return {**earlier, **{key: merge_values(earlier.get(key), value, place.field(key)) for key, value in later.items()}}
    if shape(later) == LIST:
        return merge_lists(earlier, later, place)
    return later


def merge_lists(earlier: list[Any], later: list[Any], place: Place) -> list[Any]:
    merged = list(earlier)
    positions = {entry_name(entry): index for index, entry in enumerate(earlier) if entry_name(entry) is not None}
    for index, entry in enumerate(later):
        position = positions.get(entry_name(entry))
        if position is None:
            merged.append(entry)
        else:
            merged[position] = merge_values(merged[position], entry, place.entry(index, entry))
    return merged


def empty_variables(values: Mapping[str, Any], options: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """Returns a message for each variable or list entry that lacks its value. `options` are those of `argument_specs.yml`.

    Ansible's own validation lets every null pass.
    """
    names = []
    for name, value in values.items():
        if options[name]["type"] == "list":
            names += [f"{name}[{index}]" for index, entry in enumerate(value or []) if entry is None]
        elif options[name]["type"] != "dict" and (value is None or (value == "" and name not in OPTIONAL_TEXTS)):
            names.append(name)
    return [no_value(name) for name in names]


def loses_dataplane(sections: Sections, installed: str) -> bool:
    """Returns whether the `installed` TOML has [dataplane], and `sections` have none with an interface, a bridge or a port."""
    had_dataplane = re.search(r"""^[ \t\[]*["']?dataplane["']?[ \t]*[\].=]""", installed, re.MULTILINE) is not None
    return had_dataplane and not kernel_interface(sections) and not sections.get("dataplane", {}).get("port")


def ends_dataplane(changes: Sequence[Mapping[str, Any]]) -> bool:
    """Returns whether the `changes` of `smartswitch reload --json` remove [dataplane], whose key `cores` is required."""
    return any(change["path"] == "dataplane.cores" and change["after"] is None for change in changes)


def kernel_interface(sections: Sections) -> str:
    """Returns the `interface` or the `bridge` of a node that works beside the kernel, or an empty text."""
    dataplane = sections.get("dataplane", {})
    return str(dataplane.get("interface") or dataplane.get("bridge") or "")


def vips(sections: Sections) -> list[str]:
    return [str(pool["vip"]) for pool in sections.get("pool", []) if "vip" in pool]


def without_prefix_length(address: object) -> str:
    return str(address).split("/")[0]


def interface_address(sections: Sections, links: Sequence[Mapping[str, Any]], virtual_address: str) -> str:
    """Returns the `address` of a node with `interface`, and checks that the host has it. `links` is the output of `ip -json address`.

    The default is the interface's first IPv4 address that cannot move to another host.
    """
    name = kernel_interface(sections)
    link = next((link for link in links if name in (link["ifname"], *link.get("altnames", []))), None)
    if link is None:
        raise InventoryError(f"The host has no interface {name}. Correct dataplane.interface.")
    movable = [*vips(sections), without_prefix_length(virtual_address)]
    entries = [entry for entry in link["addr_info"] if entry["family"] == "inet" and entry["local"] not in movable]
    if not entries:
        raise InventoryError(f"{name} has no IPv4 address of its own. Give it one, or correct dataplane.interface.")
    address = str(sections.get("node", {}).get("address", f"{entries[0]['local']}/{entries[0]['prefixlen']}"))
    # Only the node can resolve a variable.
    if "${" not in address and all(entry["local"] != without_prefix_length(address) for entry in entries):
        raise InventoryError(f"{address} is not a permanent address of {name}. Correct node.address, or remove it.")
    return address


def shares_vip(sections: Sections, virtual_address: str) -> bool:
    """Returns whether keepalived moves the `vip` of a pool."""
    return without_prefix_length(virtual_address) in vips(sections)


def vip_conflict(sections: Sections, virtual_address: str, virtual_interface: str) -> str:
    """Returns the reason why keepalived cannot move a pool's `vip`, or an empty text."""
    if not shares_vip(sections, virtual_address):
        return ""
    interface = kernel_interface(sections)
    both_own = f"Both keepalived and the node would own the VIP {without_prefix_length(virtual_address)}."
    if not interface:
        return f"{both_own} Only a node with `interface` or `bridge` can leave it to keepalived. Change smartswitch_virtual_address."
    if sections["dataplane"].get("manage_vips") is not False:
        return f"{both_own} Set `manage_vips: false` in `dataplane`."
    if virtual_interface not in ("", interface):
        return f"The node serves its VIP only at {interface}. Remove smartswitch_virtual_interface."
    return ""


def health_url(sections: Sections, virtual_address: str) -> str:
    """Returns the URL for keepalived's health check. curl requests each of several parts in braces."""
    parts = ["content"] if "content" in sections else []
    if shares_vip(sections, virtual_address):
        return f"{HEALTH_URL}/{{{','.join([*parts, 'dataplane', 'memcached'])}}}"
    return "/".join([HEALTH_URL, *parts])


def bridge_settings(sections: Sections, ports: Sequence[str] | None, gateway: str, stp: bool, mtu: int) -> dict[str, str]:
    """Returns the variables of the script `smartswitch-bridge`. They are empty unless the role makes a bridge.

    `ports` and `sources` are lists with spaces. Packets from the `sources` use the routing table number `table`.
    """
    bridge = sections.get("dataplane", {}).get("bridge")
    if not bridge or not ports:
        return {}
    for name in bridge, *ports:
        if not re.fullmatch(r"\w[\w.-]{0,14}", str(name), re.ASCII):
            raise InventoryError(f"`{name}` is not a valid interface name. Correct dataplane.bridge or smartswitch_bridge_ports.")
    node = sections.get("node", {})
    gateway = node.get("gateway", gateway)
    address = bridge_address(str(node.get("address", "")), gateway)
    return {
        "bridge": str(bridge),
        "ports": " ".join(map(str, ports)),
        "stp": "1" if stp else "0",
        "mtu": str(mtu),
        # A switch has the same MAC address, so the rack's ARP caches stay right when it changes its form.
        "mac": str(node.get("mac", (MAC_PREFIX + address.ip.packed).hex(":"))).lower(),
        "address": str(address),
        "network": str(address.network),
        "gateway": gateway,
        "sources": " ".join(routed_sources(sections, address)) if gateway else "",
        "table": str(int(address.ip)),
    }


def bridge_address(text: str, gateway: str) -> IPv4Interface:
    """Parses the `address` of [node], and checks that the gateway, if there is one, is in its network."""
    if "/" not in text:
        raise InventoryError("The bridge needs node.address with a prefix length, such as 10.0.1.254/24.")
    try:
        address = IPv4Interface(text)
        is_reachable = not gateway or IPv4Address(gateway) in address.network
    except ValueError as error:
        raise InventoryError(f"The bridge needs IPv4 addresses in node.address and smartswitch_gateway: {error}.") from error
    if not is_reachable:
        raise InventoryError(f"The gateway {gateway} is not in the bridge's network, {address.network}. Correct smartswitch_gateway.")
    return address


def routed_sources(sections: Sections, address: IPv4Interface) -> list[str]:
    """Returns the source addresses whose default route is the rack's gateway: the rack's network, and the VIPs outside of it.

    The whole network is needed, because the node relays an intercepted connection from the address of its client.
    """
    try:
        addresses = {IPv4Address(vip) for vip in vips(sections)}
    except ValueError as error:
        raise InventoryError(f"The bridge needs an IPv4 address in each pool.vip: {error}.") from error
    return [str(address.network), *(str(vip) for vip in sorted(addresses) if vip not in address.network)]


def without_bridge_keys(sections: Sections) -> Sections:
    """Returns the sections without the `BRIDGE_KEYS`, about which a node beside a bridge would warn."""
    node = {key: value for key, value in sections["node"].items() if key not in BRIDGE_KEYS}
    return {**sections, "node": node}


def host_variable(host: Mapping[str, Any], name: str) -> str:
    """Returns a variable of a host as text. Other hosts need it too, so a null must not become the text `None`."""
    return host_text(host, name, host[name])


def host_text(host: Mapping[str, Any], name: str, value: object) -> str:
    if value is None:
        raise InventoryError(no_value(f"{name} of {host['inventory_hostname']}"))
    return str(value)


def fabric_address(host: Mapping[str, Any], deployed: str) -> str:
    """Returns the address at which other nodes reach the node with the variables `host`.

    A node with `interface`, `bridge` or `host_interface` uses the `address` that the inventory gives it in the rack, unless the `deployed`
    configurations have its management address. A rolling update could not change that, because the first node to restart would look for
    its peers at addresses that they do not have yet.
    """
    if "smartswitch_address" in host:
        return host_variable(host, "smartswitch_address")
    management = f"{host_variable(host, 'ansible_host')}:{FABRIC_PORT}"
    in_rack = setting(host, "node", "address")
    has_interface = any(setting(host, "dataplane", key) for key in ("interface", "bridge", "host_interface"))
    if in_rack and has_interface and f'"{management}"' not in deployed:
        return f"{in_rack.split('/')[0]}:{FABRIC_PORT}"
    return management


def setting(host: Mapping[str, Any], section: str, key: str) -> str:
    """Returns one text of a host's configuration, or an empty one. Other values may need variables that only that host has."""
    for layer in reversed(LAYERS):
        sections = host.get(layer)
        if isinstance(sections, Mapping) and isinstance(sections.get(section), Mapping) and key in sections[section]:
            return host_text(host, f"{layer}.{section}.{key}", sections[section][key])
    return ""


def own_folders(sections: Sections) -> list[str]:
    """Returns the folders for the node's data and caches that the role must prepare."""
    paths = []
    for section, key in ("node", "data"), ("content", "disk"), ("embedded", "disk"):
        value = sections.get(section, {}).get(key, [])
        paths += value if isinstance(value, list) else [value]
    return outside_of_service([PurePosixPath(str(path)) for path in paths])


def shared_folders(sections: Sections) -> list[str]:
    """Returns the folders in which the node makes a socket or a single file. Other programs may use them too."""
    listeners = [sections.get("embedded", {}), *sections.get("pool", []), *sections.get("route", [])]
    files = [str(listener.get("listen", "")).removeprefix("unix:") for listener in listeners]
    files.append(sections.get("fabric", {}).get("peers_file", ""))
    return outside_of_service([PurePosixPath(file).parent for file in files])


def outside_of_service(folders: list[PurePosixPath]) -> list[str]:
    """Leaves out the service's own folders, and paths that only the node can resolve."""
    literal = [folder for folder in folders if folder.is_absolute() and "${" not in str(folder)]
    return sorted({str(folder) for folder in literal if not any(folder.is_relative_to(own) for own in SERVICE_FOLDERS)})


def certificates(text: str) -> list[str]:
    """Returns the PEM certificates in a text, each as base64 without line breaks."""
    return ["".join(body.split()) for body in re.findall("-----BEGIN CERTIFICATE-----([^-]+)", text)]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        return {
            "smartswitch_merge": merge,
            "smartswitch_merge_inventory": lambda layers: merge(layers, LAYERS),
            "smartswitch_empty_variables": empty_variables,
            "smartswitch_loses_dataplane": loses_dataplane,
            "smartswitch_ends_dataplane": ends_dataplane,
            "smartswitch_kernel_interface": kernel_interface,
            "smartswitch_interface_address": interface_address,
            "smartswitch_shares_vip": shares_vip,
            "smartswitch_vip_conflict": vip_conflict,
            "smartswitch_health_url": health_url,
            "smartswitch_bridge_settings": bridge_settings,
            "smartswitch_without_bridge_keys": without_bridge_keys,
            "smartswitch_host_variable": host_variable,
            "smartswitch_fabric_address": fabric_address,
            "smartswitch_own_folders": own_folders,
            "smartswitch_shared_folders": shared_folders,
            "smartswitch_certificates": certificates,
        }
