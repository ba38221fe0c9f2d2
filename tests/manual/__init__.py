"""Runs the commands of the manual. "The manual" in docs/dev/testing.md describes the pages' syntax and the machines."""

import os
import re
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()

# The limit of each command and each wait. Only a failure reaches it.
TIMEOUT_SECONDS = 90
# A playbook needs up to a minute of CPU time, and shares the CPUs with other clusters.
PLAYBOOK_SECONDS = 900
PLAYBOOK = re.compile(r"\b(ansible-playbook|ansible etcd|apply)\b")


class Failure(Exception):
    """A page is wrong, or its machines could not be set up."""


def time_limit(script: str) -> int:
    return PLAYBOOK_SECONDS if PLAYBOOK.search(script) else TIMEOUT_SECONDS


def call(*command: str | Path) -> str:
    """Returns the standard output of a command that must succeed."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace")
    if result.returncode != 0:
        raise Failure(f"exit status {result.returncode}: {' '.join(map(str, command))}\n{result.stdout}{result.stderr}")
    return result.stdout


def retry[T](attempt: Callable[[], T]) -> T:
    """Repeats a function until it raises no `Failure`."""
    deadline, pause = time.monotonic() + TIMEOUT_SECONDS, 0.05
    while True:
        try:
            return attempt()
        except Failure:
            if time.monotonic() > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, 1)


def write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
