#!/usr/bin/python
"""Describes a machine and its member for the plan. The result has no secret."""

from __future__ import annotations

import base64
import hashlib
import ipaddress
import json
import os
import socket
import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import foreign, machine, other_etcd, paths
from ..module_utils.machine import CONF, CREDENTIALS, DIGEST, PKI, RUNTIME, Etcdctl, Refusal, Result, hide_secrets, read

DOCUMENTATION = """
module: member_info
short_description: Describe a machine, its member, and any other etcd on it
description:
  - It changes nothing.
options:
  address: {type: str, required: true, description: The member's address.}
  client_url: {type: str, required: true, description: The URL at which a foreign member is asked.}
  data_dir: {type: str, required: true, description: The data directory that the inventory asks for.}
  wal_dir: {type: str, required: true, description: The directory of the WAL. It is empty for the default.}
  outputs: {type: list, elements: str, required: true, description: The files of the log and the audit log.}
  certificates: {type: dict, required: true, description: As in C(retcd_certificates).}
  adopt: {type: bool, required: true, description: Whether to describe a foreign member.}
  backup_url: {type: str, required: true, description: The backup store.}
  peers: {type: list, elements: str, required: true, description: The addresses of all members.}
author: The retcd authors
"""


def inspect(module: AnsibleModule) -> Result:
    service = machine.service()
    pid = int(service.get("MainPID", 0))
    settings = machine.own_settings()
    defaults = machine.parse_variables(read(Path("/etc/default/etcd")).decode(errors="replace"))
    data_dirs = {module.params["data_dir"], (defaults | settings).get("ETCD_DATA_DIR", "/var/lib/etcd/default")}
    certificates = module.params["certificates"]
    is_foreign = pid != 0 and DIGEST not in settings
    etcdctl = Etcdctl([module.params["client_url"]] if is_foreign else [], certificates)
    adoption = describe_foreign(pid, etcdctl) if is_foreign and module.params["adopt"] else {}
    if "foreign" in adoption:
        data_dirs.add(adoption["foreign"]["flags"]["data-dir"])
    with_data = [path for path in data_dirs if os.path.exists(f"{path}/member/snap/db")]
    has_data = bool(with_data)
    record = json.loads(read(machine.PACKAGE_RECORD) or "{}")
    url = module.params["backup_url"]
    directories = [path for path in (module.params["data_dir"], module.params["wal_dir"]) if path]
    files = [CONF, RUNTIME, CREDENTIALS, machine.RUN_RECORD, *PKI.glob("*.*")]
    info = {
        "identity": read(Path("/proc/sys/kernel/random/boot_id")).decode().strip() + os.readlink("/proc/self/ns/net"),
        "address_error": check_address(module.params["address"], is_expected_free=pid == 0 and not settings),
        "has_store": url.startswith("s3://") or (os.path.isdir(url) and is_mounted(Path(url))),
        "is_store_writable": url.startswith("s3://") or paths.is_store_writable(Path(url)),
        "path_errors": list(paths.find_unwritable(directories, module.params["outputs"])),
        "tls_errors": list(paths.find_unusable(certificates)),
        "tls": paths.read_public(certificates),
        "tls_crls": paths.read_revocations(certificates),
        "tls_in_use": paths.read_public(machine.own_certificates()) if certificates and pid else {},
        "unknown_names": [name for name in module.params["peers"] if name != module.params["address"] and not is_known(name)],
        "other_etcd": other_etcd.find(service),
        "data_dirs": sorted(os.path.realpath(path) for path in with_data),
        "has_data_volume": is_mounted(Path(module.params["data_dir"])),
        "package_formats": [ending for ending, name in [(".deb", "dpkg"), (".rpm", "rpm")] if module.get_bin_path(name)] + [".gz"],
        "has_data": has_data,
        "pid": pid,
        "is_enabled": service.get("UnitFileState") == "enabled",
        "binary": machine.binary(),
        "package": record["sha256"] if record and record["binary"] == machine.binary_state() else "",
        "settings": hide_secrets(settings),
        "defaults": hide_secrets(defaults),
        "runtime": read(RUNTIME).decode(errors="replace"),
        "files": {str(path): hashlib.sha256(read(path)).hexdigest() for path in files},
        "wrong_permissions": [str(path) for path in [machine.ETC, PKI, *files] if machine.has_wrong_permissions(path)],
        "client_ca": read(PKI / "client-ca.pem").decode(errors="replace"),
        "record": json.loads(read(machine.RUN_RECORD) or "{}"),
        "crls": {str(path): base64.b64encode(read(path)).decode() for path in PKI.glob("*.crl")},
        "time": time.time(),
        "running_digest": running_digest(pid),
        **adoption,
    }
    if pid and has_data and (not is_foreign or "foreign" in adoption):
        info |= ask_member(etcdctl, certificates)
    if "members" in info and not is_foreign:
        info["unreached_peers"] = sorted(etcdctl.broken_links(settings.get("ETCD_NAME", "")) or {})
    return {"changed": False, "info": info}


