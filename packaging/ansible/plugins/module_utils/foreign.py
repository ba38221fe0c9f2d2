"""A *foreign* member runs retcd as etcd.service, with settings that the playbooks have not written. They can adopt it.

The running member tells its settings, so no unit or script has to be understood. It stops before its first file changes, so it never
runs with a mix of old and new settings. From then on, it is an ordinary stopped member, and an interrupted run continues with it.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from . import machine, other_etcd, paths
from .machine import CONF, RUNTIME, Etcdctl, Refusal, Result, run

# The old files stay beside the new ones, with this ending.
SUFFIX = ".before-adoption"
# These are reported also with their default values, because the playbooks' own defaults would change the data or the cluster.
ALWAYS = ["name", "data-dir", "initial-cluster-token", "auto-compaction-retention"]
OLD_SETTINGS = [CONF, RUNTIME, Path("/etc/default/etcd"), Path("/etc/systemd/system/etcd.service.d")]


def describe(pid: int, etcdctl: Etcdctl, process: Path = Path("/proc")) -> Result:
    """Returns the flags that are set, and the names of the other variables that matter."""
    process /= str(pid)
    if not other_etcd.is_server((process / "cmdline").read_text(errors="replace").split("\0")):
        raise Refusal("etcd.service runs a script or a container, and not the binary itself.")
    if not paths.has_user():
        raise Refusal("the user etcd is missing. Create it, and let it read the certificates.")
    try:
        settings = json.loads(etcdctl("--write-out=json", "config", "show"))[0]["settings"]
    except (Refusal, OSError) as error:
        raise Refusal(f"its etcd and etcdctl must be retcd's, and root_cert must have the role root. {error}") from None
    flags = {row["name"]: row["value"] for row in settings if row["source"] != "default" or row["name"] in ALWAYS}
    flags["data-dir"] = flags["data-dir"] or f"{flags['name']}.etcd"
    for flag, value in flags.items():
        if value and flag.endswith(("-dir", "-file")):
            flags[flag] = os.path.normpath((process / "cwd").resolve() / value)
    names = machine.parse_variables((process / "environ").read_text(errors="replace").replace("\0", "\n"))
    return {"flags": flags, "variables": sorted(name for name in names if name.upper().endswith("_PROXY") or name.startswith("AWS_"))}


def retire(directories: list[str]) -> None:
    """Stops the member, renames its unit and settings, and gives its data to the user etcd."""
    unit = Path(machine.service()["FragmentPath"])
    # A plain stop would also stop the units with Requires=etcd.service, and nothing would start those again.
    run("systemctl", "stop", "--job-mode=ignore-requirements", "etcd")
    run("systemctl", "disable", "etcd")
    for directory in directories:
        run("chown", "-R", "etcd:", f"{directory}/")
    # These would hide the programs of a deb or an rpm.
    programs = [Path("/usr/local/bin", name) for name in ["etcd", "etcdctl", "etcdutl"]]
    for path in [unit, *OLD_SETTINGS, *programs]:
        if os.path.lexists(path):
            path.rename(f"{path}{SUFFIX}")
    run("systemctl", "daemon-reload")
