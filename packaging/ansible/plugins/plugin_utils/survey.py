"""What the machines have reported, beside what the inventory asks for."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from ..module_utils.machine import DIGEST, Result
from . import inventory, pem, settings
from .inventory import Host
from .secrets import Secrets

# The options that end up in the cluster, besides a host's name, address, package and settings.
APPLIED = "backup_url environment s3_access_key s3_secret_key applications extra_hosts certificates".split()


@dataclass(frozen=True)
class Machine:
    host: Host
    # The result of the module member_info. It is empty if SSH does not reach the machine.
    info: Result
    is_root: bool
    # Whether --limit includes it.
    is_selected: bool

    @property
    def has_data(self) -> bool:
        return bool(self.info.get("has_data"))

    @property
    def is_running(self) -> bool:
        """A process without data only waits to join, so the quorum does not depend on it."""
        return self.has_data and bool(self.info["pid"])

    @property
    def is_configured(self) -> bool:
        """Whether the playbooks have written its settings."""
        return DIGEST in self.info.get("settings", {})

    @property
    def is_foreign(self) -> bool:
        """Whether this run is to adopt its member."""
        return "foreign" in self.info

    @property
    def unreached_peers(self) -> list[str]:
        """The running members to which its member cannot connect."""
        return list(self.info.get("unreached_peers", []))

    def flags(self) -> dict[str, str]:
        """Returns the flags in its files, or those that a foreign member has reported."""
        if self.is_foreign:
            return dict(self.info["foreign"]["flags"])
        variables = self.info.get("defaults", {}) | self.info.get("settings", {})
        flags = {settings.flag_of(name): value for name, value in variables.items() if name.startswith("ETCD_")}
        try:
            runtime = yaml.safe_load(self.info.get("runtime", ""))
        except yaml.YAMLError:
            # The member does not start with such a file, which is about to be replaced.
            runtime = None
        if isinstance(runtime, dict):
            flags |= {name: inventory.as_text(name, value) for name, value in runtime.items() if value is not None}
        return flags

    def lacks(self, files: dict[str, bytes]) -> dict[str, bytes]:
        return {path: content for path, content in files.items() if self.info["files"].get(path) != hashlib.sha256(content).hexdigest()}

    def needs(self, files: dict[str, bytes], is_shared: bool) -> dict[str, bytes]:
        """Returns the files that it lacks, and those with a wrong owner or mode. Their directory counts too, unless it is shared."""
        lacking, wrong = self.lacks(files), self.info["wrong_permissions"]
        return {
            path: content
            for path, content in files.items()
            if path in lacking or path in wrong or (not is_shared and os.path.dirname(path) in wrong)
        }


class Survey:
    def __init__(self, hosts: list[Host], task_vars: Mapping[str, Any]) -> None:
        self.options = hosts[0].options
        self.inventory_file = str(task_vars.get("inventory_file", ""))
        self.secrets = Secrets(self.options)
        results = {row["item"]["item"]["host"]: row for row in task_vars["__retcd_machines"].get("results", [])}
        self.machines = []
        for host in hosts:
            row = results.get(host.host, {})
            is_root = bool(row.get("item", {}).get("is_root"))
            self.machines.append(Machine(host, row.get("info", {}), is_root, host.host in task_vars["ansible_play_hosts_all"]))
        self.reached = [machine for machine in self.machines if machine.info]
        # The machines that this run may change.
        self.targets = [machine for machine in self.reached if machine.is_selected]
        # Only a member of a cluster with a quorum has listed the members.
        working = next((machine.info for machine in self.reached if "members" in machine.info), {})
        self.members: list[Result] = working.get("members", [])
        self.cluster_id: str = working.get("cluster_id", "")

    def machine(self, host: str) -> Machine:
        return next(machine for machine in self.machines if machine.host.host == host)

    def row(self, host: Host) -> Result:
        """Returns the cluster's entry for a host, if it has one. A member has no name before its first start."""
        named = [row for row in self.members if row["name"] == host.name]
        return next(iter(named + [row for row in self.members if not row["name"] and host.peer_url in row["peer_urls"]]), {})

    def known_members(self) -> dict[str, list[str]]:
        """Returns the members' peer URLs: from `pki`, or else from the cluster, or without a quorum from the members' settings."""
        if not self.secrets.is_external:
            return self.secrets.members()
        listed = (entry.partition("=") for entry in self.in_use("initial-cluster").split(",") if entry)
        return {row["name"]: row["peer_urls"] for row in self.members if row["name"]} or {name: [url] for name, _, url in listed}

    def root_user(self) -> str:
        """Returns the user as which the playbooks and auto-join work."""
        chains = (machine.info["tls"].get("root_cert", "") for machine in self.targets)
        return next(filter(None, map(pem.common_name, chains)), "root")

    def peer_names(self) -> str:
        """Returns the common names of the members' external certificates. None is dropped while a member's name is unknown."""
        reported = [files.get("peer_cert", "") for machine in self.reached for files in (machine.info["tls"], machine.info["tls_in_use"])]
        names = set(map(pem.common_name, reported))
        named = {machine.host.name for machine in self.reached if pem.common_name(machine.info["tls"]["peer_cert"])}
        if not named.issuperset([*self.known_members(), *(machine.host.name for machine in self.machines)]):
            names.update(*(machine.flags().get(settings.PEER_NAMES, "").split(",") for machine in self.reached))
        return ",".join(sorted(names - {""}))

    def name_of(self, row: Result) -> str:
        """Returns the name of the cluster's entry. Before the member's first start, only its certificates have one."""
        names = [name for name, urls in self.known_members().items() if urls == row["peer_urls"]]
        return str(row["name"] or next(iter(names), row["id"]))

    def last_record(self) -> Result:
        """Returns the newest record of a run with this pki, if any. A machine that was off, or is from an image, has an older one."""
        records = [machine.info["record"] for machine in self.reached]
        return max((one for one in records if one and one["id"] == self.secrets.id), key=lambda one: one["run"], default={})

    def inventory_checksum(self) -> str:
        """It is the same in each clone."""
        hosts = [machine.host for machine in self.machines]
        rows = {host.name: [host.address, host.package_checksum(), host.settings, *map(host.options.get, APPLIED)] for host in hosts}
        return hashlib.sha256(json.dumps(rows, sort_keys=True).encode()).hexdigest()

    def in_use(self, flag: str) -> str:
        """Returns the value of a flag on the members that have data, or else on any."""
        values = (machine.flags().get(flag) for machine in sorted(self.reached, key=lambda machine: not machine.has_data))
        return next(filter(None, values), "")

    def settings(self, host: Host) -> settings.Settings:
        members = self.known_members() | {machine.host.name: [machine.host.peer_url] for machine in self.targets}
        # The private key may be kept offline.
        recipient = "".join(self.secrets.public_keys()[-1:]) or self.in_use("backup-recipient")
        cluster = {
            "initial-cluster": ",".join(f"{name}={url}" for name, urls in sorted(members.items()) for url in urls),
            "initial-cluster-token": self.in_use("initial-cluster-token") or f"etcd-{self.secrets.state.get('id', recipient[-8:])}",
        }
        if recipient:
            cluster["backup-recipient"] = recipient
        # A company's CA also signs the certificates of clients and of other services, which must not act as members.
        if self.secrets.is_external and not host.has_own_peer_names:
            cluster[settings.PEER_NAMES] = self.peer_names()
        return settings.build(host, self.secrets, cluster)
