"""Checks the certificates that a page creates with `openssl verify -x509_strict`. Python 3.13 and later verify by these rules."""

import os
import re
import subprocess
import tempfile

# Commands that may create a certificate.
COMMANDS = re.compile(r"openssl|cfssl|keytool|etcdutl pki|auto.tls", re.IGNORECASE)

CERTIFICATE = re.compile(rb"^-----BEGIN CERTIFICATE-----\n[^-]+-----END CERTIFICATE-----\n", re.MULTILINE)


class Certificates:
    """The certificates of one page. Each is checked when it first appears, and a CA with each certificate that it has signed."""

    def __init__(self) -> None:
        self._seen: set[bytes] = set()

    def check(self, folders: list[str], since: str) -> list[str]:
        """Returns the errors of the new certificates in files that are newer than the file `since`."""
        # Running members delete files meanwhile, so `find` may fail, and a file may be gone.
        found = subprocess.run(["find", *folders, "-type", "f", "-size", "-64k", "-newer", since, "-print0"], capture_output=True)
        new: dict[bytes, str] = {}
        for path in found.stdout.split(b"\0")[:-1]:
            try:
                with open(path, "rb") as file:
                    new |= {pem: os.fsdecode(path) for pem in CERTIFICATE.findall(file.read()) if pem not in self._seen}
            except FileNotFoundError:
                continue
        self._seen |= new.keys()
        errors = []
        with tempfile.NamedTemporaryFile() as trusted:
            # OpenSSL follows a chain to its root, even if the leaf is in this file too.
            trusted.write(b"".join(self._seen))
            trusted.flush()
            command = ["openssl", "verify", "-x509_strict", "-trusted", trusted.name]
            for pem, name in new.items():
                result = subprocess.run(command, input=pem, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
                if result.returncode != 0:
                    errors.append(f"{name} fails `openssl verify -x509_strict`:\n{result.stdout.decode()}")
        return errors
