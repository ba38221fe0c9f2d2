"""Starts members and other processes for the test scripts, waits for them, and cleans up.

    with Launcher() as launcher:
        members = launcher.start_cluster(etcd, ["a", "b", "c"])
        for member in members:
            launcher.wait_healthy(member.url)
        launcher.run([etcdctl, "--endpoints", members[0].url, "put", "key", "value"])

Every wait fails at once if a server has exited. If the block ends with an exception or a signal, the launcher prints the end of each
server's log. It then kills all processes, and removes its folder.

The processes and their children share a process group with a watchdog, which kills the group when the launcher's pipe closes. So none
is left even after the script gets SIGKILL.
"""

import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType, TracebackType
from typing import Self

# The default limit of a wait. It only ends a test that hangs, so it is far above any latency of a busy machine.
TIMEOUT_SECONDS = 120.0
# The pause between two attempts of a wait. Most attempts start a process.
ATTEMPT_PAUSE_SECONDS = 0.1
# The interval at which a wait for a process checks the servers.
CHECK_SECONDS = 0.02
# The size of the printed end of a log.
LOG_LINES = 40
LOG_COLUMNS = 500
# Three times the default, so that a cluster keeps its leader on a busy machine.
ELECTION_TIMEOUT_MS = 3000

# All exit statuses. A negative one is a signal.
ANY_STATUS = range(-signal.NSIG, 256)

# The kernel sends SIGHUP to a group that loses its parent while one of its processes is paused.
WATCHDOG = "trap '' HUP; read -r line; kill -KILL 0"

Command = Sequence[str | Path]
Environment = Mapping[str, str]


class Failure(Exception):
    """A server has exited, or a wait has timed out. It is not an AssertionError, so that `eventually` does not try again."""


class Interrupted(KeyboardInterrupt):
    """The script has received a signal. Unlike SystemExit, this also ends a run of unittest."""


@dataclass
class Process:
    """A process with its standard output and standard error in the file `log`."""

    name: str
    popen: subprocess.Popen[bytes]
    log: Path
    # The statuses with which it may exit by itself. Any other exit fails the test.
    allowed_exits: Container[int]

    def output(self) -> str:
        """Returns its output so far."""
        return self.log.read_text(errors="replace")

    def check(self) -> None:
        """Fails if it has exited and was not allowed to."""
        status = self.popen.poll()
        if status is not None and status not in self.allowed_exits:
            raise Failure(f"{self.name} has exited with status {status}")


@dataclass(kw_only=True)
class Member:
    """A member's name, data directory and URLs. They stay the same when its process is replaced."""

    name: str
    data: Path
    url: str
    peer_url: str
    # Its latest process, from the first start on.
    process: Process = field(init=False, repr=False, compare=False)

    @property
    def address(self) -> str:
        """The `host:port` of its client URL."""
        return self.url.split("://")[1]

    def identity(self, cluster: Sequence["Member"]) -> dict[str, str]:
        """Returns the settings that `etcd` and `etcdutl snapshot restore` have in common."""
        return {
            "name": self.name,
            "data-dir": str(self.data),
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": initial_cluster(cluster),
        }

    def required_settings(self, cluster: Sequence["Member"]) -> dict[str, str]:
        """Returns the settings with which it starts as a member of `cluster`."""
        urls = {"listen-client-urls": self.url, "advertise-client-urls": self.url, "listen-peer-urls": self.peer_url}
        return self.identity(cluster) | urls


def initial_cluster(members: Sequence[Member]) -> str:
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def as_flags(settings: Mapping[str, str]) -> list[str]:
    return [f"--{name}={value}" for name, value in settings.items()]


