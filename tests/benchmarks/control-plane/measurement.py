"""Computes the figures of a phase from two samples: of /proc, of the members' metrics, and of the API server's metrics."""

import base64
import os
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from control_plane import ControlPlane
from host import Host
from launcher import Process
from members import StaticPod
from metrics import Metrics

MIB = 2**20
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")

Figures = dict[str, float]


@dataclass(frozen=True)
class Phase:
    seconds: float
    # The resources of each member, with the leader last, and their sums. Sizes are those at the end of the phase.
    members: list[Figures]
    total: Figures
    # The API server's requests to etcd, and the signs of trouble.
    service: Figures
    # The request mix: calls by gRPC method, the API server's requests by operation and resource, and their effects.
    methods: Figures
    operations: Figures
    work: Figures
    # The CPU seconds that the members have not used. `rest of machine` shows whether other work has disturbed the run.
    other_cpu: Figures
    probe_failures: list[str]


@dataclass(frozen=True)
class Run:
    binary: str
    version: str
    load: Phase
    idle: Phase
    # The number and the sizes of each resource's values at the end.
    stored: dict[str, Figures]


@dataclass(frozen=True)
class Sample:
    time: float
    used: list[Figures]
    held: list[Figures]
    other_cpu: Figures


@dataclass(frozen=True)
class Meter:
    host: Host
    members: list[StaticPod]
    plane: ControlPlane
    load: Process

    def measure(self, work: Callable[[], None]) -> Phase:
        """Runs a phase. The metrics are scraped outside the two samples, so that this costs the members no measured CPU time."""
        api_before = self.plane.metrics()
        members_before = self._member_metrics()
        earlier_failures = len(self.host.probe_failures)
        before = self._sample()
        work()
        self.host.launcher.check()
        after = self._sample()
        gauges = self._member_metrics()
        counters = gauges.since(members_before)
        api = self.plane.metrics().since(api_before)

        members = [subtract(new, old) | held for new, old, held in zip(after.used, before.used, after.held, strict=True)]
        return Phase(
            seconds=after.time - before.time,
            members=members,
            total=add(members),
            service=self._service(api, counters),
            methods=counters.by("grpc_server_started_total", "grpc_method"),
            operations=api.by("etcd_requests_total", "operation", "resource"),
            work=self._work(counters, gauges),
            other_cpu=subtract(after.other_cpu, before.other_cpu),
            probe_failures=self.host.probe_failures[earlier_failures:],
        )

    def _member_metrics(self) -> Metrics:
        return Metrics(add(member.metrics().values for member in self.members))

    def _sample(self) -> Sample:
        used = [used_resources(member.process) for member in self.members]
        cpu = {process.name: used_resources(process)["cpu_s"] for process in [*self.plane.processes, self.load]}
        # The first line has user, nice, system, idle, iowait, irq, softirq and steal.
        machine = [int(ticks) / TICKS_PER_SECOND for ticks in Path("/proc/stat").read_text().split()[1:9]]
        cpu["idle"] = machine[3] + machine[4]
        cpu["rest of machine"] = sum(machine) - sum(cpu.values()) - add(used)["cpu_s"]
        return Sample(time.monotonic(), used, [held_resources(member) for member in self.members], cpu)

    def _service(self, api: Metrics, counters: Metrics) -> Figures:
        """There are no percentiles, because the API server's first two buckets end at 5 and 25 ms."""
        requests = api.total("etcd_request_duration_seconds_count")
        return {
            "requests": requests,
            "mean_ms": 1000 * api.total("etcd_request_duration_seconds_sum") / requests,
            "within_5ms_percent": 100 * api.by("etcd_request_duration_seconds_bucket", "le")["0.005"] / requests,
            # This metric is missing until the first error.
            "errors": sum(api.by("etcd_request_errors_total").values()),
            "watch_cache_starts": api.total("apiserver_watch_cache_initializations_total"),
            "leader_changes": counters.total("etcd_server_leader_changes_seen_total") / len(self.members),
        }

    def _work(self, counters: Metrics, gauges: Metrics) -> Figures:
        copies = len(self.members)
        puts = counters.total("etcd_mvcc_put_total") / copies
        put_bytes = counters.total("etcd_debugging_mvcc_total_put_size_in_bytes") / copies
        return {
            "puts": puts,
            "put_MiB": put_bytes / MIB,
            "mean_put_bytes": put_bytes / puts,
            "deletes": counters.total("etcd_mvcc_delete_total") / copies,
            "keys": gauges.total("etcd_debugging_mvcc_keys_total") / copies,
            "sent_to_clients_MiB": counters.total("etcd_network_client_grpc_sent_bytes_total") / MIB,
            "connections": sum(member.client_connections() for member in self.members),
            "watch_streams": gauges.total("etcd_debugging_mvcc_watch_stream_total"),
            "watchers": gauges.total("etcd_debugging_mvcc_watcher_total"),
            "watch_events": counters.total("etcd_debugging_mvcc_events_total"),
            "watch_requests": counters.by("grpc_server_msg_received_total", "grpc_method")["Watch"],
            "watch_responses": counters.by("grpc_server_msg_sent_total", "grpc_method")["Watch"],
        }


def add(rows: Iterable[Figures]) -> Figures:
    sums: defaultdict[str, float] = defaultdict(float)
    for row in rows:
        for name, value in row.items():
            sums[name] += value
    return dict(sums)


def subtract(new: Figures, old: Figures) -> Figures:
    return {name: value - old[name] for name, value in new.items()}


def proc_numbers(process: Process, file: str) -> dict[str, int]:
    text = Path(f"/proc/{process.popen.pid}/{file}").read_text()
    return {name: int(value) for name, value in re.findall(r"(\w+):\s+(\d+)", text)}


def used_resources(process: Process) -> Figures:
    pid = process.popen.pid
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    # The ID that clock_getcpuclockid(3) returns. This clock is not rounded to ticks.
    cpu_clock = ~pid << 3 | 2
    return {
        "cpu_s": time.clock_gettime(cpu_clock),
        "user_s": int(user) / TICKS_PER_SECOND,
        "system_s": int(system) / TICKS_PER_SECOND,
        "written_MiB": proc_numbers(process, "io")["write_bytes"] / MIB,
    }


def held_resources(member: StaticPod) -> Figures:
    status = proc_numbers(member.process, "status")
    return {
        "anonymous_MiB": status["RssAnon"] / 1024,
        "resident_MiB": status["VmRSS"] / 1024,
        "peak_resident_MiB": status["VmHWM"] / 1024,
        "threads": status["Threads"],
        "db_file_MiB": (member.data / "member/snap/db").stat().st_size / MIB,
    }


def stored_objects(member: StaticPod) -> dict[str, Figures]:
    """Reads all objects, so it must not run before the last sample."""
    sizes: defaultdict[str, list[int]] = defaultdict(list)
    start, end = (base64.b64encode(key).decode() for key in (b"/registry/", b"/registry0"))
    for pair in member.call("kv/range", key=start, range_end=end)["kvs"]:
        resource = base64.b64decode(pair["key"]).decode().split("/")[2]
        sizes[resource].append(len(base64.b64decode(pair["value"])))
    return {name: {"keys": len(each), "mean_bytes": statistics.fmean(each), "max_bytes": max(each)} for name, each in sizes.items()}
