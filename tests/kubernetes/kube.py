"""Access to the cluster of tests/kubernetes/cluster: commands, waits, and a namespace for each test case."""

import base64
import functools
import http.client
import json
import os
import shutil
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

HERE = Path(__file__).resolve().parent
NODE_ADDRESS = "10.244.0.1"

# The limit of every wait and command. It is generous, because the machine may be busy with other tests.
TIMEOUT_S = 420

LOG_LINES = 40


class Failure(Exception):
    """A command failed, or a wait timed out."""


class NotYet(Exception):
    """A condition does not hold yet. The message says what is missing."""


def wait[T](condition: Callable[[], T]) -> T:
    """Calls a function until it no longer raises `NotYet`."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return condition()
        except NotYet as reason:
            if time.monotonic() > deadline:
                raise Failure(f"timed out after {TIMEOUT_S} s: {reason}") from reason
        time.sleep(1)


def require(holds: object, missing: str) -> None:
    if not holds:
        raise NotYet(missing)


@functools.cache
def _admin_tls() -> ssl.SSLContext:
    config = subprocess.check_output(["kubectl", "config", "view", "--raw", "--output=json"])
    user = json.loads(config)["users"][0]["user"]
    path = Path(os.environ["WORK"], f"admin-{threading.get_ident()}.pem")
    path.write_bytes(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
    context = ssl.create_default_context(cafile="/etc/kubernetes/pki/ca.crt")
    context.load_cert_chain(path)
    return context


_thread = threading.local()


def get(path: str) -> Json:
    """Reads from the API server. Polling with kubectl would take most of the test's CPU time."""
    for is_last_attempt in (False, True):
        if not hasattr(_thread, "connection"):
            _thread.connection = http.client.HTTPSConnection(NODE_ADDRESS, 6443, context=_admin_tls(), timeout=TIMEOUT_S)
        try:
            _thread.connection.request("GET", path)
            response = _thread.connection.getresponse()
            break
        except (OSError, http.client.HTTPException):
            # The server closes idle connections.
            del _thread.connection
            if is_last_attempt:
                raise
    body: Json = json.load(response)
    if response.status != 200:
        raise Failure(f"GET {path}: {body}")
    return body


class Namespace:
    """A Kubernetes namespace and a working directory. Commands run in both."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.directory = Path(os.environ["WORK"], "cases", name)
        self.logs = self.directory.with_suffix(".logs")
        kubeconfig = self.directory.with_suffix(".kubeconfig")
        self.directory.mkdir(parents=True)
        self.logs.mkdir()
        shutil.copy(os.environ["KUBECONFIG"], kubeconfig)
        self._environment = os.environ | {"KUBECONFIG": str(kubeconfig), "NAMESPACE": name}
        self._deleted = threading.Event()
        self.run("kubectl", "config", "set-context", "--current", "--namespace", name)
        self.run("kubectl", "create", "namespace", name)
        threading.Thread(target=self._keep_logs, daemon=True).start()

    def run(self, *command: str | Path, stdin: str = "", timeout_s: float = TIMEOUT_S) -> str:
        shown = " ".join(map(str, command))
        # A file instead of a pipe, which a command's background processes could keep open.
        with open(self.logs / f"output-{threading.get_ident()}", "w+", errors="replace") as output:
            try:
                outcome: int | str = subprocess.run(
                    command,
                    input=stdin.encode(),
                    stdout=output,
                    stderr=output,
                    cwd=self.directory,
                    env=self._environment,
                    timeout=timeout_s,
                    start_new_session=True,  # For a fair share of the CPU: see `start` in the script `cluster`.
                ).returncode
            except subprocess.TimeoutExpired:
                outcome = "a timeout"
            output.seek(0)
            text = output.read()
        if outcome != 0:
            raise Failure(f"`{shown}` ended with {outcome}:\n{text}")
        return text

    def create(self, kind: str, name: str, **fields: Any) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.run("kubectl", "create", "--validate=false", "--filename=-", stdin=json.dumps(manifest))

    def list(self, resource: str, group: str = "api/v1") -> dict[str, Json]:
        """Returns the objects of one kind by name."""
        return {item["metadata"]["name"]: item for item in get(f"/{group}/namespaces/{self.name}/{resource}")["items"]}

    def describe(self) -> str:
        """Returns the state of the pods, the events, and the end of each container's log."""
        try:
            parts = [
                self.run("kubectl", "get", "pods,statefulsets,jobs,persistentvolumeclaims", "--output=wide", timeout_s=30),
                self.run("kubectl", "events", timeout_s=30),
            ]
        except Failure as failure:
            parts = [str(failure)]
        for log in sorted(self.logs.glob("*.log"), key=lambda log: log.stat().st_mtime):
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
            # The container runtime puts a time, the stream and a flag before each line.
            parts.append("\n".join([f"--- {log.name}", *(line.split(" ", 3)[-1][:500] for line in lines)]))
        return "\n".join(parts)

    def delete(self) -> None:
        """Stops the pods, and frees the disk space of their volumes."""
        self._deleted.set()
        self.run("kubectl", "delete", "statefulsets,deployments,cronjobs,jobs", "--all", "--wait=false")
        self.run("kubectl", "delete", "pods", "--all", "--grace-period=1")
        for volume in get("/api/v1/persistentvolumes")["items"]:
            if volume["spec"].get("claimRef", {}).get("namespace") == self.name and "local" in volume["spec"]:
                shutil.rmtree(volume["spec"]["local"]["path"])

    def _keep_logs(self) -> None:
        """Links to the containers' logs, because the kubelet deletes them with their pod."""
        pods = Path(os.environ["WORK"], "var/log/pods")
        while not self._deleted.wait(1):
            try:
                for log in pods.glob(f"{self.name}_*/*/*.log"):
                    _, pod, uid = log.parent.parent.name.split("_")
                    link = self.logs / f"{pod}.{uid[:8]}.{log.parent.name}.{log.name}"
                    if not link.exists():
                        link.hardlink_to(log)
            except FileNotFoundError:
                continue  # The kubelet has just deleted a pod.
