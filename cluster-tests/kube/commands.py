"""Runs programs. A program that fails or hangs fails the check."""

import json
import subprocess
from pathlib import Path
from typing import Any

from ..rig.expectations import Failure, expect

# Maximum time for a command, or for the cluster to reach a state. The machine may be busy.
TIMEOUT_S = 300


def run(*command: str | Path, stdin: str = "") -> str:
    try:
        result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S + 30, check=False)
    except subprocess.TimeoutExpired as timeout:
        raise Failure(str(timeout)) from timeout
    expect(result.returncode == 0, f"{' '.join(map(str, command))}:\n{result.stdout}{result.stderr}")
    return result.stdout


def get(*arguments: str) -> Any:
    """Returns the JSON of `kubectl get`."""
    return json.loads(run("kubectl", "get", "--output=json", *arguments))
