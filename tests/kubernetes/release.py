"""A Helm release under load. Each operation runs the operator's commands, waits for the members, and checks the history."""

import collections
import concurrent.futures
import contextlib
import dataclasses
import json
import os
import random
import socket
import ssl
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import kube
from client import SERVICE, Connection, Credentials, Workload, encode, read_and_write
from history import History, Violation, check_hashes
from kube import Failure, Json, Namespace, NotYet, require

PASSWORD = "root's password"

# A write has failed if the Service accepts no retry for this long. After kills, the kubelet delays the restarts.
RETRY_S = 60
RETRY_WITH_KILLS_S = 180

KILLS_PER_OPERATION = 2


@dataclasses.dataclass
class Case:
    """A run of a scenario, in its own namespace."""

    namespace: Namespace
    # With TLS and authentication.
    is_secure: bool
    # Pods are killed during each operation.
    has_kills: bool
    random: random.Random
    report: Callable[[str], None]
    cleanups: contextlib.ExitStack


class Release:
    def __init__(self, case: Case, name: str = "kv", history: History | None = None) -> None:
        self.name = name
        self.history = history or History()
        self.members = 0
        self._service_address: str | None = None
        self._case = case
        self._namespace = case.namespace
        self._run = case.namespace.run
        # Small requests let many releases share the node, and a low bcrypt cost saves CPU time.
        self._values: Json = {"resources": {"requests": {"cpu": "1m", "memory": "16Mi"}}, "settings": {"ETCD_BCRYPT_COST": 4}}
        self._credentials = self._create_secrets() if case.is_secure else None
        self.start_clients()
        case.cleanups.callback(lambda: self._workload.stop())

    # Operations

    def install(self, members: int, chart: Path | None = None, **values: Any) -> None:
        source = f" from {' '.join(values['restore'].values())}" if "restore" in values else ""
        with self._operation(f"install {members}{source}", keeps_serving=False):
            self._helm("install", chart, members=members, **values)

    def upgrade(self, title: str, chart: Path | None = None, **values: Any) -> None:
        with self._operation(title):
            self._helm("upgrade", chart, **values)

    def scale(self, members: int, chart: Path | None = None) -> None:
        self.upgrade(f"scale {self.members} to {members}", chart, members=members)

    def roll_back(self, members: int) -> None:
        """Returns to the previous revision of the release, which had this many members."""
        with self._operation(f"roll back {self.members} to {members}"):
            self.members = self._values["members"] = members
            self._run("helm", "rollback", self.name, f"--timeout={kube.TIMEOUT_S - 10}s")

    def restart(self) -> None:
        before = {pod["metadata"]["uid"] for pod in self._member_pods().values()}
        with self._operation("rolling update"):
            self._run("kubectl", "rollout", "restart", f"statefulset/{self.name}")
        if before & {pod["metadata"]["uid"] for pod in self._member_pods().values()}:
            raise Failure("the rolling update left a pod running")

    def stop_and_start(self) -> None:
        with self._operation("stop all pods and start them again", keeps_serving=False):
            self._run("kubectl", "scale", f"statefulset/{self.name}", "--replicas=0")
            self._wait(lambda: require(not self._member_pods(), "pods are still running"))
            self._run("kubectl", "scale", f"statefulset/{self.name}", f"--replicas={self.members}")

    def lose_volume(self, number: int) -> None:
        pod = f"{self.name}-{number}"
        old_id = self._wait(self._member_ids)[pod]
        with self._operation(f"lose the volume of {pod}"):
            self._run("kubectl", "delete", "persistentvolumeclaim", f"data-{pod}", "--wait=false")
            self._run("kubectl", "delete", "pod", pod)
        if self._wait(self._member_ids)[pod] == old_id:
            raise Violation(f"{pod} lost its data, but votes under its old ID")

    def lose_all_volumes(self, reason: str) -> None:
        """Requires that the members then wait, and that the first logs this reason. Stop the clients first."""
        self._case.report(f"{self.name}: lose all volumes ...")
        self._run("kubectl", "scale", f"statefulset/{self.name}", "--replicas=0")
        kube.wait(lambda: require(not self._member_pods(), "pods are still running"))
        self._run("kubectl", "delete", "persistentvolumeclaim", *(f"data-{pod}" for pod in self._names()))
        self._run("kubectl", "scale", f"statefulset/{self.name}", f"--replicas={self.members}")

        def waits() -> None:
            status = self._namespace.list("statefulsets", "apis/apps/v1")[self.name]["status"]
            if status.get("readyReplicas"):
                raise Violation("a member is ready although all volumes were lost")
            first = self._member_pods().get(f"{self.name}-0", {})
            require(first.get("status", {}).get("phase") == "Running", "the first pod does not run")
            require(reason in self._run("kubectl", "logs", f"{self.name}-0"), f"the first member has not logged: {reason}")

        kube.wait(waits)

    def check_peer_ports(self) -> None:
        """Requires that each peer port refuses the clients' certificate in TLS. Any other error fails the case."""
        directory = self._namespace.directory / self.name
        client = ssl.create_default_context(cafile=directory / "ca.crt")
        client.check_hostname = False
        client.load_cert_chain(directory / "client.crt", directory / "client.key")
        for name, pod in self._member_pods().items():
            with socket.create_connection((pod["status"]["podIP"], 2380), timeout=10) as connection:
                # With TLS 1.3, the refusal arrives after the handshake.
                with contextlib.suppress(ssl.SSLError, ConnectionError), client.wrap_socket(connection) as secure:
                    secure.sendall(b"GET /members HTTP/1.1\r\nHost: peer\r\n\r\n")
                    if secure.recv(1):
                        raise Violation(f"the peer port of {name} serves a client's certificate")

    def archive(self) -> None:
        """Waits until the backup store has all acknowledged writes."""
        with self._operation("archive the log"):
            self.wait_for_archive()

    def uninstall(self, has_clients: bool = True) -> None:
        """Deletes the release and the members' volumes."""
        if has_clients:
            self.stop_clients()
        self._run("helm", "uninstall", self.name)
        self._run("kubectl", "delete", "persistentvolumeclaim", *(f"data-{pod}" for pod in self._names()))

    # Clients

    def start_clients(self) -> None:
        self._workload = Workload(self.history, self._credentials, self._endpoints)

    def stop_clients(self) -> None:
        """Stops the clients after a last acknowledged write."""
        self._workload.stop()
        self._wait(lambda: read_and_write(self._connect(f"{self.name}-0"), self.history))

    def wait_for_archive(self) -> None:
        revision = self.history.seen.revision
        self._wait(lambda: require(self._archived_revision() >= revision, f"no member has archived revision {revision}"))

    # The course of an operation

    @contextlib.contextmanager
    def _operation(self, title: str, keeps_serving: bool = True) -> Iterator[None]:
        start, finished = time.monotonic(), threading.Event()
        self._case.report(f"{self.name}: {title} ...")
        with concurrent.futures.ThreadPoolExecutor(1) as executor:
            killer = executor.submit(self._kill_pods, finished) if self._case.has_kills else None
            try:
                yield
                self._wait(self._settled)
            finally:
                finished.set()
            killed = killer.result() if killer else []
        if killed:
            self._wait(self._settled)
        self._wait(self._verify)
        end = time.monotonic()
        summary = f"{self.name}: {title}: {end - start:.0f} s"
        if keeps_serving:
            summary += self._check_pauses(start, end)
        self._case.report(summary + (f"; killed {', '.join(killed)}" if killed else ""))

    def _check_pauses(self, start: float, end: float) -> str:
        anywhere, service = self.history.longest_pause(start, end), self.history.longest_pause(start, end, SERVICE)
        errors = collections.Counter(error for at, error in list(self._workload.errors) if at > start)
        if service > (RETRY_WITH_KILLS_S if self._case.has_kills else RETRY_S):
            raise Failure(f"a write failed after retries for {service:.0f} s: {dict(errors)}")
        return f"; longest write pause {anywhere:.1f} s, through the Service {service:.1f} s with {errors.total()} retries"

    def _wait[T](self, condition: Callable[[], T]) -> T:
        def checked() -> T:
            self._workload.check()
            return condition()

        return kube.wait(checked)

    def _settled(self) -> None:
        """Requires that exactly the wanted pods exist, and that they are up to date, ready and voting members."""
        stateful_set = self._namespace.list("statefulsets", "apis/apps/v1")[self.name]
        status = stateful_set["status"]
        require(status.get("observedGeneration") == stateful_set["metadata"]["generation"], "the StatefulSet has changed")
        pods = self._member_pods()
        require(sorted(pods) == self._names(), f"the pods are {sorted(pods)}")
        for name, pod in pods.items():
            conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
            require("deletionTimestamp" not in pod["metadata"], f"{name} is terminating")
            require(pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"], f"{name} is outdated")
            require(conditions.get("Ready") == "True", f"{name} is not ready")
        voters = self._member_ids()
        require(sorted(voters) == self._names(), f"the members are {sorted(voters)}")

    def _verify(self) -> None:
        """Writes at each endpoint, and compares each member's keys with the history and its hash with the others."""
        members = [self._connect(name) for name in self._names()]
        for connection in [self._connect(SERVICE), *members]:
            read_and_write(connection, self.history)
        revision, acknowledged = self.history.seen.revision, self.history.acknowledged()
        for member in members:
            self.history.check_contents(acknowledged, *member.range("\0", "\0"))
            if self._credentials and "header" in member.post("kv/range", {"key": encode("key")}, token=None):
                raise Violation(f"{member.endpoint} serves a client without a password")
        check_hashes({member.endpoint: member.call("maintenance/hashkv", revision=revision)["hash"] for member in members})

    def _kill_pods(self, finished: threading.Event) -> list[str]:
        """Kills members and hook Jobs with SIGKILL until the operation has finished, but at least once.

        Half of the pods are also deleted, so that they come back with another address.
        """
        killed: list[str] = []
        while len(killed) < KILLS_PER_OPERATION:
            is_finished = finished.wait(self._case.random.uniform(1, 10 if killed else 4))
            running = [
                (name, container["containerID"].removeprefix("containerd://"))
                for name, pod in self._pods().items()
                for container in pod["status"].get("containerStatuses", [])
                if "running" in container["state"]
            ]
            if is_finished and (killed or not running):
                break
            if not running:
                continue
            name, container = self._case.random.choice(running)
            try:
                self._run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", container)
            except Failure as failure:
                if "not found" in str(failure) or "already finished" in str(failure):
                    continue
                raise
            if self._case.random.random() < 0.5:
                self._run("kubectl", "delete", "pod", name, "--wait=false", "--ignore-not-found")
                name += " (deleted)"
            killed.append(name)
        return killed

    # The state of the release

    def _names(self) -> list[str]:
        return [f"{self.name}-{number}" for number in range(self.members)]

    def _pods(self) -> dict[str, Json]:
        return self._namespace.list(f"pods?labelSelector=app.kubernetes.io/instance={self.name}")

    def _member_pods(self) -> dict[str, Json]:
        return {name: pod for name, pod in self._pods().items() if name.removeprefix(f"{self.name}-").isdigit()}

    def _endpoints(self) -> dict[str, str]:
        endpoints = {pod["status"]["podIP"]: name for name, pod in self._member_pods().items() if "podIP" in pod["status"]}
        if not self._service_address and (service := self._namespace.list("services").get(self.name)):
            self._service_address = service["spec"]["clusterIP"]
        if self._service_address:
            endpoints[self._service_address] = SERVICE
        return endpoints

    def _connect(self, endpoint: str) -> Connection:
        for address, name in self._endpoints().items():
            if name == endpoint:
                return Connection(endpoint, address, self._credentials, timeout_s=10)
        raise NotYet(f"{endpoint} has no address")

    def _member_ids(self) -> dict[str, str]:
        members = self._connect(f"{self.name}-0").call("cluster/member/list", linearizable=True)["members"]
        require(all(member.get("name") and not member.get("isLearner") for member in members), f"a member is joining: {members}")
        ids = {member["name"]: member["ID"] for member in members}
        require(len(ids) == len(members), f"two members have the same name: {members}")
        return ids

    def _archived_revision(self) -> float:
        revisions = [0.0]
        for address, name in self._endpoints().items():
            if name != SERVICE:
                # A member that is down has nothing to report.
                with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}:2381/metrics", timeout=5) as metrics:
                    revisions += [float(line.split()[1]) for line in metrics if line.startswith(b"retcd_backup_log_revision ")]
        return max(revisions)

    # Setup

    def _helm(self, command: str, chart: Path | None, **values: Any) -> None:
        """Runs Helm with all values so far. An older chart also gets the image under test."""
        self._values |= values
        self.members = self._values["members"]
        image = ["--set", f"image.tag={os.environ['IMAGE'].split(':')[1]}"] if chart else []
        flags = ["--values=-", f"--timeout={kube.TIMEOUT_S - 10}s", *image]
        self._run("helm", command, self.name, chart or os.environ["CHART"], *flags, stdin=json.dumps(self._values))

    def _create_secrets(self) -> Credentials:
        """Creates a CA, a certificate with only the names that the chart asks for, and root's password."""
        directory = self._namespace.directory / self.name
        directory.mkdir()

        def certificate(name: str, subject: str, *extensions: str) -> None:
            key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{directory}/{name}.key"]
            issuer = ["-CA", f"{directory}/ca.crt", "-CAkey", f"{directory}/ca.key"] if name != "ca" else []
            added = [f"-addext={extension}" for extension in extensions]
            self._run("openssl", "req", "-x509", *key, *issuer, *added, "-subj", subject, "-out", f"{directory}/{name}.crt")

        service, members = f"{self.name}.{self._namespace.name}.svc", f"*.{self.name}-members.{self._namespace.name}.svc"
        leaf = ("basicConstraints=CA:FALSE", "extendedKeyUsage=serverAuth,clientAuth")
        certificate("ca", "/CN=test-ca", "keyUsage=critical,keyCertSign")
        certificate("tls", "/CN=member", *leaf, f"subjectAltName=DNS:{service},DNS:{members},DNS:{members}.cluster.local")
        # The JSON gateway rejects client certificates with a common name.
        certificate("client", "/O=client", *leaf)
        files = {name: (directory / name).read_text() for name in ("ca.crt", "tls.crt", "tls.key")}
        self._namespace.create("Secret", f"{self.name}-tls", stringData=files)
        self._namespace.create("Secret", f"{self.name}-root", stringData={"password": PASSWORD})
        self._values |= {"tls": {"secret": f"{self.name}-tls"}, "authentication": {"secret": f"{self.name}-root"}}
        tls = ssl.create_default_context(cafile=directory / "ca.crt")
        tls.load_cert_chain(directory / "client.crt", directory / "client.key")
        return Credentials(tls, service, PASSWORD)
