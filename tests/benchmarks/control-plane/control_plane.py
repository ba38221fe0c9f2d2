"""The API server, the controller manager and the scheduler."""

import json
from pathlib import Path

from host import ADDRESSES, Host, fetch
from launcher import Process
from metrics import Metrics

API_URL = f"https://{ADDRESSES[0]}:6443"
# Fewer garbage collections leave more CPU time to the members, which do not get these variables.
API_SERVER_ENV = {"GOGC": "300", "GOMEMLIMIT": "1100MiB"}
CONTROLLER_ENV = {"GOGC": "300", "GOMEMLIMIT": "300MiB"}
START_TIMEOUT_SECONDS = 400


class ControlPlane:
    def __init__(self, host: Host, binaries: Path, endpoints: list[str]) -> None:
        """Returns when the API server is ready. It balances its requests over all `endpoints`."""
        self._tls = host.client_tls(ca="ca", name="admin")
        api_server = start_api_server(host, binaries, endpoints)
        host.launcher.eventually(lambda: fetch(f"{API_URL}/readyz", self._tls), START_TIMEOUT_SECONDS)
        host.probe(f"{API_URL}/readyz", self._tls, interval_seconds=1)
        host.probe(f"{API_URL}/livez", self._tls, interval_seconds=10)
        self.processes = [api_server, *start_controllers(host, binaries)]

    def metrics(self) -> Metrics:
        """Returns the API server's metrics."""
        return Metrics.parse(fetch(f"{API_URL}/metrics", self._tls))


def start_api_server(host: Host, binaries: Path, endpoints: list[str]) -> Process:
    flags = [
        f"--bind-address={ADDRESSES[0]}",
        f"--advertise-address={ADDRESSES[0]}",
        f"--etcd-servers={','.join(endpoints)}",
        f"--etcd-cafile={host.pki}/etcd-ca.crt",
        f"--etcd-certfile={host.pki}/client.crt",
        f"--etcd-keyfile={host.pki}/client.key",
        f"--client-ca-file={host.pki}/ca.crt",
        f"--tls-cert-file={host.pki}/apiserver.crt",
        f"--tls-private-key-file={host.pki}/apiserver.key",
        "--authorization-mode=Node,RBAC",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-account-key-file={host.pki}/ca.crt",
        f"--service-account-signing-key-file={host.pki}/ca.key",
        "--service-cluster-ip-range=10.96.0.0/16",
    ]
    return host.start("API server", [binaries / "kube-apiserver", *flags], API_SERVER_ENV)


def start_controllers(host: Host, binaries: Path) -> list[Process]:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "local",
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
        "clusters": [{"name": "local", "cluster": {"server": API_URL, "certificate-authority": f"{host.pki}/ca.crt"}}],
        "users": [{"name": "admin", "user": {"client-certificate": f"{host.pki}/admin.crt", "client-key": f"{host.pki}/admin.key"}}],
    }
    kubeconfig = host.launcher.folder / "kubeconfig"
    kubeconfig.write_text(json.dumps(config))
    # They renew their leases as often as usual, but do not give up on a busy machine.
    flags = [f"--kubeconfig={kubeconfig}", "--secure-port=0", "--leader-elect-lease-duration=120s", "--leader-elect-renew-deadline=100s"]
    manager_flags = [
        f"--root-ca-file={host.pki}/ca.crt",
        f"--service-account-private-key-file={host.pki}/ca.key",
        "--kube-api-qps=100",
        "--kube-api-burst=200",
    ]
    return [
        host.start("controller manager", [binaries / "kube-controller-manager", *flags, *manager_flags], CONTROLLER_ENV),
        host.start("scheduler", [binaries / "kube-scheduler", *flags], CONTROLLER_ENV),
    ]
