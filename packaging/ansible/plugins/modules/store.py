#!/usr/bin/python
"""The backup store. An outage of it must not keep a member out of the cluster, so for a join, a failure is only a warning."""

from __future__ import annotations

import base64
import json
import shutil
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.machine import Refusal, Result, run, run_module, tool
from ..module_utils.paths import is_unused

DOCUMENTATION = """
module: store
short_description: Check that the member can use a backup store
description:
  - An empty directory of root is given to the group C(etcd) first. M(retcd.cluster.send) calls this module.
options:
  url: {type: str, required: true, description: The store.}
  flags: {type: list, elements: str, default: [], description: The S3 flags of etcdutl.}
  variables: {type: str, required: true, description: The environment of etcdutl as JSON in base64.}
  purpose: {type: str, required: true, choices: [bootstrap, change, join], description: C(bootstrap) needs a store without backups.}
author: The retcd authors
"""


def check(module: AnsibleModule) -> Result:
    url = module.params["url"]
    purpose = module.params["purpose"]
    if module.check_mode:
        return {"changed": False}
    is_directory = not url.startswith("s3://")
    etcdutl: list[str | Path] = ["runuser", "-u", "etcd", "--", tool("etcdutl")]
    changed = False
    try:
        if is_directory:
            # At a join, an empty directory is a share that is not mounted.
            changed = purpose != "join" and give_to_members(Path(url))
            run(*etcdutl, "check", "store", url)
        variables = json.loads(base64.b64decode(module.params["variables"]))
        listing = json.loads(run(*etcdutl, "snapshot", "list", "--write-out=json", url, *module.params["flags"], variables=variables))
    except Refusal as refusal:
        message = f"The member cannot use the backup store {url}. {str(refusal).removeprefix('runuser: ')}"
        if purpose != "join":
            raise Refusal(message) from None
        module.warn(message)
        return {"changed": changed}
    if purpose == "bootstrap" and (listing["chains"] or listing["problems"]):
        raise Refusal(
            f"No member has data, but {url} has backups, so no empty cluster is created. To get the data back, run the playbook "
            "retcd.cluster.prepare, and then `etcdutl snapshot restore --in-place` on one member. For a new cluster, use another store."
        )
    return {"changed": changed}


def give_to_members(directory: Path) -> bool:
    if not is_unused(directory):
        return False
    try:
        # The mode comes first, because other machines go on as soon as they see the owner.
        directory.chmod(0o2770)
        shutil.chown(directory, "etcd", "etcd")
    except PermissionError:
        # As on NFS. The check that follows says whether that matters.
        return False
    return True


if __name__ == "__main__":
    ARGUMENTS = {
        "url": {"type": "str", "required": True},
        "flags": {"type": "list", "elements": "str", "default": []},
        # JSON in base64, because Ansible would hide each plain value wherever it occurs in a message.
        "variables": {"type": "str", "required": True, "no_log": True},
        "purpose": {"type": "str", "required": True, "choices": ["bootstrap", "change", "join"]},
    }
    run_module(ARGUMENTS, check)
