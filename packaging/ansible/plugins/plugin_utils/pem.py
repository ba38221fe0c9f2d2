"""Reads and verifies certificates on the control machine."""

from __future__ import annotations

import functools
import ipaddress
import re
import subprocess
import tempfile
from pathlib import Path

from cryptography import x509

from ..module_utils.machine import Refusal


def common_name(chain: str) -> str:
    """Returns that of the first certificate, or nothing."""
    try:
        names = x509.load_pem_x509_certificate(chain.encode()).subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except ValueError:
        return ""
    return str(names[-1].value) if names else ""


def has_host(chain: str, host: str) -> bool:
    """Whether a subject alternative name of the first certificate covers this address or DNS name."""
    try:
        names = x509.load_pem_x509_certificate(chain.encode()).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return False
    try:
        return ipaddress.ip_address(host) in names.get_values_for_type(x509.IPAddress)
    except ValueError:
        return not {host, f"*.{host.partition('.')[2]}"}.isdisjoint(map(str.lower, names.get_values_for_type(x509.DNSName)))


def is_crl(content: bytes) -> bool:
    try:
        if b"-----BEGIN" not in content:
            x509.load_der_x509_crl(content)
        for rest in content.split(b"-----BEGIN")[1:]:
            x509.load_pem_x509_crl(b"-----BEGIN" + rest)
    except ValueError as error:
        # A file in DER may have several lists.
        return "ExtraData" in str(error)
    return True


@functools.cache
def find_fault(trusted: str, chain: str, purpose: str, time: int | None = None) -> str:
    """Returns why these CAs do not accept a chain for a purpose, `sslserver` or `sslclient`. Without a time, dates do not count."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "trusted").write_text(trusted)
        Path(directory, "chain").write_text(chain)
        when = ["-no_check_time"] if time is None else ["-attime", str(time)]
        command = ["openssl", "verify", "-partial_chain", "-purpose", purpose, *when, "-trusted", "trusted", "-untrusted", "chain", "chain"]
        try:
            result = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        except FileNotFoundError:
            raise Refusal("This machine needs openssl, to check the files of retcd_certificates.") from None
    return "" if result.returncode == 0 else next(iter(re.findall(r"depth lookup: *(.*)", result.stdout)), "it cannot be read")
