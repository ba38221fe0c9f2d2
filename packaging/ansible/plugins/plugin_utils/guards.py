"""Refuses an inventory that does not fit the machines, before anything changes."""

from __future__ import annotations

import os

from ..module_utils.machine import Refusal, read, split_certificates
from . import adoption, elsewhere, outdated, ownership
from .secrets import EXTERNAL_ID
from .settings import DATA_DIR, Settings
from .survey import Machine, Survey


def check_cluster(survey: Survey) -> None:
    if not survey.targets:
        raise Refusal("None of the machines can be reached and inspected. The reasons are above.")
    for place, one in enumerate(survey.reached):
        for other in survey.reached[:place]:
            if one.info["identity"] == other.info["identity"]:
                raise Refusal(f"{other.host.host} and {one.host.host} are the same machine.")
    for machine in survey.reached:
        ownership.check(survey, machine)
    check_same_inventory(survey)
    for machine in survey.reached:
        if ownership.is_reinstalled(survey, machine):
            continue
        name = machine.flags().get("name")
        if machine.has_data and name != machine.host.name:
            raise Refusal(
                f"{machine.host.host} has the data of another member, {name or 'without a name'}. Check its address. If that is this "
                "member's name, set retcd_name."
            )
        check_pki(survey, machine)
    outdated.check(survey)


def check_same_inventory(survey: Survey) -> None:
    """Machines without data may replace lost ones, or be meant for a second cluster. With these certificates, they would join the first."""
    secrets = survey.secrets
    if not secrets.state or any(machine.has_data for machine in survey.reached):
        return
    first = secrets.last_inventory()
    has_other_inventory = os.path.isfile(first) and os.path.realpath(first) != os.path.realpath(survey.inventory_file)
    if has_other_inventory or set(secrets.members()).isdisjoint(machine.host.name for machine in survey.machines):
        raise Refusal(
            f"{secrets.pki} belongs to the cluster of {first or 'another inventory'}, with {', '.join(secrets.members())}. Give a second "
            "cluster its own retcd_secrets_dir. To replace lost machines, use that inventory and those names."
        )
    if running := elsewhere.find_members(secrets, [machine.host for machine in survey.machines]):
        raise Refusal(
            f"{secrets.pki} belongs to a cluster that still runs: {', '.join(running)}. Give a second cluster its own retcd_secrets_dir, "
            "without a copy of pki. If these machines are to replace that cluster, list its members in the inventory too, or stop them."
        )


def check_pki(survey: Survey, machine: Machine) -> None:
    pki = survey.secrets.pki
    if not machine.has_data:
        return
    was_external = machine.info["record"].get("id") == EXTERNAL_ID
    if machine.is_configured and was_external != survey.secrets.is_external:
        raise Refusal(
            f"{machine.host.host} was set up {'with' if was_external else 'without'} retcd_certificates. The playbooks cannot change "
            "that in a cluster with data, because the members would refuse each other."
        )
    if survey.secrets.is_external:
        return
    if not survey.secrets.state:
        raise Refusal(
            f"{machine.host.host} has data, but {pki} is missing, and new CAs would lock everybody out. Put the folder there, set "
            "retcd_secrets_dir, or see docs/tasks/lost-admin-machine.md."
        )
    trusted = split_certificates(machine.info["client_ca"])
    known = "".join(read(path).decode(errors="replace") for path in pki.glob("ca/client-ca-*[0-9].pem"))
    if trusted and not any(certificate in known for certificate in trusted):
        raise Refusal(f"{machine.host.host} trusts none of the CAs in {pki}. That folder is outdated, or belongs to another cluster.")


def check_change(survey: Survey, machine: Machine, wanted: Settings) -> None:
    """Checks a machine that is about to get its package and settings."""
    ownership.check_start(machine)
    try:
        if machine.is_foreign:
            adoption.check(survey, machine, wanted)
        check_package(machine)
        if errors := machine.info["path_errors"]:
            raise Refusal(errors[0])
        if not machine.info["has_data_volume"] and not machine.is_running:
            raise Refusal("the volume of its data directory is in /etc/fstab, but is not mounted.")
        check_address(survey, machine)
        check_backup_key(survey, machine)
        if machine.has_data and not ownership.is_reinstalled(survey, machine):
            check_member(survey, machine, wanted)
    except Refusal as refusal:
        raise Refusal(f"{machine.host.host}: {refusal}") from None


def check_package(machine: Machine) -> None:
    package = machine.host.package
    if package.suffix not in machine.info["package_formats"]:
        raise Refusal(f"this machine cannot install {package.name}. The tar.gz works on any distribution.")
    binary = "/usr/local/bin/etcd" if package.suffix == ".gz" else "/usr/bin/etcd"
    if machine.info["binary"] not in ("", binary) and not machine.is_foreign:
        raise Refusal(f"its service runs {machine.info['binary']}, which {package.name} does not replace. See `systemctl cat etcd` there.")