def describe_foreign(pid: int, etcdctl: Etcdctl) -> Result:
    try:
        return {"foreign": foreign.describe(pid, etcdctl)}
    except Refusal as refusal:
        return {"foreign_error": str(refusal)}


def is_mounted(directory: Path) -> bool:
    """Returns false if /etc/fstab puts the directory on a volume that is not mounted."""

    def mount_points(table: str) -> set[Path]:
        rows = [line.split() for line in read(Path(table)).decode(errors="replace").splitlines()]
        return {Path(row[1]).resolve() for row in rows if len(row) > 1 and not row[0].startswith("#")}

    return not any(directory.resolve().is_relative_to(point) for point in mount_points("/etc/fstab") - mount_points("/proc/mounts"))


def check_address(address: str, is_expected_free: bool) -> str:
    try:
        family, _, _, _, (host, *_) = socket.getaddrinfo(address, 0, type=socket.SOCK_STREAM)[0]
        for port in [2379, 2380] if is_expected_free else [0]:
            socket.create_server((host, port), family=family).close()
    except OSError as error:
        return str(error)
    return ""


def is_known(name: str) -> bool:
    """Whether this machine resolves the name of another one."""
    try:
        return any(not ipaddress.ip_address(row[4][0]).is_loopback for row in socket.getaddrinfo(name, 0))
    except (OSError, UnicodeError):
        return False


def running_digest(pid: int) -> str:
    """Returns nothing if there is no process, or if its binary has been replaced."""
    try:
        if os.readlink(f"/proc/{pid}/exe").endswith(" (deleted)"):
            return ""
        environment = Path(f"/proc/{pid}/environ").read_text(errors="replace")
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return machine.parse_variables(environment.replace("\0", "\n")).get(DIGEST, "")


def ask_member(etcdctl: Etcdctl, certificates: dict[str, str]) -> Result:
    """Returns as much as the member tells. The plan treats the rest as unknown."""
    info: Result = {}
    try:
        status = json.loads(etcdctl("--write-out=json", "--command-timeout=3s", "endpoint", "status"))[0]["Status"]
        info["cluster_id"] = f"{status['header']['cluster_id']:x}"
        info["db_size"] = status.get("dbSize", 0)
        info["is_leader"] = status.get("leader") == status["header"]["member_id"]
        if status.get("leader"):
            members = etcdctl.members()
            serving = Etcdctl([url for row in members for url in row.get("clientURLs", [])], certificates).serving()
            info["members"] = [
                {
                    "id": f"{row['ID']:x}",
                    "name": row.get("name", ""),
                    "peer_urls": row["peerURLs"],
                    "client_urls": row.get("clientURLs", []),
                    "is_learner": bool(row.get("isLearner")),
                    "is_serving": not serving.isdisjoint(row.get("clientURLs", [])),
                }
                for row in members
            ]
            info["users"] = etcdctl.json("user", "list").get("users", [])
    except (Refusal, OSError) as error:
        info["error"] = str(error)
    return info


if __name__ == "__main__":
    TYPES = {
        **{name: {"type": "str"} for name in ["address", "client_url", "data_dir", "wal_dir", "backup_url"]},
        **{name: {"type": "list", "elements": "str"} for name in ["outputs", "peers"]},
        "certificates": {"type": "dict"},
        "adopt": {"type": "bool"},
    }
    machine.run_module({name: {**kind, "required": True} for name, kind in TYPES.items()}, inspect)
