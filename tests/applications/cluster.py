"""Three members with TLS and authentication, and the disturbances that an application must survive."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import cast

from launcher import Command, Launcher
from launcher.web import create_certificate

# The password of every user.
PASSWORD = "secret"


class Cluster:
    def __init__(self, launcher: Launcher, programs: Path) -> None:
        self._launcher = launcher
        self.ca, flags = create_certificate(launcher)
        # The applications' timeouts are made for the default election timeout.
        flags.append("--election-timeout=1000")
        # All clients log in again after a restart. On a busy machine, the default cost takes longer than Patroni waits.
        flags.append("--bcrypt-cost=4")
        self._members = launcher.start_cluster(programs / "etcd", ["a", "b", "c"], flags, scheme="https")
        self.addresses = [member.address for member in self._members]
        self.urls = [member.url for member in self._members]
        self._etcdctl = [str(programs / "etcdctl"), f"--cacert={self.ca}", "--dial-timeout=60s", "--command-timeout=60s"]
        self._wait_healthy()
        self.add_user("root", "/")
        self.etcdctl("auth", "enable")
        self._etcdctl.append(f"--user=root:{PASSWORD}")

    def etcdctl(self, *arguments: str) -> str:
        return self._launcher.run([*self._etcdctl, f"--endpoints={','.join(self.urls)}", *arguments])

    def add_user(self, name: str, prefix: str) -> None:
        """Adds a user and a role of the same name, which may read and write `prefix`."""
        self.etcdctl("user", "add", f"{name}:{PASSWORD}")
        self.etcdctl("role", "add", name)
        self.etcdctl("role", "grant-permission", name, "--prefix", "readwrite", prefix)
        self.etcdctl("user", "grant-role", name, name)

    def disturbances(self) -> Iterator[str]:
        """Causes one disturbance at a time, and yields its name when all members are healthy again."""
        self._restart(self._launcher.eventually(self._leader), signal.SIGKILL)
        yield "a kill of the leader"
        for index in range(len(self._members)):
            self._restart(index, signal.SIGTERM)
            yield f"a restart of member {index}"
        self.etcdctl("compact", str(json.loads(self.etcdctl("get", "key", "--write-out=json"))["header"]["revision"]))
        self.etcdctl("defrag")
        yield "a compaction and a defragmentation"

    def _leader(self) -> int:
        for row in json.loads(self.etcdctl("endpoint", "status", "--write-out=json")):
            if row["Status"].get("leader") == row["Status"]["header"]["member_id"]:
                return self.urls.index(row["Endpoint"])
        raise AssertionError("there is no leader")

    def _restart(self, index: int, number: signal.Signals) -> None:
        """The member stays down until the others serve without it."""
        member = self._members.pop(index)
        self._launcher.stop(member.process, number)
        self._wait_healthy()
        member.process = self._launcher.start_server(member.process.name, cast(Command, member.process.popen.args))
        self._members.insert(index, member)
        self._wait_healthy()

    def _wait_healthy(self) -> None:
        for member in self._members:
            self._launcher.wait_healthy(member.url, ["--cacert", self.ca])