def check_address(survey: Survey, machine: Machine) -> None:
    host = machine.host
    # Behind NAT, the member listens on another address than it advertises.
    if machine.info["address_error"] and "listen-peer-urls" not in host.settings:
        raise Refusal(f"it cannot listen on {host.address}: {machine.info['address_error']}. Set retcd_address to its own address.")
    # A name that only SSH knows would go into the certificates and the cluster's list of members. Running members have found each other.
    for other in (other for other in survey.reached if other.is_selected or other.has_data):
        for one, peer in [(machine, other), (other, machine)]:
            if not machine.is_running and peer.host.address in one.info["unknown_names"]:
                raise Refusal(
                    f"{one.host.host} cannot resolve {peer.host.address}. Set retcd_address of {peer.host.host} to its IP address."
                )
    listed = {other.host.name for other in survey.targets}
    for name, urls in survey.known_members().items():
        if name not in listed and host.peer_url in urls:
            raise Refusal(f"{host.address} belongs to the member {name}. Keep that name, or first {how_to_remove([name])}.")
    row = survey.row(host)
    old = ",".join(row.get("peer_urls", []))
    if machine.is_running and machine.is_configured:
        old = machine.flags().get("initial-advertise-peer-urls", "")
    if old != host.peer_url and (machine.is_running or row.get("is_serving")):
        raise Refusal(f"{host.name} runs at {old}, not at {host.address}. Correct retcd_address, or stop the member to move it.")


def how_to_remove(names: list[str]) -> str:
    return f"run the playbook retcd.cluster.remove_member with -e retcd_remove={','.join(names)}"


def check_joins(survey: Survey, order: list[Machine]) -> None:
    """Refuses new members that would wait for ever, because of members that this run does not bring back.

    The cluster adds a member only while its healthy voters are a quorum of the larger cluster. So three with one down accept none.
    """
    own_rows = [survey.row(machine.host) for machine in order]
    absent = [row for row in survey.members if not row["is_serving"] and row not in own_rows]
    joiners = [machine for machine in order if not machine.has_data]
    voters = [row for row in survey.members if not row["is_learner"]]
    count = len(voters)
    healthy = count - sum(row in voters for row in [*absent, *(survey.row(machine.host) for machine in joiners)])
    for machine in joiners:
        # It removes its predecessor first.
        count -= survey.row(machine.host) in voters
        in_the_way = [row for row in survey.members if row["is_learner"] and row not in own_rows]
        if len(in_the_way) < int(machine.host.settings.get("max-learners", 1)):
            in_the_way = [row for row in absent if row in voters and healthy <= (count + 1) // 2]
        if names := [survey.name_of(row) for row in in_the_way]:
            raise Refusal(
                f"{machine.host.name} cannot join while {' and '.join(names)} is down or is a learner. If that is gone for good, first "
                f"{how_to_remove(names)}. Otherwise bring it back: docs/tasks/member-down.md."
            )
        count, healthy = count + 1, healthy + 1


def check_member(survey: Survey, machine: Machine, wanted: Settings) -> None:
    if survey.secrets.is_revoked(machine.host.name):
        raise Refusal("it was removed, so delete it from the inventory. To add it again, first move its data directory away.")
    present = {"data-dir": DATA_DIR} | machine.flags()
    for flag in ["data-dir", "wal-dir"]:
        if present.get(flag) != wanted.flags.get(flag):
            raise Refusal(f"its {flag} is {present.get(flag, 'the default')}, and the playbook moves no data. Keep that value.")
    quota = wanted.runtime.get("quota-backend-bytes", 0)
    if present.get("quota-backend-bytes") != str(quota) and 0 < quota < machine.info.get("db_size", 0):
        raise Refusal(f"its database has {machine.info['db_size']} bytes, so a quota-backend-bytes of {quota} would stop all writes.")


def check_backup_key(survey: Survey, machine: Machine) -> None:
    """An old copy of the key file would give this machine a retired key. Members outside --limit show that too."""
    keys = survey.secrets.public_keys()
    if not keys or "backup-recipient" in machine.host.settings:
        return
    for member in survey.reached:
        recipients = member.flags().get("backup-recipient")
        has_own_key = "backup-recipient" in member.host.settings
        if member.has_data and recipients and not has_own_key and set(keys).isdisjoint(recipients.split(",")):
            raise Refusal(
                f"the backups are encrypted for {recipients}, which {survey.secrets.key} lacks. Use the newest copy of that file. If that "
                f"is lost, add `backup-recipient: {keys[-1]}` under retcd_settings for one run."
            )
