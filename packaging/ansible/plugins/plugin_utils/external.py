"""Certificates that another tool writes on the machines. The playbooks only read them, and no key leaves its machine.

The machines report the public parts. Each certificate must work for its own member, and with the files of all others, including those
that a running member still uses.
"""

from __future__ import annotations

import base64
import shlex

from ..module_utils.machine import PKI, Refusal
from . import pem
from .survey import Machine, Survey

# Each certificate, with the CAs that must accept it, and for which purposes.
USES = {"cert": ("ca", ["sslserver"]), "peer_cert": ("peer_ca", ["sslserver", "sslclient"]), "root_cert": ("ca", ["sslclient"])}
PAGE = "docs/start/company-ca.md"


def check(survey: Survey, machines: list[Machine]) -> None:
    """Checks the machines that a run may start or restart. A fault of one file is found before those that it causes on other machines."""
    if not survey.secrets.is_external:
        return
    for step in (check_own, check_with_others, check_names):
        for machine in machines:
            try:
                step(survey, machine)
            except Refusal as refusal:
                raise Refusal(f"{machine.host.host}: {refusal} See {PAGE}.") from None


def check_own(_: Survey, machine: Machine) -> None:
    if errors := machine.info["tls_errors"]:
        raise Refusal(errors[0])
    for path, content in machine.info["tls_crls"].items():
        if not pem.is_crl(base64.b64decode(content)):
            raise Refusal(f"{path} is no revocation list, so the member would refuse all connections.")
    paths, files = machine.host.options["certificates"], machine.info["tls"]
    for name, (ca, purposes) in USES.items():
        for purpose in purposes:
            if fault := pem.find_fault(files[ca], files[name], purpose, int(machine.info["time"])):
                use = purpose.removeprefix("ssl")
                raise Refusal(f"{paths[name]} does not work as a {use} certificate with the CAs in {paths[ca]}: {fault}.")
        if "sslserver" in purposes and not pem.has_host(files[name], machine.host.address):
            raise Refusal(f"{paths[name]} lacks the member's address, {machine.host.address}, in its subject alternative names.")


def check_with_others(survey: Survey, machine: Machine) -> None:
    own = machine.info["tls"]
    for other in (other for other in survey.reached if other is not machine):
        for theirs, when in [(other.info["tls"], ""), (other.info["tls_in_use"], ", as it runs now,")]:
            for name, (ca, _) in USES.items():
                for trusting, showing in [(own, theirs), (theirs, own)]:
                    if trusting.get(ca) and showing.get(name) and pem.find_fault(trusting[ca], showing[name], "any"):
                        raise Refusal(
                            f"this member and {other.host.host}{when} would not accept each other's {name}. The file {ca} of each "
                            "member must have the CAs of all members."
                        )


def check_names(survey: Survey, machine: Machine) -> None:
    paths, files = machine.host.options["certificates"], machine.info["tls"]
    entries = {entry["name"] for entry in survey.options["applications"]}
    user = pem.common_name(files["root_cert"])
    if not user or user != survey.root_user() or user in entries:
        raise Refusal(f"{paths['root_cert']} needs the same common name on all machines, and no entry of retcd_applications may have it.")
    if any(text in machine.info.get("error", "") for text in ["permission denied", "user name not found"]):
        raise Refusal(f"{paths['root_cert']} is for the user {user}, who does not have the role root in this cluster.")
    if not machine.host.has_own_peer_names:
        name = pem.common_name(files["peer_cert"])
        if not name or set(name) & set("*,'") or name in entries or "peer-client-cert-file" in machine.host.settings:
            raise Refusal(
                f"the peer port admits members by their common names, so {paths['peer_cert']} needs one that no client has, without a "
                "wildcard or a comma. For other certificates, or with peer-client-cert-file, list the members yourself, in the setting "
                "peer-cert-allowed-hostname or peer-cert-allowed-cn."
            )


def member_files(machine: Machine) -> dict[str, bytes]:
    """Returns the settings for etcdctl in a root shell on the machine, at the same path as with `etcdutl pki`."""
    paths = machine.host.options["certificates"]
    variables = {"CACERT": paths["ca"], "CERT": paths["root_cert"], "KEY": paths["root_key"]}
    if not pem.has_host(machine.info["tls"]["cert"], "127.0.0.1"):
        variables["ENDPOINTS"] = machine.host.client_url
    lines = [f"export ETCDCTL_{name}={shlex.quote(value)}\n" for name, value in variables.items()]
    return {str(PKI / "etcdctl.env"): "".join(["# Written by the Ansible collection retcd.cluster.\n", *lines]).encode()}
