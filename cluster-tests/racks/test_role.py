"""Tests the decisions of the Ansible role without hosts, and that its variables are documented."""

import re
import subprocess
import tempfile
import unittest
from pathlib import Path

from ops.ansible.roles.node.filter_plugins import smartswitch_inventory as inventory
from ops.ansible.roles.node.module_utils import smartswitch_bridge as bridge
from ops.ansible.roles.node.module_utils import smartswitch_health as health

ROOT = Path(__file__).resolve().parents[2]
CURRENT = 5000


def may_stop(role: str, *others: int | None) -> bool:
    """`others` has the last applied entry of each other voter, or `None` for a silent one."""
    members = [{"node": "own", "role": role, "applied": CURRENT}]
    members += [{"node": str(number), "role": "voter", "applied": applied} for number, applied in enumerate(others)]
    return not list(health.quorum_problems({"node": "own", "shards": [{"id": "1", "committed": CURRENT, "members": members}]}))


def fails(status: dict) -> bool:
    return any(not problem.is_external for problem in health.part_problems(status))


def with_part(name: str, **state: object) -> dict:
    return {"parts": [{"name": name, "runs": True, "troubles": [], **state}]}


def switch() -> dict:
    return {
        "dataplane": {"cores": [1], "port": [{"name": "up"}]},
        "pool": [{"name": "web", "vip": "v", "clients": ["a"], "server": [{"name": "one", "port": "up"}]}],
    }


