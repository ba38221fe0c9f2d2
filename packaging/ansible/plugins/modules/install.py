#!/usr/bin/python
"""Installs the deb, the rpm or the archive, also over a newer release. The modules apt and dnf would need Python bindings."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import machine
from ..module_utils.machine import GID, Refusal, Result, run

DOCUMENTATION = """
module: install
short_description: Install the deb, the rpm or the archive
description:
  - It also creates the user and the group C(etcd), and deletes the uploaded file.
options:
  path: {type: str, required: true, description: The uploaded file.}
  only_try: {type: bool, default: false, description: Only checks that the file is an intact package of retcd.}
  unit: {type: str, description: The systemd unit for the archive.}
  backup_url: {type: str, description: The backup store. A new user gets the IDs of its directory.}
author: The retcd authors
"""

PROGRAMS = ["etcdutl", "etcdctl", "etcd"]
# Automatic updates hold the lock of dpkg for minutes after a first boot.
LOCK_SECONDS = 300


def install(module: AnsibleModule) -> Result:
    path = Path(module.params["path"])
    if module.params["only_try"]:
        if not module.check_mode:
            try_package(path)
        return {"changed": False}
    if not module.check_mode:
        create_user(Path(module.params["backup_url"]))
        if path.suffix == ".deb":
            install_deb(path)
        elif path.suffix == ".rpm":
            install_rpm(path)
        else:
            install_archive(path, module.params["unit"])
        record = {"sha256": hashlib.sha256(path.read_bytes()).hexdigest(), "binary": machine.binary_state()}
        machine.ETC.mkdir(exist_ok=True)
        machine.write(machine.PACKAGE_RECORD, json.dumps(record).encode())
        path.unlink()
    return {"changed": True, "diff": {"prepared": f"install {path.name}"}}


def try_package(path: Path) -> None:
    if path.suffix == ".deb":
        check_deb_name(path)
        run("dpkg-deb", "--contents", path)
        built_for, own = run("dpkg-deb", "--field", path, "Architecture").strip(), run("dpkg", "--print-architecture").strip()
        if built_for not in (own, "all"):
            raise Refusal(f"{path.name} is for {built_for}, and this machine is {own}.")
    elif path.suffix == ".rpm":
        check_rpm_name(path)
        run("rpm", "--upgrade", "--oldpackage", "--replacepkgs", "--test", path)
    else:
        with unpacked(path):
            pass


def create_user(store: Path) -> None:
    """A new machine takes the IDs of a backup directory that other members use, if they are free."""

    def exists(database: str, key: str | int) -> bool:
        return bool(run("getent", database, str(key), check=False))

    uid, gid = (store.stat().st_uid, store.stat().st_gid) if store.is_absolute() and store.is_dir() else (0, 0)
    if not exists("group", "etcd"):
        run("groupadd", "--system", "--force", f"--gid={GID if exists('group', gid) else gid}", "etcd")
    if not exists("passwd", "etcd"):
        chosen = [] if exists("passwd", uid) else [f"--uid={uid}"]
        home = ["--home-dir=/var/lib/etcd", "--no-create-home"]
        run("useradd", "--system", *chosen, "--gid=etcd", *home, "--shell=/usr/sbin/nologin", "etcd")


def check_name(path: Path, name: str) -> None:
    if name != "retcd":
        raise Refusal(f"{path.name} is the package {name}, not retcd.")


def check_deb_name(path: Path) -> None:
    check_name(path, run("dpkg-deb", "--field", path, "Package").strip())


def check_rpm_name(path: Path) -> None:
    check_name(path, run("rpm", "--query", "--package", "--nosignature", "--queryformat=%{NAME}", path))


def install_deb(path: Path) -> None:
    check_deb_name(path)
    deadline = time.monotonic() + LOCK_SECONDS
    while True:
        try:
            run("dpkg", "--force-confold", "--install", path)
            return
        except Refusal as refusal:
            if "locked by another process" not in str(refusal) or time.monotonic() > deadline:
                raise
        time.sleep(2)


def install_rpm(path: Path) -> None:
    """A machine that demands signatures keeps that rule."""
    check_rpm_name(path)
    try:
        run("rpm", "--upgrade", "--oldpackage", "--replacepkgs", path)
    except Refusal as refusal:
        if "does not verify" not in str(refusal):
            raise
        raise Refusal(f"{refusal} Import the key of a signed rpm with `rpm --import`, or use the tar.gz as retcd_package.") from None


def install_archive(path: Path, unit: str) -> None:
    with unpacked(path) as staged:
        for name, target in staged.items():
            target.replace(target.with_name(name))
    machine.write(Path("/etc/systemd/system/etcd.service"), unit.replace("/usr/bin/etcd", "/usr/local/bin/etcd").encode(), 0o644)
    run("systemctl", "daemon-reload")


@contextmanager
def unpacked(path: Path) -> Iterator[dict[str, Path]]:
    """Yields the three binaries under temporary names, once they are known to run here."""
    staged = {name: Path(f"/usr/local/bin/.{name}.new") for name in PROGRAMS}
    try:
        with tarfile.open(path) as archive:
            entries = {entry.name.partition("/")[2]: entry for entry in archive if entry.isfile()}
            for name, target in staged.items():
                source = archive.extractfile(entries[name]) if name in entries else None
                if source is None:
                    raise Refusal(f"{path.name} has no {name}.")
                with target.open("wb") as file:
                    shutil.copyfileobj(source, file)
                    file.flush()
                    os.fsync(file.fileno())
                target.chmod(0o755)
        if "retcd" not in run(staged["etcd"], "--version"):
            raise Refusal(f"{path.name} is not an archive of retcd.")
        yield staged
    except (tarfile.TarError, EOFError) as error:
        raise Refusal(f"{path.name} is damaged. {machine.as_sentences(str(error).splitlines())}") from None
    finally:
        for target in staged.values():
            target.unlink(missing_ok=True)


if __name__ == "__main__":
    ARGUMENTS = {
        "path": {"type": "str", "required": True},
        "only_try": {"type": "bool", "default": False},
        "unit": {"type": "str"},
        "backup_url": {"type": "str"},
    }
    machine.run_module(ARGUMENTS, install)
