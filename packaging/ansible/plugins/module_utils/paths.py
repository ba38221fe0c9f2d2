"""Finds the paths in the inventory that the member could not use. It changes nothing, so it also works in a dry run."""

from __future__ import annotations

import base64
import grp
import os
import pwd
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from .machine import ETC, GID, PROBE_PREFIX, split_certificates

# The service gives this directory to the member, and starts the member there.
HOME = Path("/var/lib/etcd")
NOBODY = 65534
PAIRS = {"cert": "key", "peer_cert": "peer_key", "root_cert": "root_key"}


def has_user() -> bool:
    return any(user.pw_name == "etcd" for user in pwd.getpwall())


def member_may(test: str, path: Path | str) -> bool:
    """Runs `test`, such as with -r, as the user etcd. Until that user exists, it has only the rights of its group."""
    if has_user():
        user = pwd.getpwnam("etcd")
        uid, groups = user.pw_uid, os.getgrouplist("etcd", user.pw_gid)
    else:
        uid, groups = NOBODY, [next((group.gr_gid for group in grp.getgrall() if group.gr_name == "etcd"), GID)]
    return subprocess.run(["test", test, path], user=uid, group=groups[0], extra_groups=groups, cwd="/").returncode == 0


def nearest(path: Path) -> Path:
    """Returns the path if it exists, or else the nearest directory above it that does."""
    return next(above for above in (path, *path.parents) if above.exists())


def find_unwritable(directories: list[str], outputs: list[str]) -> Iterator[str]:
    """The playbook gives the member its `directories`. The member creates its `outputs`, which are log files, itself."""
    own = [HOME / directory for directory in directories]
    for directory in (directory for directory in own if not directory.is_relative_to(HOME)):
        if not nearest(directory).is_dir() or not os.access(nearest(directory), os.W_OK):
            yield f"nobody can write to {directory}, because {nearest(directory)} is read-only or is no directory."
        elif not member_may("-x", nearest(directory.parent)):
            yield f"the user etcd cannot write to {directory}. Let it enter the directories above that."
    for path in (HOME / output for output in outputs):
        will_be_own = not path.exists() and any(path.is_relative_to(directory) for directory in (HOME, *own))
        if not will_be_own and (path.is_dir() or not member_may("-w", nearest(path))):
            yield f"the user etcd cannot write the file {path}. Create its directory, and give that to this user."


def is_unused(store: Path) -> bool:
    """Whether a backup directory is empty and root's, so that the playbook gives it to the members."""
    found = store.stat()
    try:
        return (found.st_uid, found.st_gid) == (0, 0) and all(name.startswith(("lost+found", PROBE_PREFIX)) for name in os.listdir(store))
    except PermissionError:
        return False


def is_store_writable(store: Path) -> bool:
    """A new user etcd gets the IDs of the directory."""
    return not store.is_dir() or not has_user() or is_unused(store) or member_may("-w", store)


def find_unusable(certificates: Mapping[str, str]) -> Iterator[str]:
    """Checks the files of `retcd_certificates`. Their owners and modes are for the tool that writes them to decide."""
    if certificates and ETC.exists() and not member_may("-x", ETC):
        yield f"the user etcd cannot enter {ETC}, where its settings belong."
    for name, path in certificates.items():
        if not os.path.isfile(path):
            yield f"the file {path} is missing. Let your tool write it first."
        elif not member_may("-r", path):
            yield f"the user etcd cannot read {path}. Let your tool give the file to the group etcd, with the mode 640."
        elif name.endswith(("ca", "cert")) and not read_certificates(path):
            yield f"{path} has no certificate in the PEM format."
    for pair in [(certificates[one], certificates[key]) for one, key in PAIRS.items() if certificates]:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(*pair, password="")
        except OSError as error:
            yield f"{pair[1]} is not the key of {pair[0]}, or is damaged or encrypted: {error}"


def read_certificates(path: str) -> str:
    """Returns no key, and nothing for a missing file."""
    text = Path(path).read_text(errors="replace") if os.path.isfile(path) else ""
    return "\n".join(split_certificates(text))


def read_revocations(certificates: Mapping[str, str]) -> dict[str, str]:
    """Returns the revocation lists in base64, by their paths."""
    lists = [path for name, path in certificates.items() if name.endswith("crl") and os.path.isfile(path)]
    return {path: base64.b64encode(Path(path).read_bytes()).decode() for path in lists}


def read_public(certificates: Mapping[str, str]) -> dict[str, str]:
    return {name: read_certificates(path) for name, path in certificates.items() if name.endswith(("ca", "cert"))}
