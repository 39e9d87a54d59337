"""An Ansible module that waits until the host's node meets a condition, and fails with the reasons if it does not.

`condition` is one of:
  answers   The admin server answers.
  may_stop  The directory keeps its quorum without the node.
  serves    All parts serve, except for `ignored_parts`, and the node is registered in a directory that works.

The result has `problems`, and the names of their parts in `unwell_parts`. After a success, `has_directory` tells whether the node
runs with [directory]. Servers that are down cause only warnings.
"""

import json
import time
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from ansible.module_utils import smartswitch_health as health
from ansible.module_utils.basic import AnsibleModule

ADMIN = "127.0.0.1:9311"
# A request for the directory's state takes some seconds if peers are silent.
REQUEST_TIMEOUT_S = 30
POLL_INTERVAL_S = 0.5


def request(path: str) -> health.Json:
    connection = HTTPConnection(ADMIN, timeout=REQUEST_TIMEOUT_S)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != HTTPStatus.OK:
            raise HTTPException(response.read().decode(errors="replace").strip())
        return json.load(response)
    finally:
        connection.close()


def find_problems(condition: str, status: health.Json) -> list[health.Problem]:
    if condition == "answers":
        return []
    has_directory = bool(status.get("directory"))
    if condition == "may_stop":
        return list(health.quorum_problems(request("/api/directory"))) if has_directory else []
    problems = list(health.part_problems(status))
    if has_directory:
        problems += health.directory_problems(request("/api/directory"))
    return problems


def main() -> None:
    arguments = {
        "condition": {"choices": ["answers", "may_stop", "serves"], "required": True},
        "timeout_s": {"type": "int", "required": True},
        "ignored_parts": {"type": "list", "elements": "str", "default": []},
    }
    module = AnsibleModule(arguments, supports_check_mode=True)
    deadline = time.monotonic() + module.params["timeout_s"]
    while True:
        try:
            status = request("/api/status")
            found = find_problems(module.params["condition"], status)
        except (OSError, HTTPException, ValueError) as error:
            found = [health.Problem("admin", f"a request to {ADMIN} failed: {error}; see `journalctl -u smartswitch`")]
        problems = [problem for problem in found if not problem.is_external and problem.part not in module.params["ignored_parts"]]
        if not problems or time.monotonic() >= deadline:
            break
        time.sleep(POLL_INTERVAL_S)

    for problem in found:
        if problem.is_external:
            module.warn(str(problem))
    result = {"problems": [str(problem) for problem in problems], "unwell_parts": sorted({problem.part for problem in problems})}
    if problems:
        module.fail_json(msg="The node is not ready. `problems` has the reasons.", **result)
    module.exit_json(has_directory=bool(status.get("directory")), **result)


if __name__ == "__main__":
    main()
