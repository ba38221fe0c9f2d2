"""A member's machine: its files, its service, and etcdctl with its certificate."""

from __future__ import annotations

import json
import os
import re
import shutil
import stat
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from ansible.module_utils.basic import AnsibleModule

ETC = Path("/etc/etcd")
PKI = ETC / "pki"
CONF = ETC / "etcd.conf"
RUNTIME = ETC / "runtime.yaml"
CREDENTIALS = ETC / "s3-credentials"
# The checksum of the package that was installed last, and the state in which it left the binary.
PACKAGE_RECORD = ETC / "package.json"
# The last run that changed the inventory or the pki. See plugin_utils/outdated.py.
RUN_RECORD = ETC / "last-run.json"
# The flag that names each file of `retcd_certificates`.
TLS_FLAGS = {
    "ca": "trusted-ca-file",
    "cert": "cert-file",
    "key": "key-file",
    "crl": "client-crl-file",
    "peer_ca": "peer-trusted-ca-file",
    "peer_cert": "peer-cert-file",
    "peer_key": "peer-key-file",
    "peer_crl": "peer-crl-file",
    "root_cert": "auto-join-cert-file",
    "root_key": "auto-join-key-file",
}
# With the name of an entry of the inventory, this is the name of a role that marks the entry in the cluster.
MARK = "retcd-entry:"
# The members share a backup directory through the group etcd, so it has this ID on all of them.
GID = 2379
# This variable of the member has a checksum of all settings that need a restart. Comparing it with that of the running process finds a
# restart that an interrupted run still owes.
DIGEST = "RETCD_SETTINGS_DIGEST"
# A run changes the settings of a running member only in that member's turn, which needs a quorum.
AFTER_WRONG_SETTING = (
    "If a wrong setting has cost the quorum, correct the inventory, stop all members, run the playbook retcd.cluster.prepare, and start "
    "all members."
)
NO_QUORUM = (
    "The machines are prepared, but the cluster has no quorum. The playbook then starts no member, because one may have data from before "
    f"a recovery. Run `etcdctl doctor` on a member, start the right members, and run the playbook again. {AFTER_WRONG_SETTING}"
)
FILE_MODE = 0o640
DIRECTORY_MODE = 0o750
# The names of the files by which the machines prove that they share the backup directory.
PROBE_PREFIX = ".retcd-probe-"

T = TypeVar("T")
Result = dict[str, Any]


class Refusal(Exception):
    """Ends a task with a message for the operator."""


def run_module(arguments: Mapping[str, Any], work: Callable[[AnsibleModule], Result]) -> None:
    module = AnsibleModule(arguments, supports_check_mode=True)
    # With a stricter one, the member could not enter the parents of a new data directory.
    os.umask(0o022)
    try:
        result = work(module)
    except (Refusal, OSError) as error:
        module.fail_json(msg=str(error))
    module.exit_json(**result)


def run(*command: str | Path, variables: Mapping[str, str] | None = None, check: bool = True) -> str:
    """Returns the standard output. The login's environment is left out, because its ETCDCTL_ variables would conflict with flags."""
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", **(variables or {})}
    result = subprocess.run(command, env=environment, cwd="/", stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
    if check and result.returncode != 0:
        raise Refusal(f"{Path(command[0]).name}: {as_sentences((result.stderr or result.stdout).splitlines())}")
    return result.stdout


def as_sentences(lines: Sequence[str]) -> str:
    """Joins the lines of a program's output, each only once. Ansible prints a message as JSON, where line ends and quotes are escaped."""
    sentences: dict[str, None] = {}
    for line in lines:
        text = " ".join(plain_text(line).replace('"', "'").split()).removeprefix("Error: ")[:600]
        if text:
            sentences[text if text.endswith((".", "?", ":")) else f"{text}."] = None
    return " ".join(sentences)


def plain_text(line: str) -> str:
    """Returns the message and the cause of a log line in JSON, or any other line as it is."""
    try:
        record = json.loads(line)
    except ValueError:
        return line
    if not isinstance(record, dict) or "msg" not in record:
        return line
    return ": ".join(str(record[field]) for field in ["msg", "error", "reason"] if record.get(field))


def retry(seconds: float, attempt: Callable[[], T]) -> T:
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except Refusal:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.5)


