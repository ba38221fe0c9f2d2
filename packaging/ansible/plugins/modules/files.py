#!/usr/bin/python
"""A member's files. One call for all of them is many times faster than the module copy."""

from __future__ import annotations

import base64
import shutil
import signal
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import foreign, machine
from ..module_utils.machine import CONF, RUNTIME, Refusal, Result

DOCUMENTATION = """
module: files
short_description: Write files that only root and the member can read
description:
  - M(retcd.cluster.send) calls it, so that no secret is an argument of a task.
  - It also restores the owner and the mode of the files and of their directories.
options:
  files: {type: dict, required: true, description: The content of each path in base64.}
  data_dirs: {type: list, elements: str, default: [], description: Directories to create for the member.}
  adopted_dirs: {type: list, elements: str, default: [], description: The data of a foreign member. It is stopped first.}
  is_shared: {type: bool, default: false, description: Another tool may write to the same directories. They keep their owners.}
  reload: {type: bool, default: false, description: Reloads the runtime file. The old files come back if the member refuses it.}
author: The retcd authors
"""


def write_files(module: AnsibleModule) -> Result:
    new = {Path(path): base64.b64decode(content) for path, content in module.params["files"].items()}
    old = {path: machine.read(path) for path in new if machine.read(path) != new[path] or module.params["adopted_dirs"]}
    directories = sorted({machine.ETC, *(path.parent for path in new)})
    managed = [*new, *([] if module.params["is_shared"] else directories)]
    wrong = [path for path in managed if path not in old and machine.has_wrong_permissions(path)]
    diff = [describe(path, old[path], new[path]) for path in old]
    diff += [{"prepared": f"restore the owner and the mode of {path}\n"} for path in wrong]
    result = {"changed": bool(diff), "diff": diff}
    if module.check_mode:
        return result

    # The end of the SSH connection must not come between the files and the reload.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    if module.params["adopted_dirs"]:
        foreign.retire(module.params["adopted_dirs"])
    for directory in directories:
        if module.params["is_shared"]:
            directory.mkdir(exist_ok=True)
            continue
        directory.mkdir(parents=True, exist_ok=True)
        shutil.chown(directory, "root", "etcd")
        directory.chmod(machine.DIRECTORY_MODE)
    for name in module.params["data_dirs"]:
        Path(name).mkdir(0o700, parents=True, exist_ok=True)
        shutil.chown(name, "etcd", "etcd")
    # A new file instead of chown, which would follow a link to a file of somebody else.
    for path, content in new.items():
        if path in old or path in wrong:
            machine.write(path, content)
    if module.params["reload"] and RUNTIME in old:
        try:
            machine.Etcdctl()("config", "reload")
        except Refusal as refusal:
            for path, content in old.items():
                machine.write(path, content)
            raise Refusal(f"The member keeps its old settings. {refusal}") from None
    return result


def describe(path: Path, old: bytes, new: bytes) -> Result:
    if path not in (CONF, RUNTIME):
        return {"prepared": f"write {path}\n"}
    return {"before_header": str(path), "after_header": str(path), "before": without_secrets(old), "after": without_secrets(new)}


def without_secrets(content: bytes) -> str:
    lines = []
    for line in content.decode(errors="replace").splitlines():
        name, sign, value = line.partition("=")
        lines.append(f"{name}=********\n" if sign and machine.is_secret(name, value) else f"{line}\n")
    return "".join(lines)


if __name__ == "__main__":
    ARGUMENTS = {
        "files": {"type": "dict", "required": True, "no_log": True},
        "data_dirs": {"type": "list", "elements": "str", "default": []},
        "adopted_dirs": {"type": "list", "elements": "str", "default": []},
        "is_shared": {"type": "bool", "default": False},
        "reload": {"type": "bool", "default": False},
    }
    machine.run_module(ARGUMENTS, write_files)
