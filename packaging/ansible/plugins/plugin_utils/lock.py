"""Keeps a second run of this user from changing the same cluster: each run could stop another member.

Each task has its own process, so none can hold a lock for the run. The file names the process of ansible-playbook instead.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
from pathlib import Path

from ..module_utils.machine import Refusal, read


def acquire(pki: Path, pki_id: str) -> None:
    """All copies of a folder have one ID, but only once it exists."""
    for name in filter(None, [bytes(pki.resolve()), pki_id.encode()]):
        acquire_file(Path.home() / f".ansible/retcd-{hashlib.sha256(name).hexdigest()[:16]}.lock")


def acquire_file(path: Path) -> None:
    path.parent.mkdir(exist_ok=True)
    own = identity(str(os.getppid()))
    with path.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        holder = file.read()
        pid = holder.partition(" ")[0]
        if holder not in ("", own) and identity(pid) == holder:
            raise Refusal(f"Another playbook, process {pid}, is changing this cluster. Wait until it has ended.")
        file.truncate(0)
        file.write(own)


def identity(pid: str) -> str:
    """Returns the ID and the start time of a process, or nothing if it has ended."""
    fields = read(Path(f"/proc/{pid}/stat")).decode(errors="replace").rpartition(")")[2].split()
    return f"{pid} {fields[19]}" if fields and fields[0] != "Z" else ""
