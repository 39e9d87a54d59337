"""An operator's inventory, the package, and runs of `site.yml`."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from ..rig.expectations import expect
from .machines import LAB, ROOT, SCRATCH, run

FOLDER = SCRATCH / "racks"
PACKAGE = SCRATCH / "smartswitch.deb"
SITE = ROOT / "ops/ansible/site.yml"
ANSIBLE = ["ansible-playbook", "-i", str(FOLDER)]


def pack(binary: Path, package: Path) -> None:
    run("env", "COMPRESSION=none", ROOT / "ops/package/build", binary, package)


def write(name: str, content: object) -> None:
    file = FOLDER / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(content, indent=2))


def write_connection() -> None:
    """Tells the inventory how to reach the hosts."""
    variables = {
        "ansible_ssh_common_args": f"-F {LAB}/ssh",
        "ansible_control_path_dir": str(SCRATCH),
        "ansible_pipelining": True,
        "ansible_python_interpreter": "/usr/bin/python3",
    }
    write("group_vars/all/connection.json", variables)


def prepare(binary: Path) -> None:
    """Packs the binary, and tells the inventory where it is and how to reach the hosts."""
    pack(binary, PACKAGE)
    write_connection()
    write("group_vars/all/package.json", {"smartswitch_package": str(PACKAGE), "smartswitch_program": str(binary.resolve())})


def copy_example(binary: Path) -> None:
    """Takes the example as it is, but with small caches, because all hosts share one machine."""
    shutil.copytree(ROOT / "ops/ansible/switches.example", FOLDER)
    prepare(binary)
    write("group_vars/all/sizes.json", {"smartswitch_config_host": {"content": {"memory": "256MiB", "capacity": "1GiB"}}})


def edit(name: str, old: str, new: str, count: int = -1) -> None:
    """Replaces the first `count` occurrences of `old`, or all of them."""
    text = (FOLDER / name).read_text()
    expect(old in text, f"{name} lacks `{old}`")
    (FOLDER / name).write_text(text.replace(old, new, count))


def append(name: str, text: str) -> None:
    with open(FOLDER / name, "a") as file:
        file.write(text)


def play(*options: str, failing: tuple[str, ...] = (), playbook: Path = SITE) -> str:
    """Runs the playbook, and returns its output. It must fail for exactly the hosts in `failing`, and show no key."""
    print(playbook.name, *options, flush=True)
    log = SCRATCH / "site.log"
    with open(log, "w") as file:
        environment = os.environ | {"ANSIBLE_NOCOLOR": "1", "ANSIBLE_ROLES_PATH": str(SITE.parent / "roles"), "LC_ALL": "C.UTF-8"}
        command = [*ANSIBLE, playbook, *options]
        result = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file, check=False)
    output = log.read_text()
    failed = tuple(re.findall(r"^(\S+) +: ok=.*(?:unreachable|failed)=[1-9]", output, re.MULTILINE))
    expect(failed == failing, f"{output}\nthe playbook has failed for {failed}, and should for {failing}")
    expect(bool(result.returncode) == bool(failing), f"{output}\nthe playbook has exited with {result.returncode}")
    expect("PRIVATE KEY" not in output, "the playbook has printed a private key")
    expect("to parse" not in output, f"{output}\nAnsible has taken other files for inventories")
    return output
