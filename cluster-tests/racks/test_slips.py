"""Runs the playbooks with slips in the example inventory of switches. This machine stands in for tor1, and no run installs anything.

unshare --mount /usr/bin/python3 -m cluster-tests.racks.test_slips
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PLAYBOOKS = Path(__file__).resolve().parents[2] / "ops/ansible"
CONFIGURATION = Path("/etc/smartswitch/node.toml")
SWITCH = '[dataplane]\ncores = [1]\n\n[[dataplane.port]]\nname = "uplink"\n'
# The first task that changes a host. It fails, because there is no package.
FIRST_CHANGE = "Copy the package"
REMEDY = "-e smartswitch_remove_dataplane=true --limit tor1"
NO_SECTIONS = "smartswitch_config:\n#  dataplane:\nsmartswitch_config_rack:\n"


def write_program(file: Path, output: object) -> None:
    file.write_text(f"#!/bin/sh\ncat <<'END'\n{output if isinstance(output, str) else json.dumps(output)}\nEND\n")
    file.chmod(0o755)


class Slips(unittest.TestCase):
    def setUp(self) -> None:
        self.assertNotEqual(os.readlink("/proc/self/ns/mnt"), os.readlink(f"/proc/{os.getppid()}/ns/mnt"), "run this with unshare --mount")
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.hide_the_machine()
        CONFIGURATION.write_text(SWITCH)
        shutil.copytree(PLAYBOOKS / "switches.example", self.folder / "racks")
        for name in "ca.crt", "0000000000000001.crt":
            (self.folder / name).write_text("present")
        write_program(self.folder / "pki", {"certificates": [{"days_left": 365}]})

    def mount(self, *arguments: object) -> None:
        subprocess.run(["mount", *map(str, arguments)], check=True)
        self.addCleanup(subprocess.run, ["umount", "--lazy", str(arguments[-1])], check=True)

    def hide_the_machine(self) -> None:
        """Keeps the runs away from a node that this machine may have."""
        self.mount("-t", "tmpfs", "tmpfs", self.folder)
        for name in "changes", "work":
            (self.folder / name).mkdir()
        self.mount("-t", "overlay", "overlay", "-o", f"lowerdir=/etc,upperdir={self.folder}/changes,workdir={self.folder}/work", "/etc")
        CONFIGURATION.parent.mkdir(exist_ok=True)
        for folder in CONFIGURATION.parent, "/var/lib":
            self.mount("-t", "tmpfs", "tmpfs", folder)

    def play(self, host_vars: str, *options: str, playbook: Path = PLAYBOOKS / "site.yml") -> str:
        """Runs a playbook with this text as `host_vars/tor1.yml`, and returns its output. Each run fails at some task."""
        (self.folder / "racks/host_vars/tor1.yml").write_text(host_vars)
        variables = {
            "rack_form": "switch",
            "ansible_connection": "local",
            "ansible_become": False,
            "ansible_pipelining": True,
            "ansible_python_interpreter": sys.executable,
            "smartswitch_package": str(self.folder / "missing.deb"),
            "smartswitch_pki": str(self.folder),
            "smartswitch_program": str(self.folder / "pki"),
        }
        environment = os.environ | {
            "ANSIBLE_HOME": str(self.folder),
            "ANSIBLE_NOCOLOR": "1",
            "ANSIBLE_ROLES_PATH": str(PLAYBOOKS / "roles"),
            "LC_ALL": "C.UTF-8",
            "PATH": f"{self.folder}:{os.environ['PATH']}",
        }
        command = ["ansible-playbook", "-i", self.folder / "racks", playbook, "--limit", "tor1", "-e", json.dumps(variables), *options]
        result = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        self.assertNotEqual(result.returncode, 0, result.stdout)
        return result.stdout + result.stderr

    def assert_refused(self, output: str, *messages: str) -> None:
        for message in messages:
            self.assertIn(message, output)
        self.assertNotIn(FIRST_CHANGE, output)
        self.assertIn(" changed=0 ", output)
        self.assertNotIn("Watch the nodes", output)

    def test_a_switch_does_not_lose_its_dataplane(self) -> None:
        self.assert_refused(self.play(NO_SECTIONS), REMEDY)
        self.assert_refused(self.play(NO_SECTIONS, "--check"), REMEDY)
        self.assert_refused(self.play(NO_SECTIONS, "-e", "backup=monday", playbook=PLAYBOOKS / "restore.yml"), REMEDY)

    def test_a_variable_allows_the_removal(self) -> None:
        self.assertIn(FIRST_CHANGE, self.play(NO_SECTIONS, "-e", "smartswitch_remove_dataplane=true"))

    def test_a_new_host_needs_no_dataplane(self) -> None:
        CONFIGURATION.unlink()
        self.assertIn(FIRST_CHANGE, self.play(NO_SECTIONS))

    def test_empty_layers_sections_and_lists_keep_the_dataplane(self) -> None:
        empty = "smartswitch_config_rack:\nsmartswitch_config_host:\n  dataplane:\n  pool:\npacket_path_vm_users:\n"
        self.assertIn(FIRST_CHANGE, self.play(empty))

    def test_a_switch_does_not_get_a_bridge_that_nobody_makes(self) -> None:
        sections = "smartswitch_config:\n  dataplane: {cores: [1], bridge: no-such-bridge}\nsmartswitch_bridge_ports:\n"
        self.assert_refused(self.play(sections), "The host has no bridge no-such-bridge")

    def test_a_node_does_not_get_an_interface_that_its_host_lacks(self) -> None:
        sections = "smartswitch_config:\n  dataplane: {cores: [1], interface: no-such-nic}\n"
        self.assert_refused(self.play(sections), "The host has no interface no-such-nic")

    def test_a_vip_does_not_get_two_owners(self) -> None:
        sections = "smartswitch_config:\n  dataplane: {cores: [1], interface: lo}\n  pool: [{name: web, vip: 10.0.1.100}]\n"
        self.assert_refused(self.play(sections + "smartswitch_virtual_address: 10.0.1.100/24\n"), "Set `manage_vips: false`")

    def test_an_empty_value_is_named(self) -> None:
        output = self.play("smartswitch_config_rack:\n  pool:\n    - name: web\n      vip:\n")
        self.assert_refused(output, "smartswitch_config_rack.pool[web].vip has no value")
        output = self.play("smartswitch_gateway:\nsmartswitch_virtual_address:\npacket_path_huge_pages:\n")
        self.assert_refused(output, *(f"{name} has no value" for name in ("_gateway", "_virtual_address", "_huge_pages")))

    def test_a_running_switch_is_not_restarted_with_a_file_that_has_lost_its_dataplane(self) -> None:
        write_program(self.folder / "systemctl", str(os.getpid()))
        change = {"path": "dataplane.cores", "before": "[1]", "after": None, "takes_effect": "restart"}
        write_program(self.folder / "smartswitch", {"changes": [change]})
        playbook = self.folder / "update.json"
        task = {"include_role": {"name": "node", "tasks_from": "update"}}
        playbook.write_text(json.dumps([{"hosts": "tor1", "gather_facts": False, "tasks": [task]}]))
        output = self.play(NO_SECTIONS, "--check", playbook=playbook)
        self.assertIn(REMEDY, output)


if __name__ == "__main__":
    unittest.main()