class Launcher:
    """Owns processes, reserved ports and the temporary `folder`. Enter it on the main thread; other threads may then use it too."""

    def __init__(self, parent: str | Path | None = None) -> None:
        """`parent` is the directory in which `folder` is created; the default is that of temporary files."""
        self._parent = parent
        self._servers: list[Process] = []
        self._children: list[subprocess.Popen[bytes]] = []
        self._is_closed = False

    def __enter__(self) -> Self:
        with ExitStack() as cleanup:
            # A script's background jobs inherit SIGINT as ignored. With a handler here, the children get its default action.
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                    cleanup.callback(signal.signal, number, signal.signal(number, self._interrupt))
            self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="retcd-", dir=self._parent))).resolve()
            self._watchdog = cleanup.enter_context(subprocess.Popen(["/bin/sh", "-c", WATCHDOG], stdin=subprocess.PIPE, process_group=0))
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        with self._cleanup:
            try:
                if error is None:
                    self.check()
            except Failure as failure:
                error = failure
                raise
            finally:
                self._is_closed = True
                os.killpg(self._watchdog.pid, signal.SIGKILL)
                for child in self._children:
                    child.kill()
                    child.wait()
                if error is not None:
                    self.print_logs()

    def _interrupt(self, number: int, _frame: FrameType | None) -> None:
        # A signal must not cut the cleanup short.
        if not self._is_closed:
            raise Interrupted(signal.Signals(number).name)

    # Ports

    def reserve_address(self) -> str:
        """Returns `127.0.0.1:PORT`. The address refuses connections until a server listens on it.

        The reservation is a bound socket with SO_REUSEADDR that never listens, as in `testenv/src/port.rs`. Linux does not assign
        its port to another socket, but a listener with SO_REUSEADDR can bind it by number.
        """
        reservation = self._cleanup.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reservation.getsockname()[1]}"

    # Processes

    def start_server(self, name: str, command: Command, *, env: Environment | None = None, cwd: str | Path | None = None) -> Process:
        """Starts a process that must run until `stop` or the end of the block. Its log is printed after a failure."""
        server = self._spawn(name, command, env, cwd, "", ())
        self._servers.append(server)
        return server

    def start_command(self, command: Command, *, env: Environment | None = None, cwd: str | Path | None = None, stdin: str = "") -> Process:
        """Starts a process that may exit at any time. `stdin` is its whole input."""
        return self._spawn(shlex.join(map(str, command)), command, env, cwd, stdin, ANY_STATUS)

    def _spawn(
        self, name: str, command: Command, env: Environment | None, cwd: str | Path | None, stdin: str, allowed_exits: Container[int]
    ) -> Process:
        if self._is_closed:
            raise Failure(f"{name} was not started: the launcher is closed")
        with tempfile.NamedTemporaryFile(dir=self.folder, suffix=".log", delete=False) as log, tempfile.TemporaryFile() as source:
            source.write(stdin.encode())
            source.seek(0)
            popen = subprocess.Popen(command, env=env, cwd=cwd, stdin=source, stdout=log, stderr=log, process_group=self._watchdog.pid)
        self._children.append(popen)
        return Process(name, popen, Path(log.name), allowed_exits)

    def reserve_member(self, name: str, scheme: str = "http") -> Member:
        """Returns a member with reserved ports and an empty data directory. `scheme` is that of the client URL."""
        url = f"{scheme}://{self.reserve_address()}"
        return Member(name=name, data=Path(tempfile.mkdtemp(dir=self.folder)), url=url, peer_url=f"http://{self.reserve_address()}")

    def start_member(self, member: Member, etcd: Command, cluster: Sequence[Member], flags: Sequence[str] = ()) -> None:
        """Starts a member, and does not wait for it. `etcd` is the program, after any wrapper. Later flags replace earlier ones."""
        # A single member keeps the default, which also sets its minimum lease TTL.
        timeout = [f"--election-timeout={ELECTION_TIMEOUT_MS}"] if len(cluster) > 1 else []
        command = [*etcd, *as_flags(member.required_settings(cluster)), *timeout, *flags]
        member.process = self.start_server(f"{member.name} at {member.address}", command)

    def start_cluster(self, etcd: str | Path, names: Sequence[str], flags: Sequence[str] = (), *, scheme: str = "http") -> list[Member]:
        """Starts a new cluster on reserved ports, and does not wait for it."""
        members = [self.reserve_member(name, scheme) for name in names]
        for member in members:
            self.start_member(member, [etcd], members, flags)
        return members

    def run(
        self,
        command: Command,
        *,
        env: Environment | None = None,
        cwd: str | Path | None = None,
        stdin: str = "",
        timeout: float = TIMEOUT_SECONDS,
    ) -> str:
        """Runs a command, and returns its output. Raises an AssertionError with the output unless its exit status is 0."""
        process = self.start_command(command, env=env, cwd=cwd, stdin=stdin)
        status = self.wait(process, timeout)
        assert status == 0, f"{process.name}: exit status {status}\n{process.output()}"
        return process.output()

    def stop(self, process: Process, number: signal.Signals = signal.SIGKILL) -> int:
        """Sends a signal, and returns the exit status. Fails if a server has exited before."""
        process.check()
        process.allowed_exits = ANY_STATUS
        process.popen.send_signal(number)
        return self.wait(process)

    def check(self) -> None:
        """Fails if a server has exited."""
        for server in self._servers:
            server.check()

    def print_logs(self) -> None:
        """Prints the end of each server's log to standard error."""
        sys.stdout.flush()
        for server in self._servers:
            lines = [line[:LOG_COLUMNS] for line in server.output().splitlines()[-LOG_LINES:]]
            print(f"-- log of {server.name}", *lines, sep="\n", file=sys.stderr, flush=True)

    # Waits

    def wait(self, process: Process, timeout: float = TIMEOUT_SECONDS) -> int:
        """Waits until a process exits, and returns its exit status."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                status = process.popen.wait(CHECK_SECONDS)
            except subprocess.TimeoutExpired:
                status = None
            try:
                self.check()
                if status is None and time.monotonic() > deadline:
                    raise Failure(f"{process.name} has not exited within {timeout:g} s")
            except Failure as failure:
                failure.add_note(f"-- output of {process.name}\n{process.output()}")
                raise
            if status is not None:
                return status

    def eventually[T](self, attempt: Callable[[], T], timeout: float = TIMEOUT_SECONDS) -> T:
        """Repeats `attempt` until it raises no AssertionError, and returns its result. After the timeout, it raises the last one."""
        deadline = time.monotonic() + timeout
        while True:
            self.check()
            try:
                return attempt()
            except AssertionError as error:
                if time.monotonic() > deadline:
                    error.add_note(f"It still failed after {timeout:g} s.")
                    raise
            time.sleep(ATTEMPT_PAUSE_SECONDS)

    def wait_until(self, what: str, condition: Callable[[], object], timeout: float = TIMEOUT_SECONDS) -> None:
        """Waits until `condition` returns a true value. `what` describes it."""

        def attempt() -> None:
            assert condition(), f"expected that {what}"

        self.eventually(attempt, timeout)

    def wait_healthy(self, url: str, curl_flags: Command = ()) -> None:
        """Waits until a member or a proxy reports that it is healthy. `curl_flags` name the TLS files."""
        command = ["curl", "--fail", "--silent", "--show-error", "--noproxy", "*", *curl_flags, f"{url}/health"]
        self.wait_until(f"{url} is healthy", lambda: '"true"' in self.run(command))
