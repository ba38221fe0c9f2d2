"""The settings, the output and the schedule of the Python applications. ../../run describes the environment and the output."""

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import NoReturn
from urllib.parse import urlsplit

ENDPOINTS = [urlsplit(url) for url in os.environ["ETCD_ENDPOINTS"].split(",")]
USER = os.environ.get("ETCD_USER")
PASSWORD = os.environ.get("ETCD_PASSWORD")
CA = os.environ["ETCD_CA"] if ENDPOINTS[0].scheme == "https" else None

PREFIX = os.environ["ETCD_PREFIX"]
WATCHED_KEYS = {"busy": "app/busy", "quiet": f"{PREFIX}quiet"}
LEASE_KEY = f"{PREFIX}lease"
DATA_KEY = f"{PREFIX}data"

# In seconds.
LEASE_TTL = 15
REFRESH_INTERVAL = 5
CALL_INTERVAL = 0.5
CALL_TIMEOUT = 5
SETUP_TIMEOUT = 120

type Call = Callable[[], object]

output_lock = threading.Lock()


def report(text: str) -> None:
    """Prints one line, even if an error message has several."""
    with output_lock:
        print(" ".join(text.split()), flush=True)


def start_thread(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def keep_alive(refresh: Callable[[], bool]) -> None:
    """Refreshes a lease until `refresh` returns false, which means that the server no longer has it."""
    due = time.monotonic()
    while True:
        due = max(due + REFRESH_INTERVAL, time.monotonic())
        time.sleep(max(0, due - time.monotonic()))
        try:
            if not refresh():
                report("lost lease it has expired")
                return
        except Exception as error:
            print(f"cannot refresh the lease: {error!r}", file=sys.stderr)


def measure(name: str, call: Call) -> None:
    start = time.monotonic()
    try:
        call()
        outcome = "ok"
    except Exception as error:
        outcome = f"failed {error!r}"
    report(f"call {name} {(time.monotonic() - start) * 1000:.0f} {outcome}")


def fail(reason: str) -> NoReturn:
    """Exits at once. `sys.exit` would wait for the threads of the library."""
    print(reason, file=sys.stderr, flush=True)
    os._exit(1)


def run(set_up: Callable[[], dict[str, Call]]) -> NoReturn:
    """Runs an application. `set_up` starts the watches and the lease, and returns the calls by their names."""
    stuck = threading.Timer(SETUP_TIMEOUT, fail, ["the setup timed out"])
    stuck.start()
    try:
        calls = set_up()
    except Exception, SystemExit:
        fail(traceback.format_exc())
    stuck.cancel()
    report("ready")

    due = time.monotonic()
    while True:
        due += CALL_INTERVAL
        time.sleep(max(0, due - time.monotonic()))
        for name, call in calls.items():
            start_thread(measure, name, call)
