#!/usr/bin/python
"""Makes the users and roles equal to the inventory's entries.

Each entry has an empty role that nobody holds, `MARK` with its name. By that, a later run knows a deleted entry, also after a restore, and
after somebody has deleted its user and created it again. A user is created before its role, and the role gets its permissions last. So an
interrupted run never looks like a lock-out. Ending an entry's access can be undone, because its certificate stays.
"""

from __future__ import annotations

import base64
import os
from dataclasses import dataclass, field

from ansible.module_utils.basic import AnsibleModule

from ..module_utils.machine import DIGEST, MARK, Etcdctl, Refusal, Result, own_settings, run_module

DOCUMENTATION = """
module: access
short_description: Turn on authentication, and give applications and people their access
description:
  - Each entry gets a user with exactly its roles, and a role with exactly its prefixes. The user of a deleted entry is deleted.
  - Users that were never in the inventory are left alone.
  - If a role has lost its user, somebody has locked that entry out, and it stays so.
options:
  enable: {type: bool, default: false, description: Turns on authentication.}
  root_user: {type: str, default: root, description: The user in the members' certificates for the role C(root).}
  why_keep: {type: str, required: true, description: Why the users of missing entries must stay. If it is empty they are deleted.}
  written: {type: dict, default: {}, description: The place of each entry in the inventory's files. Such an entry is not deleted.}
  applications: {type: list, elements: dict, default: [], description: As in C(retcd_applications).}
author: The retcd authors
"""

Command = list[str]
PERMISSION_TYPES = ["read", "write", "readwrite"]


@dataclass
class Changes:
    commands: list[Command] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    # These fail the run, but only after the commands: a mistake in one entry must not keep another's access open.
    mistakes: list[str] = field(default_factory=list)


def grant(module: AnsibleModule) -> Result:
    etcdctl, entries = Etcdctl(), module.params["applications"]
    if module.check_mode and not (DIGEST in own_settings() and etcdctl.serving()):
        return {"changed": module.params["enable"] or bool(entries)}
    users = {name: etcdctl.json("user", "get", "--", name).get("roles", []) for name in etcdctl.json("user", "list").get("users", [])}
    roles = {name: etcdctl.json("role", "get", "--", name).get("perm", []) for name in etcdctl.json("role", "list").get("roles", [])}
    changes = Changes()
    if not etcdctl.json("auth", "status").get("enabled"):
        if module.params["enable"]:
            changes.commands += enable(module.params["root_user"], users)
        else:
            module.warn(
                "Authentication is off, so each client certificate allows everything. Before you run `etcdctl auth enable`, give each "
                f"client a user, and give the user {module.params['root_user']} the role root."
            )
    end_access(changes, module.params, users, roles)
    plan(changes, entries, users, roles)

    for warning in changes.warnings:
        module.warn(warning)
    if not module.check_mode:
        for command in changes.commands:
            etcdctl(*command)
    if changes.mistakes:
        raise Refusal(" ".join(changes.mistakes))
    lines = (ascii(" ".join(command))[1:-1] for command in changes.commands)
    return {"changed": bool(changes.commands), "diff": {"prepared": "\n".join(lines)}}


def enable(root_user: str, users: dict[str, list[str]]) -> list[Command]:
    commands = [["user", "add", "--no-password", "--", name] for name in sorted({"root", root_user} - set(users))]
    if root_user != "root":
        commands.append(["user", "grant-role", "--", root_user, "root"])
    return [*commands, ["auth", "enable"]]


