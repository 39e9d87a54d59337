"""Filters that derive a node's settings from the inventory, without I/O."""

import re
from collections.abc import Callable, Mapping
from functools import reduce
from pathlib import PurePosixPath
from typing import Any

Sections = Mapping[str, Any]

FABRIC_PORT = 6364
# systemd makes these folders, and lets the service write to them.
SERVICE_FOLDERS = ("/var/lib/smartswitch", "/run/smartswitch")


def merge(layers: list[Sections]) -> Sections:
    """Merges layers of sections. Later values win. Lists are joined, but entries with the same `name` are merged."""
    return reduce(merge_values, layers)


def merge_values(earlier: Any, later: Any) -> Any:
    if isinstance(earlier, Mapping) and isinstance(later, Mapping):
        return {**earlier, **{key: merge_values(earlier.get(key), value) for key, value in later.items()}}
    if isinstance(earlier, list) and isinstance(later, list):
        return merge_lists(earlier, later)
    return later


def merge_lists(earlier: list[Any], later: list[Any]) -> list[Any]:
    merged = list(earlier)
    positions = {entry["name"]: index for index, entry in enumerate(earlier) if isinstance(entry, Mapping) and "name" in entry}
    for entry in later:
        if isinstance(entry, Mapping) and entry.get("name") in positions:
            index = positions[entry["name"]]
            merged[index] = merge_values(merged[index], entry)
        else:
            merged.append(entry)
    return merged


def fabric_address(host: Mapping[str, Any], deployed: str) -> str:
    """Returns the address at which other nodes reach the node with the variables `host`.

    A switch uses its address in the rack, unless the `deployed` configurations have its management address. A rolling update could not
    change that, because the first node to restart would look for its peers at addresses that they do not have yet.
    """
    if "smartswitch_address" in host:
        return str(host["smartswitch_address"])
    management = f"{host['ansible_host']}:{FABRIC_PORT}"
    in_rack = setting(host, "node", "address")
    if in_rack and setting(host, "dataplane", "host_interface") and f'"{management}"' not in deployed:
        return f"{in_rack.split('/')[0]}:{FABRIC_PORT}"
    return management


def setting(host: Mapping[str, Any], section: str, key: str) -> str:
    """Returns one text of a host's configuration, or an empty one. Other values may need variables that only that host has."""
    for layer in "smartswitch_config_host", "smartswitch_config_rack", "smartswitch_config":
        sections = host.get(layer)
        if isinstance(sections, Mapping) and isinstance(sections.get(section), Mapping) and key in sections[section]:
            return str(sections[section][key])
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
            "smartswitch_fabric_address": fabric_address,
            "smartswitch_own_folders": own_folders,
            "smartswitch_shared_folders": shared_folders,
            "smartswitch_certificates": certificates,
        }
