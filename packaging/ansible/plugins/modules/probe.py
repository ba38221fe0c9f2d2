#!/usr/bin/python
"""Only a file that one machine writes and the others see proves that they share a directory. Equal mount points do not."""

from __future__ import annotations

import os
import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.machine import PROBE_PREFIX, Refusal, Result, run_module

DOCUMENTATION = """
module: probe
short_description: Write, find or delete an empty file in the backup directory
description:
  - The result C(is_found) says whether this machine sees the file.
options:
  directory: {type: str, required: true, description: The backup directory.}
  token: {type: str, required: true, description: The end of the file's name.}
  state: {type: str, required: true, choices: [written, found, absent], description: C(found) only looks.}
author: The retcd authors
"""

# Some network file systems cache a directory's entries.
CACHE_SECONDS = 5


def probe(module: AnsibleModule) -> Result:
    directory = Path(module.params["directory"])
    path = directory / (PROBE_PREFIX + module.params["token"])
    try:
        return change(path, module.params["state"])
    except PermissionError:
        # NFS takes root for nobody.
        owner = directory.stat()
        os.setegid(owner.st_gid)
        os.seteuid(owner.st_uid)
    try:
        return change(path, module.params["state"])
    except PermissionError:
        raise Refusal(f"Neither root nor the owner of {directory} can use it on this machine. Give it to the group 2379.") from None
    finally:
        os.seteuid(0)
        os.setegid(0)


def change(path: Path, state: str) -> Result:
    if state == "written":
        path.touch()
    elif state == "absent":
        # Also those of an interrupted run.
        for old in path.parent.glob(f"{PROBE_PREFIX}*"):
            old.unlink(missing_ok=True)
    deadline = time.monotonic() + CACHE_SECONDS
    while state == "found" and path.name not in os.listdir(path.parent) and time.monotonic() < deadline:
        time.sleep(0.5)
    return {"changed": False, "is_found": path.exists()}


if __name__ == "__main__":
    ARGUMENTS = {
        "directory": {"type": "str", "required": True},
        "token": {"type": "str", "required": True},
        "state": {"type": "str", "required": True, "choices": ["written", "found", "absent"]},
    }
    run_module(ARGUMENTS, probe)
