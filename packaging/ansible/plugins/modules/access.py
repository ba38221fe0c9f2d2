#!/usr/bin/python
"""Users and roles. A role gets its permissions last, so one that has some but no user is not from an interrupted run."""

from __future__ import annotations

import base64
import os

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.machine import Etcdctl, Result, run_module

DOCUMENTATION = """
module: access
short_description: Turn on authentication, and give the applications access
description:
  - Each application gets a user, and a role with exactly its prefixes. Other users and roles are left alone.
  - If a role has permissions but has lost its user, somebody has locked that application out, and it stays so.
options:
  enable: {type: bool, default: false, description: Turns on authentication.}
  applications: {type: list, elements: dict, default: [], description: As in C(retcd_applications).}
author: The retcd authors
"""

Command = list[str]
PERMISSION_TYPES = ["read", "write", "readwrite"]


def grant(module: AnsibleModule) -> Result:
    etcdctl = Etcdctl()
    if module.check_mode and not (etcdctl.is_root and etcdctl.serving()):
        return {"changed": module.params["enable"] or bool(module.params["applications"])}
    users = etcdctl.json("user", "list").get("users", [])
    roles = etcdctl.json("role", "list").get("roles", [])
    commands: list[Command] = []
    if not etcdctl.json("auth", "status").get("enabled"):
        if module.params["enable"]:
            commands += [] if "root" in users else [["user", "add", "root", "--no-password"]]
            commands.append(["auth", "enable"])
        else:
            module.warn("Authentication is off, so each client certificate allows everything. To turn it on: etcdctl auth enable")

    for application in module.params["applications"]:
        name = application["name"]
        permissions = etcdctl.json("role", "get", name).get("perm", []) if name in roles else []
        has_role = name in users and name in etcdctl.json("user", "get", name).get("roles", [])
        if permissions and not has_role:
            module.warn(f"{name} is locked out, and stays so. To let it back in, run `etcdctl role delete {name}`, and this playbook.")
            continue
        commands += [] if name in roles else [["role", "add", name]]
        commands += [] if name in users else [["user", "add", name, "--no-password"]]
        commands += [] if has_role else [["user", "grant-role", name, name]]
        commands += change_permissions(application, permissions)

    if not module.check_mode:
        for command in commands:
            etcdctl(*command)
    return {"changed": bool(commands), "diff": {"prepared": "\n".join(ascii(" ".join(command))[1:-1] for command in commands)}}


def change_permissions(application: Result, permissions: list[Result]) -> list[Command]:
    """Grants come before revocations, so that a key that is in both an old and a new prefix stays accessible."""
    name = application["name"]
    present = {}
    for row in permissions:
        present[base64.b64decode(row["key"]), base64.b64decode(row.get("range_end", ""))] = PERMISSION_TYPES[row.get("permType", 0)]
    wanted = {prefix.encode(): kind for kind in ["read", "readwrite"] for prefix in application[kind]}
    commands = []
    for prefix, kind in wanted.items():
        # UTF-8 has no byte 0xff, so the last byte can always grow.
        end = prefix[:-1] + bytes([prefix[-1] + 1])
        if present.pop((prefix, end), None) != kind:
            commands.append(["role", "grant-permission", "--prefix", "--", name, kind, os.fsdecode(prefix)])
    for key, end in present:
        flags = ["--from-key"] if end == b"\0" else []
        keys = [key.strip(b"\0")] if end in (b"", b"\0") else [key, end]
        commands.append(["role", "revoke-permission", *flags, "--", name, *map(os.fsdecode, keys)])
    return commands


if __name__ == "__main__":
    run_module({"enable": {"type": "bool", "default": False}, "applications": {"type": "list", "elements": "dict", "default": []}}, grant)
