"""The folder `pki` and the file `backup.key` on the control machine. Only etcdutl changes keys and certificates.

With retcd_certificates, the certificates are *external*. There is no `pki` then, so it has no holders and needs no commands.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from datetime import datetime, timedelta, timezone
from pathlib import Path

from ..module_utils.machine import PKI, Refusal, Result, as_sentences, read
from .inventory import Host

Command = list[str]
# Stands for the ID of a `pki` if the certificates are external.
EXTERNAL_ID = "external"


class Secrets:
    def __init__(self, options: Result) -> None:
        self._options = options
        directory: Path = options["secrets_dir"]
        self.pki = directory / "pki"
        self.key = directory / "backup.key"
        # It exists from before the CAs until the first backup. Without it, `pki` belongs to a cluster that has had data.
        self.setup_marker = directory / "retcd-setup-unfinished"
        self._inventory_record = directory / ".retcd-inventory"
        self.is_external = bool(options["certificates"])
        content = b"" if self.is_external else read(self.pki / "ca/state.json")
        try:
            self.state: Result = json.loads(content)
        except ValueError:
            self.state = {}
        if content and not isinstance(self.state.get("format"), int):
            # This fails with the cause: the file is damaged, or encrypted.
            self.etcdutl(*self.command("list"))
        self._holders: dict[str, Result] = self.state.get("holders", {})
        self.id: str = EXTERNAL_ID if self.is_external else self.state.get("id", "")

    def has_past(self) -> bool:
        """Whether an earlier run has used these secrets. Empty machines may then be what is left of a cluster."""
        return bool(self._options["history"].exists() if self.is_external else self.state)

    def etcdutl(self, *arguments: str) -> str:
        return self._run(*arguments).stdout

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            result = subprocess.run([self._options["etcdutl"], *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True)
        except FileNotFoundError:
            raise Refusal("This machine needs etcdutl. Install retcd here too, or set retcd_etcdutl.") from None
        if result.returncode != 0:
            raise Refusal(as_sentences(result.stderr.splitlines()))
        return result

    def check(self) -> list[str]:
        """Refuses files that are encrypted or in conflict. Returns etcdutl's warnings about keys that git or other users can get."""
        # git-crypt leaves no conflict markers.
        if shutil.which("git") and subprocess.run(["git", "-C", self.pki, "ls-files", "--unmerged"], capture_output=True).stdout:
            raise Refusal(f"{self.pki} has a conflict in git. Resolve it first: docs/tasks/share-with-team.md.")
        warnings = self._run(*self.command("list")).stderr.splitlines() if self.state else []
        if encrypted := [line.removeprefix("Warning: ") for line in warnings if "is encrypted with" in line]:
            raise Refusal(as_sentences(encrypted[:1]))
        try:
            warnings += self._run("snapshot", "keygen", "--show", str(self.key)).stderr.splitlines() if self.key.exists() else []
        except Refusal as refusal:
            # Only the playbooks that write settings need this key, and those refuse when they read it.
            warnings.append(str(refusal))
        return [line.removeprefix("Warning: ") for line in warnings]

    def last_inventory(self) -> str:
        """Returns the path of the inventory that has changed the secrets last, or nothing."""
        path = read(self._inventory_record).decode(errors="replace").strip()
        return path and os.path.normpath(self.pki.parent / path)

    def record_inventory(self, path: str) -> None:
        """The path is relative, so that it holds in each clone of a repository."""
        self._inventory_record.write_text(path and os.path.relpath(path, self.pki.parent))

    def members(self) -> dict[str, list[str]]:
        """Returns the peer URLs of the members that have valid certificates."""
        return {name: row["peer_urls"] for name, row in self._holders.items() if row["peer_urls"] and not row["is_revoked"]}

    def is_revoked(self, name: str) -> bool:
        return bool(self._holders.get(name, {}).get("is_revoked"))

    def public_keys(self) -> list[str]:
        """The newest is last."""
        return self.etcdutl("snapshot", "keygen", "--show", str(self.key)).split() if self.key.exists() else []

    def member_files(self, name: str) -> dict[str, bytes]:
        """Returns what a member needs of its folder, by the paths on its machine."""
        paths = [] if self.is_external else sorted((self.pki / "members" / name).glob("*"))
        return {str(PKI / path.name): read(path) for path in paths if path.suffix in (".pem", ".crl") or path.name == "etcdctl.env"}

    def contents(self) -> list[str]:
        """Describes its keys, revocations and names. No command of etcdutl takes any of these away."""
        revoked = self.state.get("revoked", {})
        keys = {*revoked, *(serial for row in self._holders.values() for serial in row["serials"])}
        kinds = {"the key": keys, "the revocation of": revoked, "the name": self.state.get("hosts", [])}
        return sorted(f"{kind} {item}" for kind, items in kinds.items() for item in items)

    def command(self, name: str, *arguments: str) -> Command:
        return ["pki", name, str(self.pki), *arguments]

    def updates(self, hosts: list[Host]) -> list[Command]:
        """Returns the commands that give these hosts and the applications valid certificates."""
        if self.is_external:
            return []
        members = self.members()
        commands = []
        if not self.state:
            commands.append(self.command("init", "--initial-cluster", entries(hosts)))
        else:
            moved = [host for host in hosts if members.get(host.name, [host.peer_url]) != [host.peer_url]]
            commands += [self.command("set-peer-urls", entries(moved))] if moved else []
            commands += [self.command("add-member", host.name, "--peer-urls", host.peer_url) for host in hosts if host.name not in members]
            expiring = self._expiring()
            commands += [self.command("renew", *expiring)] if expiring else []
        if not self.state.get("has_auto_join"):
            commands.append(self.command("auto-join"))
        if missing := [name for name in self._options["extra_hosts"] if name not in self.state.get("hosts", [])]:
            commands.append(self.command("renew", "--san", ",".join(missing)))
        for application in self._options["applications"]:
            if application["name"] not in self._holders or self.is_revoked(application["name"]):
                commands.append(self.command("add-client", application["name"]))
        return commands

    def _soon_invalid(self) -> list[str]:
        limit = datetime.now(timezone.utc) + timedelta(days=self._options["renew_days"])
        rows = json.loads(self.etcdutl(*self.command("list", "--write-out=json")))
        return [row["file"] for row in rows if row["status"] != "revoked" and row["expires"] < limit.isoformat()]

    def has_expiring_ca(self) -> bool:
        return bool(self.state) and f"ca/client-ca-{self.state['generation']}.pem" in self._soon_invalid()

    def _expiring(self) -> list[str]:
        return sorted({file.split("/")[1] for file in self._soon_invalid() if not file.startswith("ca/")})


def entries(hosts: list[Host]) -> str:
    return ",".join(f"{host.name}={host.peer_url}" for host in hosts)
