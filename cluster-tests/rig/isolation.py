"""Gives a test its own network, mounts and processes, and a folder in `--folder`."""

import shutil
import signal
import subprocess
import sys
import tempfile


def isolate(name: str, timeout_s: float) -> int:
    """Runs this program again in namespaces without names. All processes, mounts and interfaces end with it, however it ends."""
    folder = tempfile.mkdtemp(prefix=f"smartswitch-{name}-")
    unshare = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    # Ctrl-C reaches the test too, which then prints its report.
    signal.signal(signal.SIGINT, lambda *_: None)
    command = [*unshare, sys.executable, "-uB", *sys.orig_argv[1:], "--folder", folder]
    status = subprocess.run(command, check=False, timeout=timeout_s).returncode
    if status:
        print(f"The configurations and the logs are in {folder}")
    else:
        shutil.rmtree(folder)
    return status
