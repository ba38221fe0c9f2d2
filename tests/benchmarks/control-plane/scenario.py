"""One run: the setup, the load, and an idle period. The last two are measured.

The setup creates 100 nodes and 6 CRDs. The load installs 100 applications, each with 20 pods, a Service, two Secrets, a ConfigMap and
two custom resources. Then the history is compacted, and 10 applications get a rolling update. Lists, gets and status updates run
alongside. In the idle period, only node heartbeats, leader elections and probes go on.

The work is fixed, but heartbeats and probes go by the clock. So only runs of about the same length are comparable.
"""

import math
import os
import signal
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from control_plane import API_URL, ControlPlane
from host import Host
from launcher import Launcher, Process
from measurement import Meter, Run, stored_objects
from members import StaticPod, start_members

COUNTS = {"nodes": 100, "applications": 100, "rolls": 10}
IDLE_SECONDS = 30
# A smaller scale shortens the idle period, but not below the heartbeat interval.
MIN_IDLE_SECONDS = 10


@dataclass(frozen=True)
class Settings:
    # The directory of the Kubernetes binaries.
    kubernetes: Path
    # The binary built from load/.
    load: Path
    folder: Path
    scale: float


def run_once(binary: Path, settings: Settings) -> Run:
    # Otherwise the dirty pages of an earlier run would slow this one down.
    os.sync()
    with Launcher(settings.folder) as launcher, closing(Host(launcher)) as host:
        members = start_members(host, binary)
        plane = ControlPlane(host, settings.kubernetes, [member.url for member in members])
        counts = [f"-{name}={max(1, round(count * settings.scale))}" for name, count in COUNTS.items()]
        load = host.start("load generator", [settings.load, f"-pki={host.pki}", f"-server={API_URL}", *counts], {})
        wait_for_stage(launcher, load, "set-up")
        print("The members' PIDs, with the leader last:", *(member.process.popen.pid for member in members), file=sys.stderr)

        meter = Meter(host, members, plane, load)
        under_load = meter.measure(lambda: apply_load(launcher, load, members))
        idle = meter.measure(lambda: time.sleep(max(MIN_IDLE_SECONDS, IDLE_SECONDS * min(1, settings.scale))))
        version = members[0].call("maintenance/status")["version"]
        return Run(binary=str(binary), version=version, load=under_load, idle=idle, stored=stored_objects(members[0]))


def wait_for_stage(launcher: Launcher, load: Process, stage: str) -> None:
    """Prints the load generator's totals. The wait needs no timeout, because the load generator exits if it makes no progress."""
    prefix = f"{stage} is complete"
    launcher.wait_until(prefix, lambda: prefix in load.output(), math.inf)
    print(*(line for line in load.output().splitlines() if line.startswith(prefix)), file=sys.stderr)


def apply_load(launcher: Launcher, load: Process, members: list[StaticPod]) -> None:
    load.popen.send_signal(signal.SIGUSR1)
    wait_for_stage(launcher, load, "install")
    # The API server's own compaction has an interval of five minutes, which is longer than the run.
    revision = int(members[0].call("maintenance/status")["header"]["revision"])
    members[0].call("kv/compaction", revision=revision * 9 // 10)
    load.popen.send_signal(signal.SIGUSR1)
    wait_for_stage(launcher, load, "roll")

    key_counts: list[float] = []

    def is_key_count_stable() -> bool:
        key_counts.append(members[-1].metrics().total("etcd_debugging_mvcc_keys_total"))
        time.sleep(1)
        return key_counts[-3:] == [key_counts[-1]] * 3

    launcher.wait_until("the controllers have written their last events", is_key_count_stable)
