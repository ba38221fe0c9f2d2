"""Three members with the flags of kubeadm 1.34."""

import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from host import ADDRESSES, Host, fetch
from launcher import Member, as_flags
from metrics import Metrics

# The intervals of the kubelet's probes, and of Prometheus' scrapes.
PROBE_SECONDS = {"readyz": 1, "livez": 10, "metrics": 30}


class StaticPod(Member):
    def __init__(self, host: Host, number: int) -> None:
        """Member 1, 2 or 3."""
        name, address = f"m{number}", ADDRESSES[number - 1]
        super().__init__(name=name, data=host.launcher.folder / name, url=f"https://{address}:2379", peer_url=f"https://{address}:2380")
        self._host = host
        self._loopback = f"127.0.0.{number}"
        self._metrics_url = f"http://{self._loopback}:2381"
        self._tls = host.client_tls(ca="etcd-ca", name="client")

    def start(self, binary: Path, cluster: Sequence[Member]) -> None:
        """Does not wait for it."""
        host = self._host
        flags = [
            *as_flags(self.required_settings(cluster) | {"listen-client-urls": f"https://{self._loopback}:2379,{self.url}"}),
            f"--listen-metrics-urls={self._metrics_url}",
            f"--cert-file={host.pki}/server.crt",
            f"--key-file={host.pki}/server.key",
            f"--trusted-ca-file={host.pki}/etcd-ca.crt",
            "--client-cert-auth=true",
            f"--peer-cert-file={host.pki}/peer.crt",
            f"--peer-key-file={host.pki}/peer.key",
            f"--peer-trusted-ca-file={host.pki}/etcd-ca.crt",
            "--peer-client-cert-auth=true",
            "--snapshot-count=10000",
            *renamed_flags(host.launcher.run([binary, "--version"])),
        ]
        env = {key: value for key, value in os.environ.items() if key.startswith("ETCD_")}
        self.process = host.start(self.name, [binary, *flags], env)

    def wait_and_probe(self) -> None:
        """Waits until the member is ready, and probes it from then on."""
        self._host.launcher.eventually(lambda: fetch(f"{self._metrics_url}/readyz", self._tls))
        for path, seconds in PROBE_SECONDS.items():
            self._host.probe(f"{self._metrics_url}/{path}", self._tls, seconds)

    def call(self, method: str, **request: object) -> Any:
        """Calls a method of the JSON gateway."""
        return json.loads(fetch(f"{self.url}/v3/{method}", self._tls, request))

    def metrics(self) -> Metrics:
        return Metrics.parse(fetch(f"{self._metrics_url}/metrics", self._tls))

    def client_connections(self) -> int:
        return len(self._host.launcher.run(["ss", "-Htn", "state", "established", "src", self.address]).splitlines())


def renamed_flags(version_output: str) -> list[str]:
    """Returns the flags that kubeadm spells differently for etcd 3.5."""
    if "retcd" in version_output:
        is_3_5 = os.environ.get("ETCD_EMULATED_VERSION") == "3.5"
    else:
        is_3_5 = "etcd Version: 3.5" in version_output
    if is_3_5:
        return ["--experimental-initial-corrupt-check=true", "--experimental-watch-progress-notify-interval=5s"]
    return ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"]


def start_members(host: Host, binary: Path) -> list[StaticPod]:
    """Returns a ready cluster. The last member is the leader in each run."""
    members = [StaticPod(host, number) for number in (1, 2, 3)]
    for member in members:
        member.start(binary, members)
    for member in members:
        member.wait_and_probe()
    by_id = {member.call("maintenance/status")["header"]["member_id"]: member for member in members}
    last = list(by_id)[-1]

    def move_leadership() -> None:
        leader = by_id[last].call("maintenance/status").get("leader")
        if leader in by_id and leader != last:
            by_id[leader].call("maintenance/transfer-leadership", targetID=last)
        assert leader == last, "the last member is not the leader"

    host.launcher.eventually(move_leadership)
    return members
