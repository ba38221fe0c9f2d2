"""Refuses a `pki` that is behind the cluster: an old copy, a stale clone, or one after a revert or a merge in git.

Git can change each file of the folder on its own, so what would be sent is compared with what the members have.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from datetime import datetime, timezone

from cryptography import x509

from ..module_utils.machine import PKI, Refusal
from .secrets import TRUST_FILES
from .survey import Machine, Survey


def check(survey: Survey, machine: Machine) -> None:
    if survey.options["accept_pki"] or not machine.has_data:
        return
    for finding in find(survey, machine):
        raise Refusal(
            f"{finding} Use the newest copy of {survey.secrets.pki}; in git, pull and resolve any conflict. If no copy is newer, see "
            "'Return to an older backup' in docs/reference/certificates.md, and then add -e retcd_accept_pki=true."
        )


def find(survey: Survey, machine: Machine) -> Iterator[str]:
    host, secrets = machine.host.host, survey.secrets
    present = {machine.info["files"].get(str(PKI / name)) for name in TRUST_FILES} - {None}
    if present - secrets.trust_history():
        yield f"{host} has CAs that did not come from this pki, which may trust retired ones."
    for row in survey.members:
        # A member has no name before its first start.
        if row["name"] and not secrets.knows(row["name"], row["peer_urls"]):
            yield f"The cluster has the member {row['name']}, which this pki lacks, so that would miss revocations."
    files = secrets.member_files(machine.host.name)
    for name, content in machine.info["crls"].items():
        new = files.get(str(PKI / name))
        if new is not None and revoked_serials(base64.b64decode(content)) - revoked_serials(new):
            yield f"{host} has revocations that did not come from this pki, which would admit those keys again."
    if lost := lost_names(machine.info["certificate"].encode(), files.get(str(PKI / "server.pem"), b"")):
        yield f"{host} has a newer certificate than this pki, with {', '.join(lost)}."


def revoked_serials(crl: bytes) -> set[int]:
    """A damaged list revokes nothing."""
    try:
        return {entry.serial_number for entry in x509.load_der_x509_crl(crl)}
    except ValueError:
        return set()


def lost_names(present: bytes, new: bytes) -> list[str]:
    """Returns the names that a return to an older certificate would lose. A damaged one is refused or replaced when it is sent."""
    try:
        certificates = [x509.load_pem_x509_certificate(pem) for pem in (present, new)]
        extensions = [one.extensions.get_extension_for_class(x509.SubjectAlternativeName) for one in certificates]
    except (ValueError, x509.ExtensionNotFound):
        return []
    names = [{str(name.value) for name in extension.value} for extension in extensions]
    return sorted(names[0] - names[1]) if valid_from(certificates[0]) > valid_from(certificates[1]) else []


def valid_from(certificate: x509.Certificate) -> datetime:
    # The first name needs cryptography 42, which deprecates the second.
    return getattr(certificate, "not_valid_before_utc", None) or certificate.not_valid_before.replace(tzinfo=timezone.utc)


def valid_until(certificate: x509.Certificate) -> datetime:
    return getattr(certificate, "not_valid_after_utc", None) or certificate.not_valid_after.replace(tzinfo=timezone.utc)
