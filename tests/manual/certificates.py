"""Checks the certificates that a page creates with `openssl verify -x509_strict`. Python 3.13 and later verify by these rules."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

# Commands that may create a certificate.
COMMANDS = re.compile(r"openssl|cfssl|keytool|etcdutl pki|auto.tls", re.IGNORECASE)

CERTIFICATE = re.compile(rb"^-----BEGIN CERTIFICATE-----\n[^-]+-----END CERTIFICATE-----\n", re.MULTILINE)


class Certificates:
    """The certificates of one cluster. Each is checked when it first appears, and a CA with each certificate that it has signed."""

    def __init__(self) -> None:
        self._seen: set[bytes] = set()

    def check(self, directories: list[Path]) -> list[str]:
        """Returns the errors of the new certificates below the directories."""
        # Running members delete files meanwhile, so `find` may fail, and a file may be gone.
        found = subprocess.run(["find", *directories, "-type", "f", "-size", "-64k", "-print0"], capture_output=True)
        new: dict[bytes, str] = {}
        for path in found.stdout.split(b"\0")[:-1]:
            try:
                with open(path, "rb") as file:
                    new |= {pem: os.fsdecode(path) for pem in CERTIFICATE.findall(file.read()) if pem not in self._seen}
            except FileNotFoundError:
                continue
        self._seen |= new.keys()
        errors = []
        for pem, name in new.items():
            # A root CA is verified against itself alone. Of two roots with one subject and key, OpenSSL looks only at the first, and
            # rejects the other. For all other certificates, it follows the chain to its root, even if the leaf is trusted too.
            if verify(pem, trusted=pem) and (error := verify(pem, trusted=b"".join(sorted(self._seen)))):
                errors.append(f"{name} fails `openssl verify -x509_strict`:\n{error}")
        return errors


def verify(pem: bytes, trusted: bytes) -> str | None:
    """Returns the output of OpenSSL if it rejects the certificate."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(trusted)
        file.flush()
        command = ["openssl", "verify", "-x509_strict", "-trusted", file.name]
        result = subprocess.run(command, input=pem, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return None if result.returncode == 0 else f"exit status {result.returncode}: {result.stdout.decode()}"
