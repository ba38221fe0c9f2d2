"""Refuses an inventory or a `pki` that is behind the cluster, because it would give back what was taken away.

Each member has a record of the last run that changed either: its line in the history beside the inventory, the inventory's checksum, and
the keys of `pki`. An inventory without that line has not seen the change. The line is written first, so an interrupted run can be repeated.
"""

from __future__ import annotations

import base64
import re
from datetime import datetime, timezone

from cryptography import x509

from ..module_utils.machine import PKI, Refusal, Result, read, split_certificates
from .survey import Machine, Survey


def check(survey: Survey) -> None:
    last, path = survey.last_record(), survey.options["history"]
    if last and last["run"] not in history(survey) and last["inventory"] != survey.inventory_checksum():
        raise Refusal(
            f"This inventory is outdated: {path} lacks the cluster's last change. Use the newest copy of both; in git, pull what was "
            "applied. If there is none, or to undo that change, add this line to that file, and compare with --check --diff before "
            f"you apply: {last['run']}"
        )
    findings = (find_lacking(survey, machine) for machine in survey.reached if machine.has_data)
    if not survey.options["accept_pki"] and (lacking := next(filter(None, findings), "")):
        raise Refusal(
            f"{survey.secrets.pki} lacks {lacking}, which the cluster has. Use its newest copy; in git, pull and resolve any conflict. If "
            "no copy is newer, see 'Return to an older backup' in docs/reference/certificates.md, and then add -e retcd_accept_pki=true."
        )


def find_lacking(survey: Survey, machine: Machine) -> str:
    """Git can change each file on its own, so the CAs and revocations that would be sent are compared with the member's own."""
    files = survey.secrets.member_files(machine.host.name)
    old, new = split_certificates(machine.info["client_ca"]), split_certificates(files.get(str(PKI / "client-ca.pem"), b"").decode())
    # The oldest CA is first. No retired one may return, and the newest may not go.
    if set(old) & set(new) and (new[0] not in old or old[-1] not in new):
        return "a change of the CAs"
    for path, content in machine.info["crls"].items():
        if path in files and revoked_serials(base64.b64decode(content)) - revoked_serials(files[path]):
            return "a revocation"
    record = survey.last_record() or machine.info["record"]
    return ", ".join(sorted(set(record.get("pki", [])) - set(survey.secrets.contents()))[:3])


def revoked_serials(crl: bytes) -> set[int]:
    """A damaged list revokes nothing."""
    try:
        return {entry.serial_number for entry in x509.load_der_x509_crl(crl)}
    except ValueError:
        return set()


def history(survey: Survey) -> list[str]:
    """A line starts with its number, so the newest is the greatest. Git may have left conflict markers."""
    return re.findall(r"\d{6} \S+Z", read(survey.options["history"]).decode(errors="replace"))


def record(survey: Survey, run: str) -> Result:
    """Returns the record for the members: the last one if nothing differs, or else that of `run`."""
    last = survey.last_record()
    own = {"id": survey.secrets.id, "inventory": survey.inventory_checksum(), "pki": survey.secrets.contents()}
    return last if last | own == last else own | {"run": run}


def extend_history(survey: Survey) -> bool:
    """Returns whether the file has changed."""
    number = int(max([survey.last_record().get("run", "0"), *history(survey)])[:6]) + 1
    run = record(survey, f"{number:06} {datetime.now(timezone.utc):%FT%T.%fZ}")["run"]
    if is_new := run not in history(survey):
        path = survey.options["history"]
        try:
            with path.open("a") as file:
                file.write(f"{run}\n")
        except OSError as error:
            raise Refusal(f"Cannot write {path}: {error.strerror}. Run the playbook from a writable copy of the inventory.") from error
    return is_new
