"""What the cases do on the admin machine, and how they observe the members."""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from manual import PLAYBOOK_SECONDS, TIMEOUT_SECONDS, Failure, cluster, pages, retry, write
from manual.network import Network
from manual.pages import MEMBERS
from manual.reader import Reader

# The client's round robin takes this many writes to each member several times.
SOME_WRITES = 20
# The manual of the last release keeps the files in the home directory.
ENTER = "[ ! -d ~/cluster ] || cd ~/cluster"


def require(condition: object, complaint: str) -> None:
    if not condition:
        raise Failure(complaint)


class Admin:
    def __init__(self, network: Network, reader: Reader, log: Path) -> None:
        self.network = network
        self.reader = reader
        # The output of all playbooks.
        self.log = log
        write(log, "")
        # The milliseconds of each acknowledged write.
        self.latencies: list[int] = []
        self._written: set[str] = set()

    def run(self, script: str) -> str:
        return self.network["admin"].run(f"{ENTER}\n{script}")

    def etcdctl(self, arguments: str) -> str:
        return cluster.etcdctl(self.network, arguments)

    def set_vars(self, **variables: object) -> None:
        self.run(pages.merge_command(json.dumps({"etcd": {"vars": variables}})))

    def set_host(self, name: str, variables: dict[str, object] | None) -> None:
        self.run(pages.merge_command(json.dumps({"etcd": {"hosts": {name: variables}}})))

    def _start(self, playbook: str) -> subprocess.Popen[bytes]:
        script = f"{ENTER}; exec timeout --foreground {PLAYBOOK_SECONDS} ansible-playbook -i etcd.yml retcd.cluster.{playbook}"
        command = self.network["admin"].command("bash", "-c", script)
        with self.log.open("a") as log:
            print(f"== {playbook}", file=log, flush=True)
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)

    def play(self, playbook: str, fails_with: str = "") -> str:
        """Runs a playbook with its arguments, and returns the output."""
        start = len(self.log.read_text())
        status = self._start(playbook).wait()
        output = self.log.read_text()[start:]
        if fails_with:
            require(status != 0 and fails_with in output, f"`{playbook}` does not fail with {fails_with!r}:\n{output[-3000:]}")
        else:
            require(status == 0, f"`{playbook}` fails:\n{output[-3000:]}")
        return output

    def kill_apply_when(self, has_happened: Callable[[], bool], arguments: str = "") -> None:
        process = self._start(f"apply {arguments}")
        while not has_happened():
            with suppress(subprocess.TimeoutExpired):
                raise Failure(f"the playbook ends before the kill, with the status {process.wait(0.02)}")
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        self.network.close_ssh_connections()

    def start_times(self) -> dict[str, int]:
        script = "systemctl show etcd --value --property ExecMainStartTimestampMonotonic"
        return {name: int(self.network[name].run(script)) for name in MEMBERS if self.network[name].is_on}

    @contextmanager
    def restarting(self, count: int) -> Iterator[None]:
        """Exactly this many of the first three members get a new process."""
        before = self.start_times()
        yield
        restarted = [name for name, time in self.start_times().items() if time != before[name]]
        require(len(restarted) == count, f"{count} members should restart, but these did: {restarted}")

    def _read_files(self) -> set[str]:
        script = """for path in ~/{.,cluster}/{pki,backup.key,retcd-{setup*,history*}} /etc/{etcd,passwd,systemd/system} \\
            /var/lib/dpkg/status; do
            [ ! -e $path ] || find $path -type f -printf "$HOSTNAME:%p %C@\\n"
        done"""
        return {line for machine in self.network.values() if machine.is_on for line in machine.run(script).splitlines()}

    @contextmanager
    def changing_nothing(self) -> Iterator[None]:
        before = self._read_files()
        with self.restarting(0):
            yield
        changed = before ^ self._read_files()
        require(not changed, f"files have changed: {sorted(changed)}")

    def check_second_run(self) -> None:
        with self.changing_nothing():
            require(not cluster.has_changes(self.play("apply")), "a second run reports changes")

    def check_setting(self, flag: str, value: object, count: int = 3) -> None:
        """This many running members have the value."""
        output = self.etcdctl(f"config show --cluster {flag}")
        require(output.split().count(str(value)) == count, f"{count} members should have {flag}={value}:\n{output}")

    def check_voters(self, names: list[str]) -> None:
        members = json.loads(self.etcdctl("member list --write-out json"))["members"]
        found = sorted("learner" if member.get("isLearner") else member.get("name", "") for member in members)
        require(found == sorted(names), f"the members are {found}")
        self.etcdctl("endpoint health --cluster")

    @contextmanager
    def writing(self, settings: str = "~/etcdctl.env") -> Iterator[None]:
        """One client writes from before the block until after it. No write fails, and the cluster has all writes of the case."""
        script = f"{ENTER}; . {settings}; exec writer /writes/{len(self._written)}/"
        with tempfile.NamedTemporaryFile() as file:
            output = Path(file.name)
            command = self.network["admin"].command("bash", "-ec", script)
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file, stderr=file) as writer:
                wait_for_writes(output)
                yield
                wait_for_writes(output)
                writer.communicate(timeout=TIMEOUT_SECONDS)
            lines = output.read_text().splitlines()
        failed = [line for line in lines if not line.startswith("ok ")]
        require(not failed and writer.returncode == 0, f"{len(failed)} of {len(lines)} writes failed:\n" + "\n".join(failed[:10]))
        for line in lines:
            _, key, milliseconds = line.split()
            self._written.add(key)
            self.latencies.append(int(milliseconds))
        lost = self._written - set(self.etcdctl("get /writes/ --prefix --keys-only").split())
        require(not lost, f"{len(lost)} acknowledged writes are lost, such as {sorted(lost)[:10]}")


def wait_for_writes(output: Path) -> None:
    goal = output.read_text().count("\n") + SOME_WRITES
    retry(lambda: require(output.read_text().count("\n") >= goal, f"the writer makes no progress:\n{output.read_text()[-1000:]}"))
