"""Clients of the Hugging Face hub."""

from dataclasses import dataclass

from ...sandbox import CACHE
from ..hosts.hub import COMMIT, WEIGHTS, files, small_file_location
from . import PYTHON_CLIENTS, Machine

JAVASCRIPT = """
const { downloadFile, listFiles } = require("@huggingface/hub");
const { writeFile } = require("node:fs/promises");
const model = { repo: process.argv[2], hubUrl: process.env.HF_ENDPOINT };
(async () => {
  for await (const { path } of listFiles({ ...model, recursive: true })) {
    const file = await downloadFile({ ...model, path });
    await writeFile(path, Buffer.from(await file.arrayBuffer()));
  }
})();
"""


@dataclass
class HuggingfaceHub:
    """The Python client. It downloads a snapshot, or each file from `main`."""

    owner: str = "team"
    by_file: bool = False
    # From its second start on, a program has the files and sends only HEAD.
    starts: int = 1

    def __call__(self, machine: Machine) -> None:
        repository = f"{self.owner}/{machine.sample}"
        calls = [f"hub.snapshot_download({repository!r})"]
        if self.by_file:
            calls = [f"hub.hf_hub_download({repository!r}, {name!r})" for name in files(repository)]
        # The client would pause between its retries.
        machine.write("pull.py", "\n".join(["import time, huggingface_hub as hub", "time.sleep = lambda _: None", *calls * self.starts]))
        variables = "HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_PROGRESS_BARS=1"
        machine.run(PYTHON_CLIENTS, machine.settings.of("HF_ENDPOINT"), f"{variables} python3 pull.py")
        for name, data in files(repository).items():
            machine.expect_file(f".cache/huggingface/hub/*/snapshots/{COMMIT}/{name}", data)


def javascript(machine: Machine) -> None:
    repository = f"team/{machine.sample}"
    machine.write("pull.cjs", JAVASCRIPT)
    machine.run(machine.settings.of("HF_ENDPOINT"), f"NODE_PATH='{CACHE}/hub-js/node_modules' node pull.cjs {repository}")
    for name, data in files(repository).items():
        machine.expect_file(name, data)


def gets_no_gated_file(machine: Machine) -> None:
    """Asks without a token for each URL at which the owner of the token may have read a file."""
    repository, setting = f"gated/{machine.sample}", machine.settings.of("HF_ENDPOINT")
    for name in files(repository):
        for revision in ["main", COMMIT]:
            path = f"/{repository}/resolve/{revision}/{name}"
            machine.expect_refusal(setting, f"$HF_ENDPOINT{path}")
            if name != WEIGHTS:
                machine.expect_refusal(setting, f"$HF_ENDPOINT{small_file_location(path, repository, name)}")
