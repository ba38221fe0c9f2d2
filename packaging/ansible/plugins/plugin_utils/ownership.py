"""Decides whether the etcd on a machine is the playbooks' to change.

It is theirs if they have written its settings, or are asked to adopt it. Any other machine must show no sign of an etcd.
Whether it belongs to this cluster is for `guards` to decide.
"""

from __future__ import annotations

from pathlib import PurePath

from ..module_utils.machine import CONF, Refusal
from .survey import Machine, Survey

# retcd's packages set only these.
PACKAGE_FLAGS = {"auto-defrag", "auto-disalarm", "scrub-interval"}


def check(survey: Survey, machine: Machine) -> None:
    if error := machine.info.get("foreign_error"):
        raise Refusal(f"{machine.host.host} cannot be adopted: {error} Nothing was changed. See docs/start/adopt-cluster.md.")
    refuse(machine, find_signs(survey, machine))


def check_start(machine: Machine) -> None:
    """Another server may come to run beside a member, such as that of a rehearsal. But no new member is started beside one."""
    if not machine.has_data:
        refuse(machine, machine.info["other_etcd"]["servers"])


def refuse(machine: Machine, signs: list[str]) -> None:
    if not signs:
        return
    page = "docs/tasks/move-from-etcd.md"
    if any("static pod" in sign for sign in signs):
        page = "docs/start/kubeadm.md"
    elif machine.info["other_etcd"]["has_kubespray"]:
        page = "docs/start/kubespray.md"
    raise Refusal(
        f"{machine.host.host} has an etcd that these playbooks have not set up: {', '.join(signs[:4])}. Nothing was "
        f"changed. Check the hosts in the group etcd. To move that etcd to retcd, see {page}. If it runs retcd already, see "
        "docs/start/adopt-cluster.md. If it is no longer in use, stop it and move its files away."
    )


def find_signs(survey: Survey, machine: Machine) -> list[str]:
    info = machine.info
    other = info["other_etcd"]
    flags = machine.flags()
    signs = [other["unit"]] if other["unit"] else []
    if machine.is_configured:
        return signs
    if machine.is_foreign:
        return list(other["servers"])

    signs += other["servers"]
    if info["pid"]:
        signs.append(f"the process {info['pid']} of etcd.service")
    if set(flags) - PACKAGE_FLAGS:
        signs.append(f"the settings in {CONF if info['settings'] else '/etc/default/etcd'}")
    signs += [f"the file {path}" for path in other["files"] if not (survey.secrets.is_external and path.endswith(".pem"))]
    # A client matters only if the package would replace it.
    target = PurePath("/usr/local/bin" if machine.host.package.suffix == ".gz" else "/usr/bin")
    signs += [f"the program {path}" for path in map(PurePath, other["programs"]) if path.name == "etcd" or path.parent == target]
    # This may be the old data volume of a known member. `guards` compares its address.
    if not (machine.has_data and machine.host.name in survey.known_members()):
        signs += [f"the data in {path}" for path in sorted({*other["data_dirs"], *info["data_dirs"]})]
    return signs


def is_reinstalled(survey: Survey, machine: Machine) -> bool:
    """A known member's machine has a new system, and its old data volume."""
    is_known = survey.known_members().get(machine.host.name) == [machine.host.peer_url]
    return is_known and not machine.is_configured and not machine.info["pid"] and "name" not in machine.flags()