class Slips(unittest.TestCase):
    def assert_named(self, layer: object, message: str) -> None:
        """The layer must fail wherever it stands."""
        for layers in [layer], [switch(), layer], [layer, switch()]:
            with self.subTest(layers=layers), self.assertRaisesRegex(inventory.InventoryError, re.escape(message)):
                inventory.merge(layers, ["rack" if one is layer else "all" for one in layers])

    def test_a_layer_that_says_nothing_changes_nothing(self) -> None:
        for layer in (
            None,
            {},
            {"dataplane": None, "pool": None},
            {"dataplane": {}, "pool": []},
            {"dataplane": {"cores": None, "port": None}},
            {"pool": [{"name": "web", "clients": None, "server": None, "tls": None, "hash_skip": None}]},
            {"embedded": None, "origin": None},
        ):
            self.assertEqual(inventory.merge([switch(), layer]), switch(), layer)
            self.assertEqual(inventory.merge([layer, switch(), None]), switch(), layer)
        self.assertEqual(inventory.merge([None, None, None]), {})

    def test_braces_turn_a_section_on(self) -> None:
        self.assertEqual(inventory.merge([{"embedded": {}}, {"embedded": None}]), {"embedded": {}})

    def test_any_other_null_is_named(self) -> None:
        self.assert_named({"pool": [{"name": "web", "vip": None}]}, "rack.pool[web].vip has no value")
        self.assert_named({"pool": [{"name": "new", "server": [{"name": "a", "port": None}]}]}, "rack.pool[new].server[a].port has no")
        self.assert_named({"pool": [{"name": None}]}, "rack.pool[0].name has no value")
        self.assert_named({"pool": [{"name": "web"}, None]}, "rack.pool[1] has no value")
        self.assert_named({"dataplane": {"cores": [None]}}, "rack.dataplane.cores[0] has no value")
        self.assert_named({"datplane": None}, "rack.datplane has no value")

    def test_a_clash_of_types_is_named(self) -> None:
        for layer in "", [], False:
            self.assert_named(layer, "rack must be a mapping")
        for section in "", "off", [], False:
            self.assert_named({"dataplane": section}, "rack.dataplane must be a mapping")
        self.assert_named({"pool": {"name": "web"}}, "rack.pool must be a list")
        self.assert_named({"pool": ["web"]}, "rack.pool[0] must be a mapping")
        self.assert_named({"dataplane": {"cores": 2}}, "rack.dataplane.cores must be a list")
        self.assert_named({"dataplane": {"cores": [[2]]}}, "rack.dataplane.cores[0] must be a single value")
        for key, value, message in ("vip", ["v"], "a list"), ("vip", {}, "a mapping"), ("clients", "b", "a single value"):
            with self.assertRaisesRegex(inventory.InventoryError, re.escape(f"rack.pool[web].{key} is {message}, but")):
                inventory.merge([switch(), {"pool": [{"name": "web", key: value}]}], ["all", "rack"])

    def test_unknown_keys_are_left_to_the_node(self) -> None:
        layer = {"datplane": {"cores": [1], "port": [{"name": ["up"]}]}}
        self.assertEqual(inventory.merge([switch(), layer]), switch() | layer)

    def test_values_that_are_false_are_values(self) -> None:
        later = {"content": {"http2": False, "max_connections": 0, "listen": ""}}
        self.assertEqual(inventory.merge([{"content": {"http2": True, "max_connections": 1, "listen": "a"}}, later]), later)

    def test_one_folder_and_a_list_of_drives_replace_each_other(self) -> None:
        for earlier, later, merged in ("/a", ["/b"], ["/b"]), (["/a"], "/b", "/b"), ("/a", [], "/a"), ("/a", None, "/a"):
            self.assertEqual(inventory.merge([{"content": {"disk": disk}} for disk in (earlier, later)]), {"content": {"disk": merged}})

    def test_the_role_knows_each_section_and_list_of_the_manual(self) -> None:
        sections, section_lists, lists, section = set(), set(), set(), ""
        for line in (ROOT / "docs/configuration.md").read_text().splitlines():
            if header := re.match(r"(\[\[?)([a-z_.]+)\]\]?( |$)", line):
                section = header[2]
                (sections if header[1] == "[" else section_lists).add(section)
            elif key := re.match(r"(?:# )?(\w+) = \[", line):
                lists.add(f"{section}.{key[1]}")
        self.assertEqual(inventory.SECTIONS, sections)
        self.assertEqual(inventory.SECTION_LISTS, section_lists)
        self.assertEqual(inventory.VALUE_LISTS | inventory.ONE_OR_MORE, lists | {inventory.DRIVES})

    def test_empty_variables_are_named(self) -> None:
        options = {name: {"type": kind} for name, kind in {"a": "str", "b": "list", "c": "dict", "smartswitch_gateway": "str"}.items()}

        def named(*values: object) -> list[str]:
            return [problem.split()[0] for problem in inventory.empty_variables(dict(zip(options, values)), options)]

        self.assertEqual(named(0, None, None, ""), [])
        self.assertEqual(named(None, ["x", None], {}, None), ["a", "b[1]", "smartswitch_gateway"])
        self.assertEqual(named("", [], {}, "x"), ["a"])

    def test_no_address_is_made_of_a_null(self) -> None:
        host = {"inventory_hostname": "tor1", "ansible_host": "h", "smartswitch_config_rack": None, "smartswitch_config": {"node": None}}
        self.assertEqual(inventory.fabric_address(host, ""), "h:6364")
        for name, slip in {
            "smartswitch_address": {"smartswitch_address": None},
            "ansible_host": {"ansible_host": None},
            "smartswitch_config_host.node.address": {"smartswitch_config_host": {"node": {"address": None}}},
        }.items():
            with self.assertRaisesRegex(inventory.InventoryError, f"{name} of tor1 has no value"):
                inventory.fabric_address(host | slip, "")

    def test_a_lost_dataplane_is_found_in_each_form_of_toml(self) -> None:
        for installed in "[dataplane]", ' [ "dataplane" ] # a', "[[dataplane.port]]", "dataplane = {}", "a = 1\ndataplane.cores = [1]":
            self.assertFalse(inventory.loses_dataplane(switch(), installed), installed)
            for sections in {}, {"dataplane": {}}, {"dataplane": {"cores": [1], "port": []}}:
                self.assertTrue(inventory.loses_dataplane(sections, installed), installed)
        for installed in "", "# [dataplane]", 'name = "dataplane"', 'log = "[dataplane]"', "[dataplanes]":
            self.assertFalse(inventory.loses_dataplane({}, installed), installed)

    def test_a_bridge_is_a_dataplane(self) -> None:
        self.assertFalse(inventory.loses_dataplane({"dataplane": {"cores": [1], "bridge": "br0"}}, "[dataplane]"))
        self.assertTrue(inventory.loses_dataplane({"dataplane": {"cores": [1], "bridge": ""}}, "[dataplane]"))

    def test_a_restart_that_ends_the_dataplane_is_found(self) -> None:
        self.assertTrue(inventory.ends_dataplane([{"path": "node.rack", "after": "a"}, {"path": "dataplane.cores", "after": None}]))
        self.assertFalse(inventory.ends_dataplane([{"path": "dataplane.cores", "after": "[2]"}, {"path": "dataplane.mtu", "after": None}]))


