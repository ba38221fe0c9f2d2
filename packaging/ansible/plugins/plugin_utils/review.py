"""Finds input that would have no effect, or another than it seems to have. It contacts no machine."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from ..module_utils.machine import Refusal, read
from . import settings
from .inventory import Host
from .secrets import Secrets, entries

COLLECTION = Path(__file__).parents[2].resolve()
# The setting that the default of each listen URL has to match, and its port.
ADVERTISED = {"listen-client-urls": ("advertise-client-urls", 2379), "listen-peer-urls": ("initial-advertise-peer-urls", 2380)}


def check_hosts(hosts: list[Host], secrets: Secrets) -> list[str]:
    """Returns the warnings."""
    for name in sorted({name for host in hosts for name in host.dashed}):
        if settings.is_flag(name, secrets):
            raise Refusal(f"{name} is a variable of its own, which has no effect. Indent it further than retcd_settings.")
    cluster = {"initial-cluster": entries(hosts)}
    # Like etcd, a member warns about its own defaults. The inventory is not the cause of those.
    usual = settings.build(replace(hosts[0], settings={}), secrets, cluster).warnings
    warnings = set()
    for host in hosts:
        warnings |= {*settings.build(host, secrets, cluster).warnings, *find_unused(host)}
    return sorted(warnings - set(usual))


def find_unused(host: Host) -> Iterator[str]:
    for name in host.empty:
        yield f"{name} has no value. If the lines below it belong to it, indent them further."
    if host.options["certificates"] and host.options["extra_hosts"]:
        yield "retcd_extra_hosts has no effect with retcd_certificates. Ask your own tool for those names."
    if not host.options["backup_url"].startswith("s3://"):
        names = [flag for flag in host.settings if flag.startswith("backup-s3-")]
        for name in names + (["retcd_s3_access_key"] if host.options["s3_access_key"] else []):
            yield f"{name} has no effect, because retcd_backup_url is a directory."
    for listen, (advertised, port) in ADVERTISED.items():
        if listen in host.settings and advertised not in host.settings and f":{port}" not in host.settings[listen]:
            yield f"{listen} lacks the port {port}, which {advertised} has. Nobody reaches the member, unless that port is forwarded."


def find_unread(playbooks: list[str], sources: list[str]) -> Iterator[str]:
    """For an imported playbook, Ansible looks for group_vars beside that one, and not beside the playbook that imports it."""
    inventories = {Path(source).resolve() if os.path.isdir(source) else Path(source).resolve().parent for source in sources}
    for directory in {Path(playbook).resolve().parent for playbook in playbooks if os.path.isfile(playbook)} - inventories:
        for path in sorted([*directory.glob("group_vars/**/*"), *directory.glob("host_vars/**/*")]):
            if path.is_file() and re.search(rb"(?m)^retcd_", read(path)):
                yield f"{path} has no effect on an imported playbook. Move it beside the inventory."


def check_place(secrets: Secrets, sources: list[str]) -> list[str]:
    """Refuses new secrets in a place that would lose or show them. Returns the warnings about existing ones."""
    place = secrets.pki.parent.resolve()
    is_new = not secrets.state and not secrets.key.exists()
    if place.is_relative_to(COLLECTION):
        problem = f"retcd_secrets_dir is {place}, which the next installation of the collection deletes."
        if is_new:
            raise Refusal(f"{problem} In an imported playbook, playbook_dir is that one's directory. Give a path from the inventory.")
        return [f"{problem} Move pki and backup.key elsewhere now."]
    # Ansible reads all files in an inventory directory, except hidden ones.
    for source in (Path(source).resolve() for source in sources if os.path.isdir(source)):
        if not place.is_relative_to(source):
            continue
        if any(part.startswith(".") or part in ("group_vars", "host_vars") for part in place.relative_to(source).parts):
            continue
        problem = f"Ansible reads every file in the inventory directory {source}, and prints the backup key as the name of a host."
        if is_new:
            raise Refusal(f"{problem} Add `retcd_secrets_dir: .secrets` to the inventory, or name a directory elsewhere.")
        return [
            f"{problem} Move pki and backup.key into {source / '.secrets'}, and add `retcd_secrets_dir: .secrets` to the inventory. If "
            "others can read Ansible's output, replace the key: docs/tasks/rotate-backup-key.md."
        ]
    return []
