"""The script that writes and removes containerd's mirror settings, on folders that already have users' files."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from .rendering import CHART

PUBLIC = "docker.io/hosts.toml"
PRIVATE = "corp.example:5000/hosts.toml"
DEFAULT = "_default/hosts.toml"
EXEMPTION = "own.example/smartswitch.txt"
HOSTS = "docker.io corp.example:5000"
WITH_PATTERN = f"_default {HOSTS}"


class MachineFiles(unittest.TestCase):
    def prepare(self, *files: str) -> None:
        """Creates the folders `hosts` and `later` of a config_path, with files of the user."""
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in "hosts", "later", "data":
            (self.root / folder).mkdir()
        for file in files:
            (self.root / file).parent.mkdir(exist_ok=True)
            (self.root / file).write_text("the user's text")

    def script(self, step: str, mirrored: str = HOSTS, **changes: str) -> None:
        variables = {"OWNER": "ours", "MIRROR": "http://127.0.0.1:9340", "MIRRORED": mirrored, "EXEMPT": "own.example"}
        variables |= {"HOSTS": f"{self.root}/hosts", "LATER_HOSTS": f"{self.root}/later"}
        variables |= {"DATA": f"{self.root}/data", "DATA_USER": str(os.getuid())}
        subprocess.run([CHART / "scripts/machine", step], env=os.environ | variables | changes, stdout=subprocess.DEVNULL, check=True)

    def tree(self) -> dict[Path, str]:
        paths = [*(self.root / "hosts").rglob("*"), *(self.root / "later").rglob("*")]
        return {path: path.read_text() if path.is_file() else "" for path in paths}

    def managed(self) -> set[str]:
        return {str(path.relative_to(self.root / "hosts")) for path, text in self.tree().items() if text.startswith("# Managed by ours.")}

    def test_users_files_are_neither_changed_nor_hidden(self) -> None:
        for file, mirrored, added in [
            ("later/other.example/ca.crt", HOSTS, {PUBLIC, PRIVATE}),
            ("later/other.example/ca.crt", WITH_PATTERN, {PUBLIC, PRIVATE}),
            ("later/corp.example:5000/ca.crt", HOSTS, {PUBLIC}),
            ("later/_default/hosts.toml", HOSTS, set()),
            ("hosts/docker.io/hosts.toml", WITH_PATTERN, {PRIVATE, DEFAULT, EXEMPTION}),
            ("hosts/corp.example:5000/ca.crt", HOSTS, {PUBLIC}),
            ("hosts/corp.example_5000_/hosts.toml", HOSTS, {PUBLIC}),
            ("hosts/own.example/ca.crt", WITH_PATTERN, {PUBLIC, PRIVATE, DEFAULT}),
            ("hosts/_default/hosts.toml", HOSTS, set()),
            ("hosts/_default/ca.crt", WITH_PATTERN, set()),
        ]:
            with self.subTest(file=file, mirrored=mirrored):
                self.prepare(file)
                before = self.tree()
                for _ in range(2):
                    self.script("install", mirrored)
                    self.assertEqual(self.managed(), added)
                    self.assertLessEqual(before.items(), self.tree().items())
                self.script("uninstall")
                self.assertEqual(self.tree(), before)
                self.assertFalse((self.root / "data").exists())

    def test_an_upgrade_replaces_the_settings_and_removes_unlisted_folders(self) -> None:
        self.prepare()
        self.script("install", WITH_PATTERN)
        self.script("install", "docker.io own.example", MIRROR="http://127.0.0.1:19340", EXEMPT="")
        self.assertEqual(self.managed(), {PUBLIC, "own.example/hosts.toml"})
        self.assertEqual(sorted(os.listdir(self.root / "hosts")), ["docker.io", "own.example"])
        self.assertIn(":19340", (self.root / "hosts" / PUBLIC).read_text())
        self.script("install", "_default")
        self.assertEqual(self.managed(), {DEFAULT, EXEMPTION})

    def test_the_mirror_gives_way_to_a_new_certificate(self) -> None:
        self.prepare()
        self.script("install")
        (self.root / "hosts/corp.example:5000/ca.crt").touch()
        self.script("install")
        self.assertEqual(self.managed(), {PUBLIC})

    def test_a_link_to_a_mirrored_folder_keeps_the_mirror(self) -> None:
        self.prepare()
        self.script("install")
        (self.root / "hosts/index.docker.io").symlink_to("docker.io")
        self.script("install")
        self.assertTrue((self.root / "hosts" / PUBLIC).exists())

    def test_another_release_changes_nothing(self) -> None:
        self.prepare()
        self.script("install")
        before = self.tree()
        for step in "install", "uninstall":
            self.script(step, OWNER="theirs")
            self.assertEqual(self.tree(), before)
