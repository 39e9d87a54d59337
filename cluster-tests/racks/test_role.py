"""Tests the decisions of the Ansible role without hosts, and that its variables are documented."""

import re
import unittest
from pathlib import Path

from ops.ansible.roles.node.filter_plugins import smartswitch_inventory as inventory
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