def bridge_settings(*ports: str, **node: str) -> dict[str, str]:
    sections = {
        "node": {"address": "10.0.1.254/24", **node},
        "dataplane": {"bridge": "br0"},
        "pool": [{"vip": "10.0.1.100"}, {"vip": "10.9.0.1"}, {}],
    }
    return inventory.bridge_settings(sections, ports, "10.0.1.253", stp=False, mtu=0)


def host_with(**interfaces: bridge.Interface) -> bridge.Host:
    """Returns a host with the free ports eth1 and eth2. SSH uses eth0."""
    defaults = {"eth0": bridge.Interface(addresses=["10.77.0.1/24"]), "eth1": bridge.Interface(), "eth2": bridge.Interface()}
    ssh = bridge.SshConnection("10.77.0.254", "10.77.0.1", "eth0")
    return bridge.Host(defaults | interfaces, ssh, installed={}, node_bridge="", node_runs=False)


def host_with_bridge() -> bridge.Host:
    port = bridge.Interface(uppers=["br0"])
    host = host_with(br0=bridge.Interface("bridge", ["10.0.1.254/24"]), eth1=port)
    return host._replace(installed=bridge_settings("eth1", "dead"), node_bridge="br0", node_runs=True)


class Bridge(unittest.TestCase):
    def assert_refused(self, host: bridge.Host, settings: bridge.Settings, message: str) -> None:
        self.assertIn(message, " ".join(bridge.problems_of_new_settings(host, settings)))

    def test_the_settings_follow_from_the_inventory(self) -> None:
        self.assertEqual(bridge_settings(), {})
        self.assertEqual(inventory.bridge_settings(switch(), ["eth1"], "", stp=False, mtu=0), {})
        self.assertEqual(bridge_settings("eth1")["mac"], "02:53:0a:00:01:fe")
        self.assertEqual(bridge_settings("eth1")["sources"], "10.0.1.0/24 10.9.0.1")
        self.assertEqual(bridge_settings("eth1", gateway="10.0.1.1")["gateway"], "10.0.1.1")
        self.assertEqual(inventory.without_bridge_keys({"node": {"gateway": "g", "mac": "m", "rack": "r"}}), {"node": {"rack": "r"}})

    def test_wrong_settings_are_named(self) -> None:
        for port, node, message in (
            ("eth1 eth2", {}, "not a valid interface name"),
            ("eth1", {"address": "10.0.1.254"}, "prefix length"),
            ("eth1", {"address": "${ADDRESS}/24"}, "IPv4 addresses"),
            ("eth1", {"gateway": "10.0.2.253"}, "not in the bridge's network"),
        ):
            with self.assertRaisesRegex(inventory.InventoryError, message):
                bridge_settings(port, **node)

    def test_a_port_that_the_host_uses_is_refused(self) -> None:
        settings = bridge_settings("eth1")
        self.assertEqual(bridge.problems_of_new_settings(host_with(), settings), [])
        for use in {"addresses": ["fd00::1/64"]}, {"uppers": ["bond0"]}, {"has_routes": True}, {"configured_in": "a file"}:
            self.assert_refused(host_with(eth1=bridge.Interface(**use)), settings, "The host uses eth1")
        self.assert_refused(host_with(), bridge_settings("eth9"), "no interface eth9")
        self.assert_refused(host_with(br0=bridge.Interface("bridge")), settings, "the role has not made it")
        self.assert_refused(host_with(eth2=bridge.Interface(addresses=["10.0.1.7/24"])), settings, "eth2 has an address in")

    def test_ssh_keeps_its_path(self) -> None:
        settings = bridge_settings("eth1")
        self.assert_refused(host_with(eth1=bridge.Interface(uppers=["eth0"])), settings, "eth1 carries the SSH connection")
        from_rack = bridge.SshConnection("10.0.1.9", "10.77.0.1", "eth0")
        self.assert_refused(host_with()._replace(ssh=from_rack), settings, "The SSH connection uses 10.0.1.9")
        through_bridge = host_with_bridge()._replace(ssh=bridge.SshConnection("10.0.1.9", "10.0.1.254", "br0"))
        self.assertEqual(bridge.problems_of_new_settings(through_bridge, bridge_settings("eth1", "eth2", "dead")), [])
        self.assert_refused(through_bridge, bridge_settings("eth2", "dead"), "to change: eth1.")
        self.assert_refused(through_bridge, bridge_settings("eth1", "dead", gateway="10.0.1.1"), "to change: gateway.")

    def test_a_running_node_keeps_its_bridge_and_address(self) -> None:
        moved = bridge_settings("eth1", address="10.0.1.250/24")
        self.assert_refused(host_with_bridge(), moved, "first stop the node")
        self.assertEqual(bridge.problems_of_new_settings(host_with_bridge()._replace(node_runs=False), moved), [])
        self.assert_refused(host_with_bridge(), bridge_settings("eth1") | {"bridge": "br1"}, "cannot rename")

    def test_the_bridge_waits_for_the_restart_of_a_switch(self) -> None:
        settings = bridge_settings("eth1")
        self.assertFalse(bridge.waits_for_restart(host_with()._replace(node_runs=True), settings))
        for host in host_with(ss0=bridge.Interface("tun", ["10.0.1.254/24"])), host_with(eth1=bridge.Interface(has_xdp_program=True)):
            self.assertFalse(bridge.waits_for_restart(host, settings))
            self.assertTrue(bridge.waits_for_restart(host._replace(node_runs=True), settings))
            self.assertEqual(bridge.problems_of_new_settings(host._replace(node_runs=True), settings), [])

    def test_a_switch_gets_no_port_or_address_of_a_bridge(self) -> None:
        for host in host_with_bridge(), host_with_bridge()._replace(installed={}):
            self.assertTrue(bridge.problems_of_switch(host, "10.0.1.254/24", ["0000:03:00.0"]))
            self.assertTrue(bridge.problems_of_switch(host, "", ["net_af_xdp0,iface=eth1"]))
            self.assertFalse(bridge.problems_of_switch(host, "10.0.2.254/24", ["net_af_xdp0,iface=eth2"]))