def end_access(changes: Changes, params: Result, users: dict[str, list[str]], roles: dict[str, list[Result]]) -> None:
    """Deletes the users and roles of deleted entries, also from `users` and `roles`."""
    marked = {role.removeprefix(MARK) for role in roles if role.startswith(MARK)}
    held_by_others = {role for name, held in users.items() if name not in marked for role in held}
    for name in sorted(marked - {entry["name"] for entry in params["applications"]}):
        rights = [repr(base64.b64decode(row["key"]))[1:] for row in roles.get(name, [])]
        rights += [f"the role {role}" for role in users.get(name, []) if role != name]
        access = f"the access of {name} ({', '.join(rights)})"
        if name in params["written"]:
            changes.mistakes.append(
                f"The inventory would end {access}, but its entry is still in {params['written'][name]}. Ansible uses only one "
                "retcd_applications, and another has replaced that list. Move the entry to the other list, or delete it."
            )
            continue
        if params["why_keep"]:
            changes.mistakes.append(f"The inventory would end {access}, but {params['why_keep']}")
            continue
        # The playbooks themselves work as that user.
        if name != params["root_user"]:
            changes.warnings.append(f"This run ends {access}. To undo that, put its entry back.")
            if name in roles and name not in held_by_others:
                changes.commands.append(["role", "delete", name])
                del roles[name]
                users.update({user: [role for role in held if role != name] for user, held in users.items()})
            if users.pop(name, None) is not None:
                changes.commands.append(["user", "delete", name])
        changes.commands.append(["role", "delete", MARK + name])


def plan(changes: Changes, entries: list[Result], users: dict[str, list[str]], roles: dict[str, list[Result]]) -> None:
    """`users` has the roles of each user, and `roles` the permissions of each role."""
    present = {"root", *roles}
    # An entry may have the role of a later one, so all own roles come first.
    admitted = [entry for entry in entries if plan_entry(changes, entry, users.get(entry["name"]), roles)]
    present |= {entry["name"] for entry in admitted}
    for entry in admitted:
        name = entry["name"]
        for role in sorted(set(entry["roles"]) - {name, *users.get(name, [])}):
            if role in present:
                changes.commands.append(["user", "grant-role", "--", name, role])
            else:
                changes.mistakes.append(f"{name} should have the role {role}, which is neither an entry nor a role of the cluster.")


def plan_entry(changes: Changes, entry: Result, held: list[str] | None, roles: dict[str, list[Result]]) -> bool:
    """`held` is None without a user. Returns whether the entry may get further roles."""
    name = entry["name"]
    permissions, is_new = roles.get(name), MARK + name not in roles
    unlisted = sorted(set(held or []) - {name, *entry["roles"]})
    if unlisted and is_new:
        changes.mistakes.append(
            f"{name} was left as it is, because somebody has given it the role {unlisted[0]} by hand. To keep that role, add it to the "
            f"entry's roles. Otherwise run: etcdctl user revoke-role {name} {unlisted[0]}"
        )
        return False
    if is_new and permissions and change_permissions(entry, permissions):
        changes.mistakes.append(
            f"{name} was left as it is, because the cluster has a role {name} with other permissions than the entry. See them with "
            f"`etcdctl role get {name}`. Write the same into the entry and apply that first, or choose another name."
        )
        return False
    if is_new:
        changes.commands.append(["role", "add", MARK + name])
    changes.commands += [["user", "revoke-role", "--", name, role] for role in unlisted]
    if permissions is not None and (held is None or (permissions and name not in held)):
        changes.warnings.append(f"{name} is locked out, and stays so. To let it back in, see docs/tasks/lock-out-user.md.")
        # Other users may have its role.
        changes.commands += change_permissions(entry, permissions)
        return False
    if held is None:
        changes.commands.append(["user", "add", name, "--no-password"])
    if permissions is None:
        changes.commands.append(["role", "add", name])
    if name not in (held or []):
        changes.commands.append(["user", "grant-role", name, name])
    changes.commands += change_permissions(entry, permissions or [])
    return True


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
    ARGUMENTS = {
        "enable": {"type": "bool", "default": False},
        "root_user": {"type": "str", "default": "root"},
        "why_keep": {"type": "str", "required": True},
        "written": {"type": "dict", "default": {}},
        "applications": {"type": "list", "elements": "dict", "default": []},
    }
    run_module(ARGUMENTS, grant)
