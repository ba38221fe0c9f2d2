"""Decides what a playbook does, from the survey alone. No progress of a run is remembered, so an interrupted one simply continues.

The plan has no secret. Whether a member may stop is not part of it: the module `member` asks the cluster just before.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from uuid import uuid4

from ..module_utils.machine import AFTER_WRONG_SETTING, CREDENTIALS, NO_QUORUM, Refusal, Result, hide_secrets
from . import external, guards
from .secrets import Command
from .settings import Settings, needing_restart
from .survey import Machine, Survey

CA_STEPS = ["trust", "sign", "finish"]


@dataclass
class HostPlan:
    name: str
    is_reachable: bool
    is_missed: bool
    become: bool
    is_configured: bool
    has_data: bool
    is_running: bool
    is_serving: bool
    is_enabled: bool
    pid: int
    peer_url: str
    package: str
    backup_url: str
    timeout: int
    certificates: dict[str, str]
    needs_package: bool = False
    needs_restart: bool = False
    # It could not connect to a running peer, and this run restarts members. So its turn checks it, even without a restart.
    needs_link_check: bool = False
    has_new_store: bool = False
    # The ID under which the cluster has this member at another address.
    moved_id: str = ""


@dataclass
class Removal:
    # The host whose service stops, if the run reaches one; and the ID, if the cluster still lists the member.
    host: str
    id: str


@dataclass
class Plan:
    hosts: dict[str, HostPlan]
    has_quorum: bool
    endpoints: list[str]
    # The hosts in the order of their turns.
    order: list[str]
    applications: list[Result]
    root_user: str
    # Why a missing entry does not end its access, and what to do. Empty if a missing entry means that somebody has deleted it.
    why_keep_access: str
    # What etcdutl does on the control machine.
    commands: list[Command] = field(default_factory=list)
    # This run creates the cluster; this run or an interrupted one does.
    is_new: bool = False
    is_setup: bool = False
    needs_backup: bool = False
    # Without a quorum: the host that creates the cluster, or those whose members run.
    awaited: list[str] = field(default_factory=list)
    # Why `apply` ends after it has prepared the machines.
    obstacle: str = ""
    # If the hosts have to prove that they share the backup directory: the end of the name of a file there.
    probe: str = ""
    # In the order of their removal.
    removals: list[Removal] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def make(survey: Survey, goal: str) -> Plan:
    for option, playbook in [("remove", "remove_member"), ("ca_step", "rotate_ca")]:
        if bool(survey.options[option]) != (goal == playbook):
            raise Refusal(f"The playbook retcd.cluster.{playbook} needs -e retcd_{option}=…, and no other playbook takes it.")
    if survey.options["adopt"] and goal != "apply":
        raise Refusal("Only the playbook retcd.cluster.apply takes retcd_adopt.")
    guards.check_cluster(survey)
    if goal != "remove_member":
        external.check(survey, survey.targets)
    hosts = {machine.host.host: describe(survey, machine) for machine in survey.machines}
    order = sorted(survey.targets, key=lambda machine: turn(survey, machine))
    plan = Plan(
        hosts=hosts,
        has_quorum=bool(survey.members),
        endpoints=[url for row in survey.members if row["is_serving"] for url in row["client_urls"]],
        order=[machine.host.host for machine in order],
        applications=survey.options["applications"],
        root_user=survey.root_user(),
        why_keep_access=why_keep_access(survey),
    )
    if goal == "remove_member":
        plan_removal(survey, plan)
    elif goal == "rotate_ca":
        plan_rotation(survey, plan)
    elif goal == "restart":
        require_quorum(survey)
        plan.warnings += [f"{host} does not run, and is not started." for host in plan.order if not hosts[host].is_running]
    else:
        plan_cluster(survey, plan, may_start=goal == "apply")
        if goal == "apply" and not plan.obstacle:
            guards.check_joins(survey, order)
    return plan


def why_keep_access(survey: Survey) -> str:
    """An inventory that was written again may simply lack an entry."""
    if survey.options["accept_pki"]:
        return (
            "a run with retcd_accept_pki ends no access. Add the entry to retcd_applications. To end this access instead, run the "
            "playbook again without retcd_accept_pki."
        )
    if not survey.options["has_applications"]:
        return (
            "the inventory has no retcd_applications. Add that list, with an entry for each application and person that keeps its "
            "access. The empty list `retcd_applications: []` ends the access of every application and person."
        )
    return ""


def turn(survey: Survey, machine: Machine) -> tuple[bool, ...]:
    """A member that is down or failing comes first: it may have stopped the last run, and the others need it for their restarts.

    A member that cannot connect to its peers is next, for the same reasons.
    Replacements follow, and then new members, because the cluster may accept none while one is down. The leader is last.
    """
    row = survey.row(machine.host)
    is_serving = machine.is_running and bool(row.get("is_serving"))
    return is_serving, not machine.unreached_peers, not machine.has_data, not row, bool(machine.info.get("is_leader"))


def describe(survey: Survey, machine: Machine) -> HostPlan:
    host = machine.host
    return HostPlan(
        name=host.name,
        is_reachable=bool(machine.info),
        is_missed=not machine.info,
        become=not machine.is_root,
        is_configured=machine.is_configured,
        has_data=machine.has_data,
        is_running=machine.is_running,
        is_serving=machine.is_running and bool(survey.row(host).get("is_serving")),
        is_enabled=bool(machine.info.get("is_enabled")),
        pid=machine.info.get("pid", 0),
        peer_url=host.peer_url,
        package=str(host.package),
        backup_url=host.options["backup_url"],
        timeout=host.options["timeout"],
        certificates=host.options["certificates"],
    )


def require_quorum(survey: Survey) -> None:
    if not survey.members:
        raise Refusal(f"The cluster has no quorum. Run `etcdctl doctor` on a member, and see docs/outage.md. {AFTER_WRONG_SETTING}")


def plan_cluster(survey: Survey, plan: Plan, may_start: bool) -> None:
    """An empty cluster is created only if every machine says that it has no data, and the certificates have never served a cluster.

    So after the loss of all three machines, the run prepares the new ones and stops, even if the backup store is not mounted.
    """
    secrets = survey.secrets
    has_data = any(machine.has_data for machine in survey.reached)
    is_adoption = any(machine.is_foreign for machine in survey.reached)
    is_first_run = not has_data and not secrets.has_past()
    plan.is_setup = not is_adoption and (is_first_run or secrets.setup_marker.exists() or (survey.options["bootstrap"] and not has_data))
    plan.is_new = may_start and plan.is_setup and not has_data
    if (plan.is_new or is_first_run) and (len(survey.targets) < len(survey.machines) or len(survey.machines) < 3):
        raise Refusal("A new cluster needs at least three hosts. SSH must reach all of them, and --limit must leave none out.")
    plan.needs_backup = plan.is_setup

    has_key = secrets.key.exists() or survey.in_use("backup-recipient") or "backup-recipient" in survey.targets[0].host.settings
    if not has_key and not plan.is_setup and not is_adoption:
        raise Refusal(f"{secrets.key} is missing. Put it there, or create a key for later backups: etcdutl snapshot keygen {secrets.key}")
    plan.commands = [] if has_key else [["snapshot", "keygen", str(secrets.key)]]
    plan.commands += secrets.updates([machine.host for machine in survey.targets])

    for machine in survey.targets:
        wanted = survey.settings(machine.host)
        guards.check_change(survey, machine, wanted)
        plan_member(survey, plan, machine, wanted)
    has_restarts = any(own.is_running and own.needs_restart for own in plan.hosts.values())
    for machine in survey.targets:
        if peers := ", ".join(machine.unreached_peers):
            plan.hosts[machine.host.host].needs_link_check = has_restarts
            plan.warnings.append(f"Before this run, {machine.host.name} could not connect to {peers}. `etcdctl doctor` shows the cause.")
    plan.awaited = plan.order[:1] if plan.is_new else [machine.host.host for machine in survey.targets if machine.is_running]
    plan.obstacle = "" if plan.is_new else find_obstacle(survey, plan)

    names = {machine.host.name for machine in survey.machines}
    for name in sorted({*survey.known_members(), *(row["name"] for row in survey.members)} - names - {""}):
        plan.warnings.append(f"The member {name} is not in the inventory. Only the playbook retcd.cluster.remove_member removes it.")
    users = {user for machine in survey.reached for user in machine.info.get("users", [])}
    for name in (application["name"] for application in plan.applications):
        if name in users and secrets.state and name not in secrets.state["holders"]:
            plan.warnings.append(f"The user {name} exists, but {secrets.pki} lacks it. If that is an old copy, it cannot revoke that key.")
    if secrets.has_expiring_ca():
        plan.warnings.append("The CAs expire soon. Replace them with the playbook retcd.cluster.rotate_ca.")


def plan_member(survey: Survey, plan: Plan, machine: Machine, wanted: Settings) -> None:
    own = plan.hosts[machine.host.host]
    info = machine.info
    own.needs_package = info["package"] != machine.host.package_checksum()
    # The digest finds a restart that is still due, and the comparison an edit by hand, which the process may have read.
    visible = hide_secrets(wanted.variables)
    is_outdated = info["running_digest"] != wanted.digest or needing_restart(info["settings"]) != needing_restart(visible)
    # A member that waits to join reads its list and its runtime file only at its start.
    own.needs_restart = own.needs_package or is_outdated or not machine.has_data

    present = machine.flags()
    changed = [flag for flag in {*present, *wanted.flags} if present.get(flag) != wanted.flags.get(flag)]
    has_new_credentials = str(CREDENTIALS) in machine.lacks(wanted.files())
    own.has_new_store = plan.is_new or has_new_credentials or any(flag.startswith(("backup-url", "backup-s3-")) for flag in changed)
    if own.has_new_store and (plan.is_new or machine.has_data) and not own.backup_url.startswith("s3://"):
        if lacking := [other.host.host for other in survey.reached if not other.info["has_store"]]:
            raise Refusal(f"{lacking[0]} has no directory {own.backup_url} that it shares with the others. Mount it there.")
        if not info["is_store_writable"]:
            raise Refusal(f"{machine.host.host}: the user etcd cannot write to {own.backup_url}. See docs/tasks/backup-permissions.md.")
        plan.probe = uuid4().hex
    plan.needs_backup |= machine.has_data and (own.has_new_store or "backup-recipient" in changed)

    row = survey.row(machine.host)
    if row and row["peer_urls"] != [own.peer_url]:
        own.moved_id = row["id"]


def find_obstacle(survey: Survey, plan: Plan) -> str:
    """Returns what only the operator may decide, because it concerns data."""
    with_data = [machine for machine in survey.reached if machine.has_data]
    if len({machine.info["cluster_id"] for machine in with_data if "cluster_id" in machine.info}) > 1:
        return "The members are in different clusters. Run `etcdctl doctor` on one of them, and follow its fix."
    if survey.members:
        for machine in with_data:
            if machine.is_selected and not survey.row(machine.host):
                return (
                    f"{machine.host.host} has data, but is no member of the running cluster {survey.cluster_id}. If that is the right "
                    "cluster, stop this member, run `etcdutl reset` there, and run the playbook again."
                )
        return ""
    if not with_data:
        return (
            "The machines are prepared, but none that SSH reaches has the cluster's data. First check for machines that are off, and "
            "volumes that are not mounted. If the data is lost, run `etcdutl snapshot restore --in-place` on "
            "one: docs/tasks/restore-cluster.md. For an empty cluster instead, add -e retcd_bootstrap=true. "
            "That needs a retcd_backup_url without backups."
        )
    return "" if plan.awaited else f"{NO_QUORUM} See docs/outage.md."


def plan_removal(survey: Survey, plan: Plan) -> None:
    """Members that are down go first, because the others may stop only while the rest has a quorum. The leader is last."""
    require_quorum(survey)
    by_name = {name: machine for machine in survey.machines for name in (machine.host.host, machine.host.name)}
    names = {by_name[name].host.name if name in by_name else name for name in map(str.strip, survey.options["remove"])}
    leaving = [machine for machine in survey.machines if machine.host.name in names]
    rows = {survey.name_of(row): row for row in survey.members}
    hosts = {machine.host.name: machine.host.host for machine in survey.targets}
    for name in sorted(names):
        if name not in rows and name not in survey.secrets.members() and not survey.secrets.is_revoked(name):
            raise Refusal(f"There is no member {name}. The members are {', '.join(rows)}.")
        if name not in hosts and rows.get(name, {}).get("is_serving"):
            raise Refusal(
                f"{name} still runs, and the playbook cannot stop it. Put it into the inventory and --limit, or stop it yourself."
            )
    staying = [host for host in plan.order if survey.machine(host) not in leaving]
    if not staying or not all(machine.is_selected for machine in survey.machines if machine not in leaving):
        raise Refusal("All other members need the revocation list, so --limit must leave none of them out.")
    serving = {name for name, row in rows.items() if row["is_serving"]}
    if len(names) > 1 and names & serving and len(serving - names) < 2:
        raise Refusal("Fewer than two working members would be left. First add or bring back others.")

    places = {survey.machine(host).host.name: place for place, host in enumerate(plan.order)}
    for name in sorted(names, key=lambda name: (places.get(name, -1), name)):
        plan.removals.append(Removal(hosts.get(name, ""), rows.get(name, {}).get("id", "")))
    for machine in leaving:
        plan.hosts[machine.host.host].is_missed = False
    plan.order = staying
    plan.endpoints = [url for name in sorted(serving - names) for url in rows[name]["client_urls"]]
    plan.commands = [survey.secrets.command("revoke", name) for name in sorted(names) if name in survey.secrets.members()]


def plan_rotation(survey: Survey, plan: Plan) -> None:
    """A member that has missed a step would be cut off by the next. Repeating a step only sends its files again."""
    secrets = survey.secrets
    if secrets.is_external:
        raise Refusal(f"With retcd_certificates, your own tool replaces the CAs. See {external.PAGE}.")
    step = survey.options["ca_step"]
    last = secrets.state.get("step", "finish")
    names = {*secrets.members(), *(row["name"] for row in survey.members if row["name"])}
    if missing := sorted(names - {machine.host.name for machine in survey.targets}):
        raise Refusal(f"Each step needs all members, but this run does not reach {', '.join(missing)}.")
    for machine in survey.targets:
        if machine.info["binary"] not in ("", "/usr/bin/etcd", "/usr/local/bin/etcd"):
            raise Refusal(f"{machine.host.host} runs {machine.info['binary']}. etcd reads its CAs only at a start, so it would be cut off.")
    if step == last:
        return
    if step != (expected := CA_STEPS[(CA_STEPS.index(last) + 1) % len(CA_STEPS)]):
        raise Refusal(f"The next step is {expected}, not {step}.")
    for machine in survey.targets:
        if step != "trust" and machine.lacks(secrets.member_files(machine.host.name)):
            raise Refusal(f"{machine.host.host} lacks the current certificates. First repeat the step {last}.")
    plan.commands = [secrets.command("rotate-ca", step)]
