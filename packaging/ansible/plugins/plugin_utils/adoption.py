"""Decides whether a foreign member may be adopted. See ../module_utils/foreign.py for the steps on its machine.

The adoption replaces the member's unit and settings. It changes no setting that somebody has chosen, unless the inventory names it.
"""

from __future__ import annotations

import json

from ..module_utils.machine import TLS_FLAGS, Refusal
from .settings import PEER_NAMES, Settings
from .survey import Machine, Survey

# These only matter for a start without data, or say where the old settings are, or the inventory has a variable for them.
# Each is the start of a flag's name.
REPLACED = tuple("initial- discovery auto-join config-file runtime-config-file force-new-cluster backup-url backup-recipient".split())


def check(survey: Survey, machine: Machine, wanted: Settings) -> None:
    check_cluster(survey, machine)
    present = machine.flags()
    for flag in ["client-cert-auth", "peer-client-cert-auth"]:
        if present.get(flag, "").lower() not in ("true", "t", "1"):
            raise Refusal(f"it runs without --{flag}, so an adoption could lock out others. First turn that on: docs/start/enable-tls.md.")
    for name, flag in TLS_FLAGS.items():
        if not flag.startswith(REPLACED) and present.get(flag, "") != wanted.flags.get(flag, ""):
            raise Refusal(f"its --{flag} is {present.get(flag) or 'not set'}. Give {name} in retcd_certificates the same value.")
    changed = {
        flag: value
        for flag, value in sorted(present.items())
        if flag not in (*machine.host.settings, PEER_NAMES, "client-cert-auth", "peer-client-cert-auth")
        and not flag.startswith(REPLACED)
        and set(value.split(",")) != set(wanted.flags.get(flag, "").split(","))
    }
    if changed:
        mapping = json.dumps(changed).replace('"', "'")
        raise Refusal(
            f"an adoption would change these settings: {mapping}. Add each to retcd_settings, or to this host's retcd_host_settings, "
            "with this value or with the one that you want."
        )
    own = {*machine.host.options["environment"], *wanted.variables}
    if wanted.credentials:
        own |= {"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"}
    if lacking := sorted(set(machine.info["foreign"]["variables"]) - own):
        raise Refusal(f"it runs with the variables {', '.join(lacking)}. Add them to retcd_environment.")


def check_cluster(survey: Survey, machine: Machine) -> None:
    """The peer port will admit only the members whose certificates this run can read."""
    if not survey.members or not survey.row(machine.host).get("is_serving"):
        raise Refusal("an adoption needs a healthy cluster. Run `etcdctl doctor`, and follow its fix.")
    reached = [survey.row(other.host) for other in survey.reached]
    if missing := [row["name"] or row["id"] for row in survey.members if row not in reached]:
        raise Refusal(f"an adoption needs all members, but the inventory lacks {', '.join(missing)}, or SSH does not reach that.")
    if (urls := survey.row(machine.host).get("peer_urls", [])) != [machine.host.peer_url]:
        raise Refusal(f"the cluster has it at {', '.join(urls)}, not at {machine.host.peer_url}. Set retcd_address. The port must be 2380.")
