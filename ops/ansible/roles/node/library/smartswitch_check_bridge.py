"""An Ansible module that fails if the host's network does not fit the inventory's bridge or switch. It changes nothing.

`bridge` is that of [dataplane], and `address` that of [node]. `settings` are empty unless the role makes the bridge. `devices` are the
DPDK devices of a switch.

If there are `settings`, the result has:
  is_applied         The bridge exists, the settings are in force, and no step has failed.
  waits_for_restart  The running node is a switch, so the bridge can only be made when that node restarts.
"""

import json
import os
import re
import shlex
import subprocess
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from ansible.module_utils import smartswitch_bridge as rules
from ansible.module_utils.basic import AnsibleModule

INSTALLED_SETTINGS = Path("/etc/default/smartswitch-bridge")
APPLIED_SETTINGS = Path("/run/smartswitch-bridge.applied")
FAILED_STEPS = Path("/run/smartswitch-bridge.failed")
NODE_CONFIGURATION = Path("/etc/smartswitch/node.toml")


def read(file: Path) -> str:
    """Returns the text of a file, or an empty text if there is no such file."""
    return file.read_text(errors="replace") if file.is_file() else ""


def first_match(pattern: str, text: str) -> str:
    """Returns the pattern's group in the first line that matches, or an empty text."""
    match = re.search(pattern, text, re.MULTILINE)
    return match[1] if match else ""


def read_settings(file: Path) -> rules.Settings:
    return dict(word.split("=", 1) for word in shlex.split(read(file), comments=True))


def ip(*arguments: str) -> Any:
    return json.loads(subprocess.run(["ip", "-json", *arguments], capture_output=True, check=True).stdout)


def ifupdown_file(name: str) -> str:
    """Returns the file in which ifupdown has a method other than `manual` for an interface."""
    for file in Path("/etc/network/interfaces"), *Path("/etc/network/interfaces.d").glob("*"):
        if first_match(rf"^\s*iface\s+{re.escape(name)}\s+inet6?\s+(?!manual)(\w+)", read(file)):
            return str(file)
    return ""


def networkd_file(index: int) -> str:
    """Returns the file with which systemd-networkd manages an interface, unless that file lets the interface stay in a bridge."""
    file = first_match(r"^NETWORK_FILE=(.+)", read(Path(f"/run/systemd/netif/links/{index}")))
    if not file:
        return ""
    drop_ins = Path(f"/etc/systemd/network/{Path(file).name}.d").glob("*.conf")
    text = "\n".join(read(part) for part in (Path(file), *drop_ins))
    return "" if first_match(r"^KeepMaster\s*=\s*(yes|true|on|1)\b", text) else file


def routed_interfaces() -> set[str]:
    routes = [route for route in ip("route", "show", "table", "all") if route.get("protocol") != "kernel"]
    return {hop["dev"] for route in routes for hop in route.get("nexthops", [route]) if "dev" in hop}


def read_interfaces() -> dict[str, rules.Interface]:
    routed = routed_interfaces()
    interfaces = {}
    for link in ip("-details", "address", "show"):
        name = link["ifname"]
        interfaces[name] = rules.Interface(
            kind=link.get("linkinfo", {}).get("info_kind", ""),
            addresses=[f"{address['local']}/{address['prefixlen']}" for address in link["addr_info"] if address["scope"] != "link"],
            uppers=[upper.name.removeprefix("upper_") for upper in Path("/sys/class/net", name).glob("upper_*")],
            has_routes=name in routed,
            has_xdp_program="xdp" in link,
            configured_in=ifupdown_file(name) or networkd_file(link["ifindex"]),
        )
    return interfaces


def ssh_variable() -> str:
    """Returns SSH_CONNECTION. sudo removes it from the environment, so this function also searches the parent processes."""
    pid = os.getpid()
    while pid > 1:
        environment = read(Path(f"/proc/{pid}/environ")).replace("\0", "\n")
        if connection := first_match(r"^SSH_CONNECTION=(.+)", environment):
            return connection
        pid = int(first_match(r"^PPid:\s*(\d+)", read(Path(f"/proc/{pid}/status"))))
    return ""


def read_ssh_connection() -> rules.SshConnection | None:
    variable = ssh_variable()
    if not variable:
        return None
    client, _, server, _ = variable.split()
    # A link-local address names its interface, as in fe80::1%eth0.
    interface = getattr(ip_address(client), "scope_id", None) or ip("route", "get", client, "from", server)[0]["dev"]
    return rules.SshConnection(client, server, interface)


def node_runs() -> bool:
    return subprocess.run(["systemctl", "--quiet", "is-active", "smartswitch"], capture_output=True, check=False).returncode == 0


def main() -> None:
    arguments = {
        "bridge": {"required": True},
        "address": {"required": True},
        "settings": {"type": "dict", "required": True},
        "devices": {"type": "list", "elements": "str", "required": True},
    }
    module = AnsibleModule(arguments, supports_check_mode=True)
    settings = module.params["settings"]
    installed = read_settings(INSTALLED_SETTINGS)
    node_bridge = first_match(r'^bridge = "(.+)"', read(NODE_CONFIGURATION))
    if not (module.params["bridge"] or installed or node_bridge):
        module.exit_json()

    host = rules.Host(read_interfaces(), read_ssh_connection(), installed, node_bridge, node_runs())
    if settings:
        problems = rules.problems_of_new_settings(host, settings)
    elif module.params["bridge"]:
        problems = rules.problems_of_existing_bridge(host, module.params["bridge"])
    else:
        problems = rules.problems_of_switch(host, module.params["address"], module.params["devices"])
    if problems:
        module.fail_json(msg=" ".join(problems))
    if not settings:
        module.exit_json()
    is_applied = settings["bridge"] in host.interfaces and read_settings(APPLIED_SETTINGS) == settings and not FAILED_STEPS.exists()
    module.exit_json(is_applied=is_applied, waits_for_restart=rules.waits_for_restart(host, settings))


if __name__ == "__main__":
    main()