def at_interface(**dataplane: object) -> dict:
    return {"dataplane": {"cores": [1], "interface": "eth0", **dataplane}, "pool": [{"vip": "10.0.1.100"}, {}]}


def links(*addresses: str) -> list[dict]:
    """Returns the output of `ip -json address` for a host whose eth0 has these addresses."""
    entries = [{"family": "inet6" if ":" in address else "inet", "local": address, "prefixlen": 24} for address in addresses]
    return [{"ifname": "lo", "addr_info": []}, {"ifname": "eth0", "addr_info": entries}]


class Interface(unittest.TestCase):
    def test_an_interface_is_a_dataplane(self) -> None:
        self.assertFalse(inventory.loses_dataplane(at_interface(), "[dataplane]"))
        self.assertTrue(inventory.loses_dataplane(at_interface(interface=""), "[dataplane]"))

    def test_the_default_address_stays_with_the_host(self) -> None:
        host = links("fd00::1", "10.0.1.100", "10.0.1.250", "10.0.1.7", "10.0.1.8")
        self.assertEqual(inventory.interface_address(at_interface(), host, "10.0.1.250/24"), "10.0.1.7/24")
        for address in "10.0.1.8/24", "${ADDRESS}":
            self.assertEqual(inventory.interface_address(at_interface() | {"node": {"address": address}}, host, ""), address)

    def test_a_missing_interface_or_address_is_named(self) -> None:
        for sections, host, message in (
            (at_interface(interface="eth9"), links("10.0.1.7"), "no interface eth9"),
            (at_interface(), links("fd00::1", "10.0.1.100"), "eth0 has no IPv4 address"),
            (at_interface() | {"node": {"address": "10.0.1.70/24"}}, links("10.0.1.7"), "10.0.1.70/24 is not a permanent address of eth0"),
        ):
            with self.assertRaisesRegex(inventory.InventoryError, message):
                inventory.interface_address(sections, host, "")

    def test_peers_use_the_address_that_the_inventory_gives(self) -> None:
        host = {"ansible_host": "10.77.0.1", "smartswitch_config": at_interface()}
        self.assertEqual(inventory.fabric_address(host, ""), "10.77.0.1:6364")
        host["smartswitch_config_host"] = {"node": {"address": "10.0.1.7/24"}}
        self.assertEqual(inventory.fabric_address(host, ""), "10.0.1.7:6364")
        self.assertEqual(inventory.fabric_address(host, 'listen = "10.77.0.1:6364"'), "10.77.0.1:6364")

    def test_a_vip_has_one_owner(self) -> None:
        vip = "10.0.1.100/24"
        for sections in at_interface(), at_interface(manage_vips=True), at_interface(interface="", bridge="br0"):
            self.assertIn("`manage_vips: false`", inventory.vip_conflict(sections, vip, ""))
            for other in "", "10.0.1.10/24":
                self.assertEqual(inventory.vip_conflict(sections, other, ""), "")
        self.assertIn(
            "Only a node with `interface`", inventory.vip_conflict(at_interface() | {"dataplane": switch()["dataplane"]}, vip, "")
        )
        self.assertIn("only at eth0", inventory.vip_conflict(at_interface(manage_vips=False), vip, "eth1"))
        for interface in "", "eth0":
            self.assertEqual(inventory.vip_conflict(at_interface(manage_vips=False), vip, interface), "")

    def test_the_health_check_covers_the_parts_behind_the_address(self) -> None:
        for sections, address, path in (
            (at_interface(), "10.0.1.250/24", "/healthz"),
            ({"content": {}}, "10.0.1.250/24", "/healthz/content"),
            (at_interface(), "10.0.1.100/24", "/healthz/{dataplane,memcached}"),
            (at_interface() | {"content": {}}, "10.0.1.100/24", "/healthz/{content,dataplane,memcached}"),
        ):
            self.assertEqual(inventory.health_url(sections, address), f"http://127.0.0.1:9311{path}")


