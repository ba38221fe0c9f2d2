#!/usr/bin/python
"""The cluster's list of members."""

from __future__ import annotations

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.machine import Etcdctl, Result, retry, run_module

DOCUMENTATION = """
module: membership
short_description: Give a member a new peer URL, or remove it
description:
  - The cluster refuses a removal that would cost its quorum.
options:
  id: {type: str, required: true, description: The member's ID in hex.}
  peer_url: {type: str, description: The new URL. Without one the member is removed.}
  endpoints: {type: list, elements: str, required: true, description: The members to ask.}
author: The retcd authors
"""

# The cluster accepts a change only when its members have been connected for five seconds.
CHANGE_SECONDS = 30


def change(module: AnsibleModule) -> Result:
    etcdctl = Etcdctl(module.params["endpoints"])
    member = module.params["id"]

    def attempt() -> None:
        if module.params["peer_url"]:
            etcdctl("member", "update", member, f"--peer-urls={module.params['peer_url']}")
        # An attempt that timed out may have worked.
        elif any(row["ID"] == int(member, 16) for row in etcdctl.members()):
            etcdctl("member", "remove", member)

    if not module.check_mode:
        retry(CHANGE_SECONDS, attempt)
    return {"changed": True}


if __name__ == "__main__":
    ARGUMENTS = {
        "id": {"type": "str", "required": True},
        "peer_url": {"type": "str"},
        "endpoints": {"type": "list", "elements": "str", "required": True},
    }
    run_module(ARGUMENTS, change)
