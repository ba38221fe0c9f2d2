"""Finds the signs of an etcd on a machine, apart from the service of retcd's packages. Each sign is a phrase for the operator.

It runs no program that it finds: Kubespray's /usr/local/bin/etcd can be a script that starts a container, whatever its arguments.
"""

from __future__ import annotations

import glob
import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path

from .machine import CONF, PKI, RUNTIME, Result, read, run

UNIT_DIRECTORIES = ["etc/systemd/system", "usr/lib/systemd/system", "lib/systemd/system"]
PROGRAM_DIRECTORIES = ["usr/bin", "usr/local/bin"]
# A directory in one of these with `etcd` in its name may be a data directory, or hold some.
DATA_PARENTS = [
    *["", "var", "var/lib", "var/snap", "opt", "srv", "data", "mnt", "root", "home/*", "usr/local"],
    *["var/lib/docker/volumes", "var/lib/k0s", "var/lib/rancher/*/server/db"],
]
# Such as etcd, etcd.old and etcd-v3.5.9, but not etcdctl or etcd-defrag.
SERVER = re.compile(r"etcd([-._]?v?\d.*|\.\w+)?")
# The server's program or image in the command of a shell or a container runtime.
WRAPPED_SERVER = re.compile(r"/s?bin/etcd(?![\w./-])|\w/etcd[:@](?!/)")
OTHER_COMMAND = re.compile(r"\s(grpc-proxy|gateway|--version)\b|etcd[cu]tl\s")


def find(service: dict[str, str], root: Path = Path("/")) -> Result:
    own_pid = service.get("MainPID", "0")
    reads_settings = f"{CONF} " in run("systemctl", "show", "--property", "EnvironmentFiles", "etcd.service")
    unit = "" if service.get("UnitFileState", "").startswith("masked") else service.get("FragmentPath", "")
    return {
        "unit": f"the service {unit}" if unit and not reads_settings else "",
        "servers": [*static_pods(root), *other_units(root), *processes(root, own_pid)],
        "programs": list(programs(root)),
        "files": files(root),
        "data_dirs": data_dirs(root),
        "has_kubespray": (root / "etc/etcd.env").exists(),
    }


def static_pods(root: Path) -> Iterator[str]:
    for path in sorted(root.glob("etc/kubernetes/manifests/etcd*.y*ml")):
        yield f"the static pod {path}"


def other_units(root: Path) -> Iterator[str]:
    paths = {Path(os.path.realpath(path)) for directory in UNIT_DIRECTORIES for path in root.glob(f"{directory}/*.service")}
    for path in sorted(paths):
        if path.name != "etcd.service" and path.is_file():
            text = read(path).decode(errors="replace").replace("\\\n", " ")
            for command in re.findall(r"(?m)^ExecStart *= *[-@+!:]*(.*)", text):
                if is_server(command.split()) or (WRAPPED_SERVER.search(command) and not OTHER_COMMAND.search(command)):
                    yield f"the service {path}"


def processes(root: Path, own_pid: str) -> Iterator[str]:
    for path in root.glob("proc/[0-9]*"):
        try:
            arguments = (path / "cmdline").read_text(errors="replace").split("\0")
        except OSError:
            # It has just ended.
            continue
        if path.name != own_pid and is_server(arguments):
            yield f"the process {path.name} ({arguments[0]})"


def is_server(arguments: list[str]) -> bool:
    is_etcd = bool(arguments and SERVER.fullmatch(os.path.basename(arguments[0])))
    return is_etcd and {"grpc-proxy", "gateway", "--version"}.isdisjoint(arguments[1:2])


def programs(root: Path) -> Iterator[str]:
    """Yields the paths of the three programs, unless they are retcd's."""
    for path in (root / directory / name for directory in PROGRAM_DIRECTORIES for name in ["etcd", "etcdctl", "etcdutl"]):
        if path.is_file() and path.stat().st_size:
            with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
                # Go joins its strings, so its binaries have the name too. They lack the paths of Rust's standard library.
                if content.find(b"retcd") < 0 or content.find(b"/rustc/") < 0:
                    yield str(path)


def files(root: Path) -> list[str]:
    """Returns the settings and certificates in /etc/etcd that no run can have left. A run writes the client CA first."""
    pki = root / PKI.relative_to("/")
    paths = [path for path in pki.parent.glob("*.y*ml") if path.name != RUNTIME.name]
    if not (pki / "client-ca.pem").exists():
        paths += pki.glob("*.pem")
    return sorted(map(str, paths))


def data_dirs(root: Path) -> list[str]:
    depths = ["*etcd*", "*etcd*/*", "*etcd*/*/*"]
    patterns = [str(root / parent / names / "member/snap/db") for parent in DATA_PARENTS for names in depths]
    return sorted({os.path.realpath(Path(path).parents[2]) for pattern in patterns for path in glob.glob(pattern)})
