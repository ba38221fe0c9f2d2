"""A member's files: `runtime.yaml` has the settings that a reload can apply, and `etcd.conf` the others. etcdutl says which is which."""

from __future__ import annotations

import hashlib
import json
import re
import shlex
from dataclasses import dataclass

from ..module_utils.machine import CONF, CREDENTIALS, DIGEST, PKI, RUNTIME, TLS_FLAGS, Refusal, Result, variable
from .inventory import Host
from .secrets import Secrets

HEADER = "# Written by the Ansible collection retcd.cluster. Its next run undoes any change here.\n"
DATA_DIR = "/var/lib/etcd/default"
DEFAULTS = {
    "data-dir": DATA_DIR,
    "initial-cluster-version": "3.7",
    "auto-compaction-retention": "1h",
    "quota-backend-bytes": "8589934592",
    "listen-metrics-urls": "http://0.0.0.0:2381",
    "backup-log": "true",
    "auto-defrag": "true",
    "auto-disalarm": "true",
    "scrub-interval": "24h",
}
# The files of `etcdutl pki`. They are used without retcd_certificates.
PKI_FILES = {
    "ca": f"{PKI}/client-ca.pem",
    "cert": f"{PKI}/server.pem",
    "key": f"{PKI}/server-key.pem",
    "crl": f"{PKI}/client.crl",
    "peer_ca": f"{PKI}/peer-ca.pem",
    "peer_cert": f"{PKI}/peer.pem",
    "peer_key": f"{PKI}/peer-key.pem",
    "peer_crl": f"{PKI}/peer.crl",
    "root_cert": f"{PKI}/root.pem",
    "root_key": f"{PKI}/root-key.pem",
}
# The playbooks rely on these values.
FIXED = {
    "client-cert-auth": "true",
    "peer-client-cert-auth": "true",
    "initial-cluster-state": "existing",
    "auto-join": "true",
    "auto-join-bootstrap": "false",
}
PEER_NAMES = "peer-cert-allowed-cn"
FROM_VARIABLES = {"name": "retcd_name", "initial-advertise-peer-urls": "retcd_address", "backup-url": "retcd_backup_url"}
RESERVED = {*FIXED, *TLS_FLAGS.values(), *"initial-cluster initial-cluster-token runtime-config-file config-file force-new-cluster".split()}
# Only a start without data reads these, so a running member needs no restart for them.
ONLY_FOR_JOINING = {"ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_VERSION", DIGEST}


@dataclass(frozen=True)
class Settings:
    flags: dict[str, str]
    variables: dict[str, str]
    runtime: Result
    credentials: str
    warnings: list[str]

    @property
    def digest(self) -> str:
        return hashlib.sha256(json.dumps([needing_restart(self.variables), self.credentials], sort_keys=True).encode()).hexdigest()

    def files(self) -> dict[str, bytes]:
        """`etcd.conf` names the others, so it is written last."""
        conf = "".join(f"{name}={shlex.quote(value)}\n" for name, value in sorted(self.variables.items()))
        runtime = "".join(f"{name}: {json.dumps(value)}\n" for name, value in sorted(self.runtime.items()))
        files = {CREDENTIALS: self.credentials, RUNTIME: HEADER + runtime, CONF: f"{HEADER}{conf}{DIGEST}={self.digest}\n"}
        return {str(path): text.encode() for path, text in files.items()}


def needing_restart(variables: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in variables.items() if name not in ONLY_FOR_JOINING}


def flag_of(name: str) -> str:
    return name.lower().replace("_", "-").lstrip("-").removeprefix("etcd-")


def is_flag(name: str, secrets: Secrets) -> bool:
    try:
        secrets.etcdutl("check", "settings", "--", f"--{name}=")
    except Refusal as refusal:
        return "not defined" not in str(refusal)
    return True


def build(host: Host, secrets: Secrets, cluster: dict[str, str]) -> Settings:
    """`cluster` has the flags that come from the state of the cluster: its members and their names, its token and its backup key."""
    for flag in host.settings:
        if flag != flag_of(flag) or not re.fullmatch(r"[a-z0-9-]+", flag):
            raise Refusal(f"{host.host}: write the setting {flag} as a flag without the leading dashes, such as {flag_of(flag)}.")
        if flag in FROM_VARIABLES:
            raise Refusal(f"{host.host}: set {FROM_VARIABLES[flag]} instead of the setting {flag}.")
        if flag in RESERVED:
            raise Refusal(f"{host.host}: the playbook decides the setting {flag}.")
    own = {
        "name": host.name,
        # A member cannot listen on a DNS name.
        "listen-client-urls": f"{host.url(2379)},https://127.0.0.1:2379" if host.has_ip_address else "https://0.0.0.0:2379",
        "listen-peer-urls": host.peer_url if host.has_ip_address else "https://0.0.0.0:2380",
        "advertise-client-urls": host.url(2379),
        "initial-advertise-peer-urls": host.peer_url,
        "backup-url": host.options["backup_url"],
    }
    files = {TLS_FLAGS[name]: path for name, path in (host.options["certificates"] or PKI_FILES).items()}
    flags = DEFAULTS | own | cluster | host.settings | FIXED | files
    if flags.get("auto-compaction-mode") == "revision" and not flags["auto-compaction-retention"].isdigit():
        raise Refusal(
            f"{host.host}: with auto-compaction-mode revision, set auto-compaction-retention to a number of revisions, such as 10000. "
            f"With {flags['auto-compaction-retention']}, nothing would be compacted."
        )
    try:
        checked = json.loads(secrets.etcdutl("check", "settings", "--write-out=json", "--", *(f"--{k}={v}" for k, v in flags.items())))
    except Refusal as refusal:
        raise Refusal(f"{host.host}: the member would refuse its settings: {refusal}") from None
    except json.JSONDecodeError:
        raise Refusal("The etcdutl on this machine is too old, or is etcd's. Install this collection's release of retcd here.") from None

    # A reload can neither add nor remove that list, so one from the inventory changes with a restart.
    if PEER_NAMES in host.settings:
        checked["reloadable"].pop(PEER_NAMES, None)
    variables = {variable(flag): value for flag, value in flags.items() if flag not in checked["reloadable"]}
    variables |= {"ETCD_RUNTIME_CONFIG_FILE": str(RUNTIME), **host.options["environment"]}
    credentials = ""
    if host.options["s3_access_key"]:
        variables["AWS_SHARED_CREDENTIALS_FILE"] = str(CREDENTIALS)
        credentials = "[default]\naws_access_key_id = {s3_access_key}\naws_secret_access_key = {s3_secret_key}\n".format(**host.options)
    return Settings(flags, variables, checked["reloadable"], credentials, checked["warnings"])
