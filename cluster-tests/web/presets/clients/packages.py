"""Package managers."""

import subprocess
from pathlib import Path

from hosts.archives import jar
from sandbox import CACHE, expect

from clients import Machine

# The line of a script that puts helm and conda into the PATH.
CONDA_FORGE = f"PATH='{CACHE}/conda-forge/bin':$PATH"


def pip(machine: Machine) -> None:
    install = f"python3 -m pip install --disable-pip-version-check --retries 0 --target site {machine.sample}"
    machine.run(machine.settings.of("PIP_INDEX_URL"), f"PIP_CONFIG_FILE=/dev/null {install}")
    machine.expect_payload(f"site/{machine.sample}/data")


def uv(machine: Machine) -> None:
    machine.run(machine.settings.of("UV_DEFAULT_INDEX"), f"UV_HTTP_RETRIES=0 uv pip install --no-config --target site {machine.sample}")
    machine.expect_payload(f"site/{machine.sample}/data")


def npm(machine: Machine) -> None:
    machine.write("package.json", "{}")
    install = f"npm install --fetch-retries=0 --no-update-notifier --globalconfig=/dev/null @team/{machine.sample}"
    machine.run(machine.settings.of("npm_config_registry"), install)
    machine.expect_payload(f"node_modules/@team/{machine.sample}/data")
    node = machine.settings.find("npm_config_registry=http://([^/]+)")
    expect(node not in machine.read("package-lock.json"), "package-lock.json names the node")


def cargo(machine: Machine) -> None:
    # rustup would find no toolchain in the machine's empty home.
    toolchain = subprocess.check_output(["rustc", "--print", "sysroot"], cwd=Path(__file__).parent, text=True).strip()
    machine.write(".cargo/config.toml", machine.settings.of("cargo"))
    machine.write("app/Cargo.toml", f'[package]\nname = "app"\nedition = "2021"\n[dependencies]\n{machine.sample} = "1"')
    machine.write("app/src/lib.rs", "")
    machine.run("cd app", f"PATH='{toolchain}/bin':$PATH CARGO_NET_RETRY=0 cargo fetch")
    machine.expect_payload(".cargo/registry/src/*/*/data")


def go(machine: Machine) -> None:
    module = f"team.example/{machine.sample}@v1.0.0"
    # Telemetry would leave a process that writes to the home folder.
    machine.write(".config/go/telemetry/mode", "off")
    machine.run(machine.settings.of("GOPROXY"), f"GOSUMDB=off GOTOOLCHAIN=local go mod download {module}")
    machine.expect_payload(f"go/pkg/mod/{module}/data")


def maven(machine: Machine) -> None:
    """Pulls the sample as a build extension, because Maven needs no plugin for that."""
    coordinates = "<groupId>team</groupId><artifactId>{}</artifactId><version>1.0.0</version>".format
    build = f"<build><extensions><extension>{coordinates(machine.sample)}</extension></extensions></build>"
    machine.write("pom.xml", f"<project><modelVersion>4.0.0</modelVersion>{coordinates('app')}{build}</project>")
    machine.write(".m2/settings.xml", f"<settings><mirrors>{machine.settings.of('Maven')}</mirrors></settings>")
    machine.write("global.xml", "<settings/>")
    machine.run('MAVEN_OPTS="-Duser.home=$HOME -XX:TieredStopAtLevel=1" mvn -q -B --strict-checksums -gs global.xml validate')
    machine.expect_file(".m2/repository/team/*/1.0.0/*.jar", jar(machine.sample))


def apt(machine: Machine) -> None:
    # With a root folder of its own, apt reads none of the real machine's sources and settings.
    machine.write("apt.conf", f'Dir "{machine.home}";\nAPT::Sandbox::User "";\nAcquire::Retries "0";')
    machine.write("etc/apt/apt.conf.d/90smartswitch", machine.settings.of("apt"))
    machine.write("etc/apt/sources.list", f"deb [trusted=yes] http://deb.debian.org/{machine.sample}/ ./")
    machine.run(
        "export APT_CONFIG=apt.conf",
        "mkdir -p var/lib/apt/lists var/cache/apt etc/apt/preferences.d",
        "apt-get update --error-on=any",
        f"apt-get download {machine.sample}",
    )
    machine.expect_payload("*.deb")


def helm(machine: Machine) -> None:
    repository = machine.settings.find(r"helm repo add (\S+)")
    machine.run(CONDA_FORGE, machine.settings.of("helm"), f"helm pull --untar {repository}/{machine.sample}")
    machine.expect_payload(f"{machine.sample}/data")


def conda(machine: Machine) -> None:
    setting = machine.settings.of("CONDA_CHANNELS").replace("/CHANNEL", f"/{machine.sample}")
    variables = "CONDA_PKGS_DIRS=~/packages CONDA_REMOTE_MAX_RETRIES=0"
    machine.run(CONDA_FORGE, setting, f"{variables} conda create --quiet --yes --prefix ~/app {machine.sample}")
    machine.expect_payload("app/data")