def read(path: Path) -> bytes:
    """A missing file is empty."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return b""


def write(path: Path, content: bytes, mode: int = FILE_MODE) -> None:
    """Replaces a file atomically. It belongs to root and the group etcd."""
    with tempfile.NamedTemporaryFile(dir=path.parent, prefix=".", delete=False) as file:
        try:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
            shutil.chown(file.name, "root", "etcd")
            os.chmod(file.name, mode)
            os.replace(file.name, path)
        except OSError:
            os.unlink(file.name)
            raise


def has_wrong_permissions(path: Path) -> bool:
    """Whether the owner, the group or the mode is not what the playbooks give a file or a directory. A missing path has nothing wrong."""
    try:
        found = (path.owner(), path.group(), stat.S_IMODE(path.stat().st_mode))
    except FileNotFoundError:
        return False
    except KeyError:
        # The ID has no name on this machine.
        return True
    # Each installation of the rpm leaves the directory like this.
    if path == ETC and found == ("root", "root", 0o755):
        return False
    return found != ("root", "etcd", DIRECTORY_MODE if path.is_dir() else FILE_MODE)


def parse_variables(text: str) -> dict[str, str]:
    """Reads an environment file with one assignment on each line."""
    variables = {}
    for line in text.splitlines():
        name, sign, value = (part.strip() for part in line.partition("="))
        if sign and not name.startswith(("#", ";")):
            is_quoted = len(value) > 1 and value[0] == value[-1] and value[0] in "'\""
            variables[name] = value[1:-1] if is_quoted else value
    return variables


def is_secret(name: str, value: str) -> bool:
    """Also covers a URL with a password, and all variables that are no flags."""
    if name.isidentifier() and not name.startswith(("ETCD_", "RETCD_")):
        return True
    words = ("SECRET", "PASSWORD", "SESSION_TOKEN", "DISCOVERY_TOKEN")
    return "@" in value or (any(word in name.upper() for word in words) and not name.endswith("_FILE"))


def hide_secrets(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: "********" if is_secret(name, value) else value for name, value in variables.items()}


def own_settings() -> dict[str, str]:
    return parse_variables(read(CONF).decode(errors="replace"))


def variable(flag: str) -> str:
    return "ETCD_" + flag.upper().replace("-", "_")


def own_certificates() -> dict[str, str]:
    """Returns the paths in the member's settings, by their keys in `retcd_certificates`."""
    settings = own_settings()
    return {name: settings[variable(flag)] for name, flag in TLS_FLAGS.items() if variable(flag) in settings}


def split_certificates(pem: str) -> list[str]:
    """Leaves out a key that is in the same file."""
    return re.findall(r"(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", pem)


def service() -> dict[str, str]:
    names = "ActiveState,MainPID,UnitFileState,ExecStart,Job,NRestarts,FragmentPath"
    return parse_variables(run("systemctl", "show", "--property", names, "etcd.service"))


def binary() -> str:
    """Returns the program that the service starts, or nothing without a service."""
    return service().get("ExecStart", "").partition("path=")[2].partition(" ")[0]


def tool(name: str) -> Path:
    """Returns etcdctl or etcdutl: the one beside the member's binary, or else the package's."""
    beside = Path(binary() or "/usr/bin/etcd").with_name(name)
    return beside if beside.exists() else Path("/usr/bin") / name


def binary_state() -> str:
    """Changes when somebody installs another release by hand."""
    path = Path(binary())
    if not path.is_file():
        return ""
    version = run("dpkg-query", "--show", "retcd", check=False) if os.path.exists("/usr/bin/dpkg-query") else ""
    return f"{version.strip()} {path.stat().st_size} {int(path.stat().st_mtime)}"


class Etcdctl:
    """The endpoints and the certificates default to those in the member's settings."""

    def __init__(self, endpoints: Sequence[str] = (), certificates: Mapping[str, str] | None = None) -> None:
        self.endpoints = ",".join(endpoints) or own_settings().get("ETCD_ADVERTISE_CLIENT_URLS", "")
        paths = certificates or own_certificates()
        flags = {"cacert": "ca", "cert": "root_cert", "key": "root_key"}
        self._command = [str(tool("etcdctl")), *(f"--{flag}={paths.get(name, '')}" for flag, name in flags.items())]

    def __call__(self, *arguments: str, check: bool = True) -> str:
        return run(*self._command, f"--endpoints={self.endpoints}", *arguments, check=check)

    def json(self, *arguments: str) -> Result:
        return dict(json.loads(self("--write-out=json", *arguments)))

    def members(self) -> list[Result]:
        """Needs a quorum."""
        return list(self.json("member", "list")["members"])

    def serving(self) -> set[str]:
        """Returns the endpoints that serve a linearizable read. A member with an alarm still does, and still votes."""
        rows = json.loads(self("--write-out=json", "--command-timeout=3s", "endpoint", "health", check=False) or "[]")
        return {row["endpoint"] for row in rows if row["health"] or row.get("error", "").startswith("Active Alarm")}

    def broken_links(self, name: str) -> dict[str, str] | None:
        """Returns the running peers to which the member `name` cannot connect, each with the error. None if the member does not answer.

        The original etcd reports no such error, and its etcdctl has no doctor.
        """
        try:
            rows = json.loads(self("--write-out=json", "doctor", check=False))["members"]
        except ValueError:
            return {}
        facts = {row["id"]: row["facts"] for row in rows if row["facts"]}
        own = next((row["facts"] for row in rows if row["name"] == name), None)
        if not own:
            return None
        running = {*facts, *(link["to"] for one in facts.values() for link in one["links"] if link["is_up"])}
        # A member with a full disk closes its connections on purpose.
        running -= {peer for peer, one in facts.items() if one.get("refuses_clients") and one.get("is_short_of_space")}
        names = {row["id"]: row["name"] or row["id"] for row in rows if row["id"] in running}
        failed = (link for link in own["links"] if link["error"] and link["rtt_seconds"] is None)
        return {names[link["to"]]: link["error"] for link in failed if link["to"] in names}
