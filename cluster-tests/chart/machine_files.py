"""The script that writes and removes containerd's mirror settings, on folders that already have users' files."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from rendering import CHART

DEFAULT = "_default/hosts.toml"


class MachineFiles(unittest.TestCase):
    def prepare(self, *files: str) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.hosts, self.data = folder / "hosts", folder / "data"
        self.hosts.mkdir()
        (self.data / "content").mkdir(parents=True)
        for file in files:
            (self.hosts / file).parent.mkdir(exist_ok=True)
            (self.hosts / file).write_text("the user's text")

    def script(self, step: str, **changes: str) -> None:
        variables = {"OWNER": "ours", "MIRROR": "http://127.0.0.1:9340", "EXEMPT": "own.example:5000"}
        variables |= {"HOSTS": str(self.hosts), "DATA": str(self.data), "DATA_USER": str(os.getuid())}
        subprocess.run([CHART / "scripts/machine", step], env=os.environ | variables | changes, stdout=subprocess.DEVNULL, check=True)

    def tree(self) -> dict[str, str]:
        return {str(path.relative_to(self.hosts)): path.read_text() if path.is_file() else "" for path in self.hosts.rglob("*")}

    def test_users_files_are_neither_changed_nor_shadowed(self) -> None:
        for file, added in {
            "docker.io/hosts.toml": {"_default", DEFAULT, "own.example:5000", "own.example:5000/smartswitch.txt"},
            "own.example:5000/ca.crt": {"_default", DEFAULT},
            "own.example_5000_/hosts.toml": {"_default", DEFAULT},
            DEFAULT: set(),
            "_default/ca.crt": set(),
        }.items():
            with self.subTest(file):
                self.prepare(file)
                before = self.tree()
                self.script("install")
                self.assertEqual({name for name, _ in self.tree().items() ^ before.items()}, added)
                self.script("uninstall")
                self.assertEqual(self.tree(), before)
                self.assertFalse(self.data.exists())

    def test_an_upgrade_replaces_the_settings(self) -> None:
        self.prepare()
        self.script("install")
        self.script("install", MIRROR="http://127.0.0.1:19340", EXEMPT="")
        self.assertEqual(set(self.tree()), {"_default", DEFAULT})
        self.assertIn(":19340", self.tree()[DEFAULT])

    def test_another_release_removes_nothing(self) -> None:
        self.prepare()
        self.script("install")
        before = self.tree()
        self.script("uninstall", OWNER="theirs")
        self.assertEqual(self.tree(), before)
