"""Builds the layer that turns this system's root file system into an empty machine. All machines of a run share it."""

import fcntl
import os
import re
import shutil
import stat
import tomllib
from collections.abc import Callable
from pathlib import Path

from . import HERE, ROOT, TARGET, Failure, call, write

PROGRAMS = ["etcd", "etcdctl", "etcdutl"]
# Installed only in the layer, so that this system gets no SSH server.
DEBIAN_PACKAGES = ["openssh-server", "openssh-client", "golang-cfssl", "ansible-core", "sudo", "git-crypt"]
DOWNLOADS = TARGET / "manual-downloads"
# The machines see only these directories of this system.
INHERITED = {"bin", "etc", "lib", "lib64", "sbin", "usr", "var"}
EMPTY = "dev home mnt opt packages proc root run srv sys tmp".split()
EMPTY += "usr/local etc/ssh etc/systemd/system var/lib/apt/lists var/lib/dpkg/updates var/log var/tmp".split()


def download(directory: Path = DOWNLOADS, packages: list[str] = DEBIAN_PACKAGES) -> None:
    """Downloads packages with the dependencies that this system lacks, unless it has them already."""
    command = ["apt-get", "-qq", "--reinstall", "--no-install-recommends", "-o", "APT::Sandbox::User=root", "-o", "Debug::NoLocking=true"]
    command += ["-o", f"Dir::Cache::Archives={directory}", "--download-only", "install", *packages]
    (directory / "partial").mkdir(parents=True, exist_ok=True)
    with open(directory / "run.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            call(*command)
        except Failure:
            # The package lists may be missing or old.
            call("apt-get", "-q", "update")
            call(*command)


def versions() -> tuple[str, str, str]:
    """Returns the package versions of the last release, this one and the next."""
    current, last, *_ = re.findall(r"^## .*\(([\d.]+-retcd[\d.]+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    start, _, minor = current.rpartition(".")
    return last, current, f"{start}.{int(minor) + 1}"


def build(directory: Path, programs: Path, extend: Callable[[Path], None] | None = None) -> Path:
    """`extend` adds further files to the root directory that it gets."""
    layer, root, work = directory / "layer", directory / "root", directory / "work"
    for name in EMPTY:
        (layer / name).mkdir(parents=True)
        os.setxattr(layer / name, "trusted.overlay.opaque", b"y")
    for name in set(os.listdir("/")) - INHERITED - set(EMPTY):
        # An overlayfs whiteout.
        os.mknod(layer / name, stat.S_IFCHR, 0)
    root.mkdir()
    work.mkdir()
    call("mount", "-t", "overlay", "overlay", "-o", f"lowerdir=/,upperdir={layer},workdir={work}", root)
    call("cp", "-a", "/dev/null", "/dev/urandom", root / "dev")
    call("cp", *DOWNLOADS.glob("*.deb"), root / "tmp")
    call("install", "-D", HERE / "machine.sh", root / "usr/local/bin/machine")
    call("install", HERE / "inventory", root / "usr/local/bin")
    apply = 'cd; [ ! -d cluster ] || cd cluster; exec ansible-playbook -i etcd.yml retcd.cluster.apply "$@"'
    write(root / "usr/local/bin/apply", f"#!/bin/sh\n{apply}\n", 0o755)
    shutil.copy(HERE / "prepare.sh", root / "tmp")
    call_inside(root, "bash", "/tmp/prepare.sh")
    add_retcd(root, directory / "retcd", programs)
    add_etcd(root, directory)
    add_collection(root)
    if extend:
        extend(root)
    call("umount", root)
    return layer


def call_inside(root: Path, *command: str) -> None:
    call("chroot", root, "env", "-i", "PATH=/usr/sbin:/usr/bin", "LANG=C.UTF-8", *command)


def add_collection(root: Path) -> None:
    """Packs the working tree's collection. tests/packages compares the archive of `xtask dist` with the same files."""
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    pack_collection(root, ROOT / "packaging/ansible", version, "/packages")


def pack_collection(root: Path, files: Path, version: str, output_directory: str) -> None:
    source = root / "tmp/collection"
    shutil.copytree(files, source)
    write(source / "galaxy.yml", (source / "galaxy.yml").read_text().replace("0.0.0", version))
    # Ansible needs semaphores.
    (root / "dev/shm").mkdir(exist_ok=True)
    call_inside(root, "ansible-galaxy", "collection", "build", f"--output-path={output_directory}", "/tmp/collection")
    call("rm", "-rf", source, root / "root/.ansible")


def add_retcd(root: Path, tree: Path, programs: Path) -> None:
    """Builds the deb and the tar file. Their binaries are links into the layer, which saves seconds in each installation."""
    (root / "packages/bin").mkdir()
    for name in PROGRAMS:
        call("strip", "-o", root / "packages/bin" / name, programs / name)
    link_programs(tree, "/packages/bin", PROGRAMS)
    release = f"etcd-v{versions()[1]}-linux-amd64"
    call("tar", "-czf", root / f"packages/{release}.tar.gz", "-C", tree / "usr", f"--transform=s/^bin/{release}/", "bin")
    shutil.copytree(ROOT / "packaging/deb", tree / "DEBIAN")
    for source, path in [
        ("etcd.service", "usr/lib/systemd/system/etcd.service"),
        ("etcd.service", "usr/share/retcd/etcd.service"),
        ("uses-package", "usr/share/retcd/uses-package"),
        ("chart/alerts.yaml", "usr/share/retcd/alerts.yaml"),
        ("chart/dashboard.json", "usr/share/retcd/dashboard.json"),
        ("../CHANGELOG.md", "usr/share/retcd/CHANGELOG.md"),
        ("etcd.env", "etc/default/etcd"),
    ]:
        write(tree / path, (ROOT / "packaging" / source).read_text())
    control = (tree / "DEBIAN/control").read_text()
    for version in versions():
        pack_retcd(tree, control, version, root / f"packages/retcd_{version}_amd64.deb")


def add_etcd(root: Path, directory: Path) -> None:
    """Adds etcd's binaries, and packs Debian's files again. `testkit fetch-etcd` does not keep their maintainer scripts."""
    fetched = sorted(TARGET.glob("real-etcd/[0-9]*"))
    if not (found := os.environ.get("RETCD_REAL_ETCD") or fetched and fetched[-1]):
        raise Failure("real etcd is missing: run `.ci/run real-etcd`")
    debian = Path(found)
    for version, source in [("3.5", debian / "usr/bin"), ("3.6", TARGET / "embed-etcd/3.6"), ("3.7", TARGET / "embed-etcd/3.7")]:
        call("install", "-D", "-t", root / "opt/real-etcd" / version, *(source / name for name in PROGRAMS))
    for path in ["etc/default/etcd", "usr/lib/systemd/system/etcd.service"]:
        write(directory / "etcd-server" / path, (debian / path).read_text())
    write(directory / "etcd-server/DEBIAN/conffiles", "/etc/default/etcd\n")
    version = call(debian / "usr/bin/etcd", "--version").split()[2]
    for name, programs in [("etcd-server", PROGRAMS[:1]), ("etcd-client", PROGRAMS[1:])]:
        link_programs(directory / name, "/opt/real-etcd/3.5", programs)
        control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: none\nDescription: etcd\n"
        pack(directory / name, control, root / f"packages/{name}.deb")


def link_programs(tree: Path, source: str, names: list[str]) -> None:
    (tree / "usr/bin").mkdir(parents=True)
    for name in names:
        (tree / "usr/bin" / name).symlink_to(f"{source}/{name}")


def pack_retcd(tree: Path, template: str, version: str, output: Path) -> None:
    pack(tree, template.replace("@ARCHITECTURE@", "all").replace("@SIZE@", "1").replace("@VERSION@", version), output)


def pack(tree: Path, control: str, output: Path) -> None:
    write(tree / "DEBIAN/control", control)
    call("dpkg-deb", "-Znone", "--build", tree, output)
