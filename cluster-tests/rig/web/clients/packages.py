"""Package managers."""

import subprocess
from pathlib import Path

from ...expectations import expect
from ...sandbox import CACHE
from ..hosts import checksums
from ..hosts.archives import jar
from . import Machine

# The line of a script that puts helm, conda, micromamba and pixi into the PATH.
CONDA_FORGE = f"PATH='{CACHE}/conda-forge/bin':$PATH"
# The line of a script that puts pnpm and Yarn into the PATH.
NPM_CLIENTS = f"PATH='{CACHE}/npm-clients/node_modules/.bin':$PATH"


def pip(machine: Machine) -> None:
    pip_install(machine, machine.settings.of("PIP_INDEX_URL").replace("BUILD", "cu130"))


def pip_at_mirror_root(machine: Machine) -> None:
    """Uses the index URL that earlier releases printed for a folder of PyTorch's host."""
    root = machine.settings.find(r"PIP_INDEX_URL=(\S+/)_link/")
    pip_install(machine, f"export PIP_INDEX_URL={root}")


def pip_install(machine: Machine, setting: str) -> None:
    install = f"python3 -m pip install --disable-pip-version-check --retries 0 --target site {machine.sample}"
    machine.run(setting, f"PIP_CONFIG_FILE=/dev/null {install}")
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


def pnpm(machine: Machine) -> None:
    machine.write("package.json", "{}")
    variables = "pnpm_config_fetch_retries=0 pnpm_config_update_notifier=false"
    machine.run(NPM_CLIENTS, machine.settings.of("pnpm 11"), f"{variables} pnpm add @team/{machine.sample}")
    machine.expect_payload(f"node_modules/@team/{machine.sample}/data")
    node = machine.settings.find("http://([^:]+)")
    expect(node not in machine.read("pnpm-lock.yaml"), "pnpm-lock.yaml names the node")


def yarn(machine: Machine) -> None:
    machine.write("package.json", "{}")
    variables = "YARN_HTTP_RETRY=0 YARN_ENABLE_TELEMETRY=0 YARN_NODE_LINKER=node-modules"
    machine.run(NPM_CLIENTS, machine.settings.of("Yarn"), f"{variables} yarn add @team/{machine.sample}")
    machine.expect_payload(f"node_modules/@team/{machine.sample}/data")
    node = machine.settings.find("http://([^:]+)")
    expect(node not in machine.read("yarn.lock"), "yarn.lock names the node")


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
    # The bare name of the database stands for Google's key, with which the mock cannot sign.
    setting = machine.settings.of("GOPROXY").replace(f'"{checksums.NAME} ', f'"{checksums.verifier_key()} ')
    machine.run(setting, f"GOTOOLCHAIN=local go mod download {module}")
    expect((machine.home / "go/pkg/sumdb" / checksums.NAME / "latest").exists(), "go has not used the checksum database")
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
    machine.write(".condarc", machine.settings.of(".condarc"))
    variables = "CONDA_PKGS_DIRS=~/packages CONDA_REMOTE_MAX_RETRIES=0"
    # The installation has conda-forge as a further channel, which the mock lacks.
    channel = f"--override-channels --channel {machine.sample}"
    machine.run(CONDA_FORGE, f"{variables} conda create --quiet --yes --prefix ~/app {channel} {machine.sample}")
    machine.expect_payload("app/data")


def micromamba(machine: Machine) -> None:
    machine.write(".condarc", machine.settings.of("micromamba"))
    machine.write("environment.yml", f"channels: [{machine.sample}]\ndependencies: [{machine.sample}]")
    variables = "MAMBA_ROOT_PREFIX=~/mamba MAMBA_MAX_RETRIES=0"
    machine.run(CONDA_FORGE, f"{variables} micromamba create --quiet --yes --prefix ~/app --file environment.yml")
    machine.expect_payload("app/data")


def pixi(machine: Machine) -> None:
    machine.write(".pixi/config.toml", machine.settings.of(".pixi/config.toml"))
    machine.run(CONDA_FORGE, f"pixi init --channel {machine.sample} app", "cd app", f"pixi add {machine.sample}")
    machine.expect_payload("app/.pixi/envs/default/data")
    node = machine.settings.find("http://([^:]+)")
    expect(node not in machine.read("app/pixi.lock"), "pixi.lock names the node")
