"""Tests the launcher, with shell commands in the place of members.

python3 -B -m unittest discover -s tests/launcher -t tests
"""

import contextlib
import io
import signal
import socket
import sys
import unittest
from pathlib import Path

from launcher import Failure, Launcher, Process

TESTS = Path(__file__).resolve().parent.parent
FOREVER = ["sleep", "infinity"]
# A server with a child. It prints both process IDs.
WITH_CHILD = ["sh", "-c", "sleep infinity & echo $$ $!; wait"]
# A script with a paused server. It prints its folder and the process IDs.
SCRIPT = f"""
import signal, sys
from launcher import Launcher
with Launcher(sys.argv[1]) as launcher:
    server = launcher.start_server("server", {WITH_CHILD})
    launcher.wait_until("it has started", server.output)
    server.popen.send_signal(signal.SIGSTOP)
    print(launcher.folder, server.output(), end="", flush=True)
    launcher.run({FOREVER})
"""


def is_running(pid: str) -> bool:
    """An orphan can stay a zombie, because not every container has an init process."""
    try:
        return Path("/proc", pid, "stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def first_line(launcher: Launcher, process: Process) -> list[str]:
    launcher.wait_until("it has printed a line", lambda: "\n" in process.output())
    return process.output().splitlines()[0].split()


class LauncherTest(unittest.TestCase):
    def setUp(self) -> None:
        self.stderr = self.enterContext(contextlib.redirect_stderr(io.StringIO()))

    def assert_ended(self, pids: list[str]) -> None:
        self.assertEqual(len(pids), 2)
        with Launcher() as launcher:
            launcher.wait_until(f"{pids} have ended", lambda: not any(map(is_running, pids)))

    def test_exit_of_a_server_ends_a_wait_for_a_condition(self) -> None:
        with self.assertRaisesRegex(Failure, "server has exited with status -15"), Launcher() as launcher:
            server = launcher.start_server("server", FOREVER)
            launcher.wait_until("this never holds", server.popen.terminate)

    def test_exit_of_a_server_ends_a_wait_for_a_command(self) -> None:
        with self.assertRaisesRegex(Failure, "server has exited with status -15"), Launcher() as launcher:
            server = launcher.start_server("server", FOREVER)
            launcher.eventually(lambda: launcher.run(["sh", "-c", f"kill {server.popen.pid}; sleep infinity"]))

    def test_exit_of_a_server_after_the_last_wait_fails_the_block(self) -> None:
        with self.assertRaisesRegex(Failure, "server has exited with status 0"), Launcher() as launcher:
            launcher.start_server("server", ["echo", "last words"]).popen.wait()
        self.assertEqual(self.stderr.getvalue(), "-- log of server\nlast words\n")

    def test_stopped_server_is_no_failure_and_prints_no_log(self) -> None:
        with Launcher() as launcher:
            self.assertEqual(launcher.stop(launcher.start_server("server", FOREVER), signal.SIGINT), -signal.SIGINT)
            self.assertEqual(launcher.run(["cat"], stdin="text"), "text")
        self.assertEqual(self.stderr.getvalue(), "")

    def test_waits_time_out(self) -> None:
        with Launcher() as launcher:
            with self.assertRaisesRegex(AssertionError, "expected that it holds"):
                launcher.wait_until("it holds", lambda: False, timeout=0)
            with self.assertRaisesRegex(Failure, "sleep infinity has not exited within 0 s"):
                launcher.run(FOREVER, timeout=0)

    def test_exception_prints_the_logs_and_leaves_nothing(self) -> None:
        with self.assertRaisesRegex(AssertionError, "exit status 3\nreason"), Launcher() as launcher:
            pids = first_line(launcher, launcher.start_server("server", WITH_CHILD))
            launcher.run(["sh", "-c", "echo reason; exit 3"])
        self.assertEqual(self.stderr.getvalue(), f"-- log of server\n{' '.join(pids)}\n")
        self.assertFalse(launcher.folder.exists())
        self.assert_ended(pids)

    def test_signal_leaves_no_process(self) -> None:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
            with self.subTest(number.name), Launcher() as launcher:
                script = launcher.start_command([sys.executable, "-B", "-c", SCRIPT, launcher.folder], cwd=TESTS)
                folder, *pids = first_line(launcher, script)
                self.assertNotEqual(launcher.stop(script, number), 0)
                self.assert_ended(pids)
                if number != signal.SIGKILL:
                    self.assertIn("-- log of server", script.output())
                    self.assertFalse(Path(folder).exists())

    def test_reserved_address_refuses_connections_unless_a_server_listens(self) -> None:
        with Launcher() as launcher:
            host, port = launcher.reserve_address().split(":")
            address = (host, int(port))
            with socket.socket() as other, self.assertRaisesRegex(OSError, "in use"):
                other.bind(address)
            with self.assertRaises(ConnectionRefusedError):
                socket.create_connection(address)
            with socket.create_server(address):
                socket.create_connection(address).close()