class Files(unittest.TestCase):
    def test_git_and_docker_ignore_the_keys_of_an_inventory(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["git", "init", "--quiet", folder], check=True)
            Path(folder, ".gitignore").write_text((ROOT / ".gitignore").read_text())
            for key in "racks/pki/.keys/ca.key", "racks/pki/ca.key":
                subprocess.run(["git", "-C", folder, "check-ignore", "--quiet", key], check=True)
        self.assertLessEqual({"**/.keys", "**/pki/*.key"}, set((ROOT / "ops/container/Dockerfile.dockerignore").read_text().split()))

    def test_dpdk_gets_only_the_runtime_folder_of_the_service(self) -> None:
        folder = re.findall(r"^RuntimeDirectory=(.*)", (ROOT / "ops/package/smartswitch.service").read_text(), re.MULTILINE)[0]
        self.assertIn(f"Environment=RUNTIME_DIRECTORY=/run/{folder}", (ROOT / "ops/package/af-xdp.conf").read_text().splitlines())


class Role(unittest.TestCase):
    def test_a_voter_stops_only_if_a_quorum_remains(self) -> None:
        self.assertTrue(may_stop("leader", CURRENT, CURRENT))
        self.assertTrue(may_stop("voter", CURRENT, CURRENT, CURRENT, None))
        self.assertTrue(may_stop("learner", CURRENT, CURRENT, None))
        self.assertFalse(may_stop("voter", CURRENT, None))
        self.assertFalse(may_stop("voter", CURRENT, 1))
        self.assertFalse(may_stop("voter", CURRENT, CURRENT, None))
        self.assertFalse(may_stop("leaving", CURRENT, CURRENT, CURRENT))

    def test_a_fleet_without_redundancy_can_be_upgraded(self) -> None:
        self.assertTrue(may_stop("leader"))
        self.assertTrue(may_stop("leader", CURRENT))
        self.assertFalse(may_stop("leader", None))

    def test_only_servers_that_are_down_are_excused(self) -> None:
        self.assertTrue(fails(with_part("content", faults=["the disk is bypassed"])))
        self.assertTrue(fails(with_part("memcached", troubles=["the port is taken"])))
        self.assertTrue(fails(with_part("hdfs", runs=False, troubles=["the port is taken"])))
        self.assertTrue(fails(with_part("kafka", faults=["a broker has no port"])))
        self.assertTrue(fails({"intercept": [{"server": "a", "state": "no_path", "why": ""}]}))
        self.assertFalse(fails({"intercept": [{"server": "a", "state": "server_down", "why": ""}]}))
        self.assertFalse(fails(with_part("hdfs", troubles=["no NameNode answers"])))

    def test_entries_are_merged_by_name(self) -> None:
        shared = {"pool": [{"name": "web", "clients": ["a"]}]}
        rack = {"pool": [{"name": "other"}, {"name": "web", "vip": "v", "clients": ["b"]}]}
        self.assertEqual(inventory.merge([shared, rack]), {"pool": [{"name": "web", "clients": ["a", "b"], "vip": "v"}, {"name": "other"}]})

    def test_a_switch_uses_its_rack_address_unless_it_is_deployed_with_another(self) -> None:
        host = {"ansible_host": "10.77.0.1", "smartswitch_config_rack": {"node": {"address": "10.0.1.254/24"}}}
        switch = host | {"smartswitch_config": {"dataplane": {"host_interface": "ss0"}}}
        self.assertEqual(inventory.fabric_address(host, ""), "10.77.0.1:6364")
        self.assertEqual(inventory.fabric_address(switch, ""), "10.0.1.254:6364")
        self.assertEqual(inventory.fabric_address(switch, 'listen = "10.77.0.1:6364"'), "10.77.0.1:6364")
        self.assertEqual(inventory.fabric_address(switch | {"smartswitch_address": "a:1"}, ""), "a:1")
        self.assertEqual(inventory.fabric_address(host | {"smartswitch_config": {"dataplane": {"bridge": "br0"}}}, ""), "10.0.1.254:6364")

    def test_each_written_folder_is_found(self) -> None:
        sections = {
            "node": {"data": "/a"},
            "content": {"disk": ["/b/", "/var/lib/smartswitch/content", "/var/lib/smartswitch2", "${DISK}"]},
            "embedded": {"disk": "/c", "listen": "127.0.0.1:11211"},
            "pool": [{"listen": "unix:/d/web.sock"}, {"listen": "unix:/run/smartswitch/other.sock"}],
            "fabric": {"peers_file": "/e/peers.json"},
        }
        self.assertEqual(inventory.own_folders(sections), ["/a", "/b", "/c", "/var/lib/smartswitch2"])
        self.assertEqual(inventory.shared_folders(sections), ["/d", "/e"])

    def test_each_variable_is_in_the_argument_specs_and_in_the_manual(self) -> None:
        manual = (ROOT / "docs/ansible.md").read_text()
        for role in (ROOT / "ops/ansible/roles").iterdir():
            defaults = re.findall(r"^(\w+):", (role / "defaults/main.yml").read_text(), re.MULTILINE)
            specified = re.findall(r"^ {6}(\w+):", (role / "meta/argument_specs.yml").read_text(), re.MULTILINE)
            self.assertLessEqual(set(defaults), set(specified))
            self.assertEqual([name for name in specified if f"| `{name}` |" not in manual], [])


if __name__ == "__main__":
    unittest.main()
