"""Adds to the machines what the selected cases need. `fetch` has the network, and `extend` does not."""

import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

from manual import ROOT, TARGET, call, image, write

TOOLS = TARGET / "ansible-tests"
API_SERVER = TOOLS / "kubernetes/bin/kube-apiserver"


@dataclass(frozen=True)
class Release:
    commit: str
    version: str

    @property
    def deb(self) -> str:
        return f"/packages/{self.commit}/retcd_{self.version}_amd64.deb"

    @property
    def number(self) -> str:
        """The version of its collection, such as 0.5.0."""
        own = self.version.partition("-retcd")[2]
        return own if own.count(".") == 2 else f"{own}.0"

    def read(self, path: str) -> str:
        return call("git", "-C", ROOT, "show", f"{self.commit}:{path}")


LAST = Release((ROOT / "crates/testing/testkit/tests/fixtures/released/LAST").read_text().strip(), image.versions()[0])

DEB = f"/packages/retcd_{image.versions()[1]}_amd64.deb"
CRASHING_DEB = "/packages/crashing.deb"
ARCHIVE = "/packages/retcd.tar.gz"
RPMS = [f"/packages/retcd-{version}.noarch.rpm" for version in image.versions()[1:]]

# Debian's rpm knows no installed packages.
BASE_SPEC = """Name: base
Version: 1
Release: 1
Summary: stand-in
License: none
Provides: /bin/sh /usr/sbin/useradd /usr/sbin/groupadd coreutils grep sed
%description
%files
"""


def fetch(cases: list[str]) -> None:
    build = ["build", "-C", str(ROOT / "tests/embed"), "-trimpath", "-buildvcs=false", "-modfile=v3.7.mod"]
    call(shutil.which("go") or "/usr/local/go/bin/go", *build, "-o", TOOLS / "writer", "./writer")
    if "upgrade" in cases:
        call(ROOT / "tests/upgrade/build", LAST.commit)
    if "rpm" in cases:
        image.download(TOOLS / "rpm", ["rpm"])
    if "browser" in cases:
        image.download(TOOLS / "browser", ["chromium", "libnss3-tools"])
    if "kubernetes" in cases and not API_SERVER.exists():
        call("micromamba", "create", "-y", "-q", "-p", API_SERVER.parents[1], "-c", "conda-forge", "kubernetes-server")
    if "conventions" in cases:
        # The newest Ansible needs a newer Python than Debian has.
        for prefix, packages in [(TARGET / "weed", ["seaweedfs"]), (TOOLS / "python", ["python=3.15", "pip"])]:
            if not (prefix / "bin" / prefix.name).exists():
                call("micromamba", "create", "-y", "-q", "-p", prefix, "-c", "conda-forge", *packages)
        call(TOOLS / "python/bin/pip", "install", "--upgrade", "ansible-core")


def extend(cases: list[str], root: Path) -> None:
    call("install", TOOLS / "writer", root / "usr/local/bin")
    add_crashing_deb(root)
    if "upgrade" in cases:
        add_old_deb(root, LAST)
        add_last_collection(root)
    if "rpm" in cases:
        add_rpms(root)
    if "browser" in cases:
        for package in (TOOLS / "browser").glob("*.deb"):
            call("sh", "-c", 'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"', package, root)
    if "kubernetes" in cases:
        call("install", API_SERVER, root / "usr/local/bin")
    if "conventions" in cases:
        call("install", TARGET / "weed/bin/weed", root / "usr/local/bin")
        call("cp", "-a", TOOLS / "python", root / "opt/python")


def add_crashing_deb(root: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory) / "tree"
        call("dpkg-deb", "--raw-extract", f"{root}{DEB}", tree)
        (tree / "usr/bin/etcd").unlink()
        write(tree / "usr/bin/etcd", "#!/bin/sh\nexit 1\n", 0o755)
        call("dpkg-deb", "--build", tree, f"{root}{CRASHING_DEB}")


def add_old_deb(root: Path, release: Release) -> None:
    """Packs that release's binaries, unit, settings and scripts."""
    (root / "packages" / release.commit).mkdir()
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory) / "tree"
        call("install", "-Dst", tree / "usr/bin", *(TARGET / f"release-{release.commit}/debug" / name for name in image.PROGRAMS))
        for name in call("git", "-C", ROOT, "ls-tree", "--name-only", f"{release.commit}:packaging/deb").split():
            write(tree / "DEBIAN" / name, release.read(f"packaging/deb/{name}"), 0o755)
        write(tree / "usr/lib/systemd/system/etcd.service", release.read("packaging/etcd.service"))
        write(tree / "etc/default/etcd", release.read("packaging/etcd.env"))
        image.pack_retcd(tree, release.read("packaging/deb/control"), release.version, Path(f"{root}{release.deb}"))


def add_last_collection(root: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        archive = Path(directory) / "collection.tar"
        # The collection has links to other files in `packaging`.
        call("git", "-C", ROOT, "archive", "--output", archive, f"{LAST.commit}:packaging")
        call("tar", "-xf", archive, "-C", directory)
        image.pack_collection(root, Path(directory) / "ansible", LAST.number, f"/packages/{LAST.commit}")


def add_rpms(root: Path) -> None:
    """Builds RPMS from the real spec file, with links to the binaries as in the debs."""
    work = root / "tmp/rpm"
    shutil.copytree(TOOLS / "rpm", work)
    image.call_inside(root, "sh", "-c", "dpkg --install /tmp/rpm/*.deb")
    image.link_programs(work / "files", "/packages/bin", image.PROGRAMS)
    for source, path in [("etcd.service", "usr/lib/systemd/system/etcd.service"), ("etcd.env", "etc/etcd/etcd.conf")]:
        write(work / "files" / path, (ROOT / "packaging" / source).read_text())
    write(work / "files/usr/share/retcd/uses-package", (ROOT / "packaging/uses-package").read_text())
    template = (ROOT / "packaging/rpm/retcd.spec").read_text().replace("@GZIP_LEVEL@", "1").replace("-type f", "! -type d")
    specs = [BASE_SPEC]
    for version in image.versions()[1:]:
        etcd, own = version.split("-")
        specs.append(template.replace("@ETCD@", etcd).replace("@OWN@", own))
    definitions = ["--define=_topdir /tmp/rpm", "--define=_rpmdir /packages", "--define=prepared_files /tmp/rpm/files"]
    for spec in specs:
        write(work / "package.spec", spec)
        image.call_inside(root, "rpmbuild", "-bb", "--target=noarch", *definitions, "/tmp/rpm/package.spec")
    image.call_inside(root, "env", "HOME=/root", "rpm", "--install", "/packages/noarch/base-1-1.noarch.rpm")
    shutil.rmtree(work)
