"""A cluster of real processes. Each member has its own network namespace and its own volume in memory."""

import base64
import glob
import http.client
import itertools
import json
import os
import re
import signal
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from launcher import Launcher, Member, initial_cluster

SETUPS = ["plain", "secure", "balancer", "http-port", "learner", "mixed"]
HOSTS = {"a": "10.9.0.11", "b": "10.9.0.12", "c": "10.9.0.13", "d": "10.9.0.14"}
OPERATOR = "10.9.0.1"
METRICS_PORT = 2382
QUOTA = 8_000_000
# With its line end it has eight bytes, so a buffered read of many such lines stops between two lines.
PASSWORD = "secrets"
# etcdctl's defaults are too short for a busy machine.
TIMEOUTS = {"ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}
# The start of an output line that the runner also prints for a cell that passes.
EXCUSED = "excused on a busy machine: "

# Each cell is a process, which enters this launcher in its working directory.
launcher = Launcher(".")
eventually = launcher.eventually


def run(*command, **options):
    return launcher.run(command, **options)


def is_measured(finding: dict, report: dict) -> bool:
    """Whether this is a warning about slow syncs or elections, and the members' figures confirm it.

    A busy machine can cause both in any cell, and they stay for minutes. Such a finding is correct, so it must not fail the cell.
    """
    known = {member["name"]: member["facts"] for member in report["members"] if member["facts"]}
    if finding["check"] == "slow-disk" and finding["severity"] == "warning":
        timings = [known[finding["member"]][key] for key in ("wal_fsync", "backend_commit")]
        return any(timing and timing["slow"] >= 3 for timing in timings)
    if finding["check"] == "frequent-elections":
        return any(facts["elections"] and facts["elections"]["count"] >= 4 for facts in known.values())
    return False


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Machine(Member):
    """A member with its own network namespace and volume."""

    def __init__(self, cluster, name):
        self.host, self.volume, self.environment = HOSTS[name], Path(name).absolute(), {}
        url, peer_url = (f"{cluster.scheme}://{self.host}:{port}" for port in (2379, 2380))
        super().__init__(name=name, data=self.volume / "data", url=url, peer_url=peer_url)
        self.is_etcd = name == "c" and cluster.setup in ("mixed", "http-port")
        self.binary = (cluster.real if self.is_etcd else cluster.ours) / "etcd"
        self.config, self.runtime = Path(f"{name}.yaml"), Path(f"{name}-runtime.yaml")
        self.pki = Path("pki/members", name).absolute()
        self.settings = {
            "heartbeat-interval": 300,
            "election-timeout": 1500,
            "bcrypt-cost": 4,
            "listen-metrics-urls": f"http://{self.host}:{METRICS_PORT}",
            **cluster.settings,
        }
        if not self.is_etcd:
            self.runtime.write_text("")
            self.settings |= {"emulated-version": "3.6", "runtime-config-file": str(self.runtime)}
        if cluster.setup == "http-port":
            self.settings["listen-client-http-urls"] = f"http://{self.host}:2381"
        if cluster.setup == "secure":
            for side, stem in (("client", "server"), ("peer", "peer")):
                files = {"cert-file": f"{stem}.pem", "key-file": f"{stem}-key.pem", "trusted-ca-file": f"{side}-ca.pem"}
                self.settings[f"{side}-transport-security"] = {key: str(self.pki / file) for key, file in files.items()}
        self.volume.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", self.volume)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", f"to-{name}", "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", f"to-{name}", "master", "lan", "up")
        for command in (f"address add {self.host}/24 dev eth0", "link set eth0 up", "link set lo up"):
            self.ip(command)

    def ip(self, command):
        run("ip", "-n", self.name, *command.split())

    def firewall(self, action, selector):
        """Adds or deletes a rule that drops outgoing packets."""
        self.ip(f"rule {action} {selector} blackhole")
        self.ip("route flush cache")

    def start(self, **settings):
        self.config.write_text(json.dumps(self.settings | {key.replace("_", "-"): value for key, value in settings.items()}))
        command = ["ip", "netns", "exec", self.name, self.binary, "--config-file", self.config]
        self.process = launcher.start_server(self.name, command, env=os.environ | self.environment)

    def stop(self, number=signal.SIGKILL):
        launcher.stop(self.process, number)

    def restart(self, **settings):
        self.stop()
        self.start(**settings)

    def set_clock(self, offset):
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        self.environment = {"LD_PRELOAD": library, "FAKETIME": offset, "DONT_FAKE_MONOTONIC": "1"} if offset else {}


class Cluster:
    """Three voters. `a` leads at first, and most faults hit `b`."""

    def __init__(self, setup, ours, real, settings):
        self.setup, self.ours, self.real, self.settings = setup, ours, real, settings
        self.scheme = "https" if setup == "secure" else "http"
        self.flags, self.variables = [], {}
        for command in ("link set lo up", "link add name lan type bridge", f"address add {OPERATOR}/24 dev lan", "link set lan up"):
            run("ip", *command.split())
        self.a, self.b, self.c, self.d = (Machine(self, name) for name in HOSTS)
        self.members = [self.a, self.b, self.c]
        for member in (*self.members, self.d):
            member.settings = member.required_settings(self.members) | member.settings
        self.endpoints = ",".join(member.url for member in self.members) if setup == "plain" else self.a.url
        if setup == "secure":
            run(ours / "etcdutl", "pki", "init", "pki", "--initial-cluster", self.initial_cluster("abcd"))
            # Both ways to give a setting, and paths that work only in this directory.
            root = "pki/clients/root"
            self.flags = [f"--cacert={root}/client-ca.pem"]
            self.variables = {"ETCDCTL_CERT": f"{root}/client.pem", "ETCDCTL_KEY": f"{root}/client-key.pem"}
        for member in self.members:
            member.start()
        self.wait_for_members()
        self.lead(self.a)
        if setup == "secure":
            for command in (f"user add root:{PASSWORD}", "auth enable"):
                self.ctl(*command.split())
            self.flags.append(f"--user=root:{PASSWORD}")
        if setup == "learner":
            self.add_learner(self.d)
            self.wait_for_members()
        if setup == "balancer":
            self.endpoints = f"http://{OPERATOR}:2379"
            threading.Thread(target=self.balance, args=[socket.create_server((OPERATOR, 2379))], daemon=True).start()

    def initial_cluster(self, names):
        return initial_cluster([getattr(self, name) for name in names])

    def ctl(self, *arguments, at=None, **options):
        command = [self.ours / "etcdctl", "--endpoints", (at or self.a).url, *self.flags, *arguments]
        return run(*command, env=os.environ | TIMEOUTS | self.variables, **options)

    def status(self, member):
        return json.loads(self.ctl("endpoint", "status", "-w", "json", at=member).splitlines()[-1])[0]["Status"]

    def id(self, member):
        return f"{self.status(member)['header']['member_id']:x}"

    def wait_for_members(self):
        for member in self.members:
            # After a refused connection, etcdctl would pause for a second or more.
            eventually(lambda member=member: run("bash", "-c", f": </dev/tcp/{member.host}/2379"))
            eventually(lambda member=member: self.ctl("get", "health", "--consistency=s", at=member))

    def lead(self, member):
        def attempt():
            leader = self.status(member).get("leader", 0)
            for other in self.members:
                if other is not member and self.id(other) == f"{leader:x}":
                    self.ctl("move-leader", self.id(member), at=other)
            assert f"{self.status(member).get('leader', 0):x}" == self.id(member)

        eventually(attempt)

    def add_learner(self, member):
        eventually(lambda: self.ctl("member", "add", member.name, "--learner", "--peer-urls", member.peer_url))
        self.members = [*(other for other in self.members if other is not member), member]
        member.settings |= {"initial-cluster": initial_cluster(self.members), "initial-cluster-state": "existing"}
        member.start()

    def gateway(self):
        """Returns a function that calls the JSON gateway of `a`, over one connection. It does not work with TLS."""
        connection = http.client.HTTPConnection(self.a.host, 2381 if self.setup == "http-port" else 2379)

        def call(path, **request):
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            body = response.read()
            assert response.status == 200, body

        return call

    def balance(self, listener):
        """Forwards each connection to the next member that accepts it."""

        def copy(source, sink):
            with suppress(OSError):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := source.recv(65536):
                    sink.sendall(data)
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

        turns = itertools.cycle(self.members)
        while True:
            client = listener.accept()[0]
            for member in itertools.islice(turns, 3):
                with suppress(OSError):
                    backend = socket.create_connection((member.host, 2379), timeout=0.2)
                    backend.settimeout(None)
                    for pair in ((client, backend), (backend, client)):
                        threading.Thread(target=copy, args=pair, daemon=True).start()
                    break
            else:
                client.close()

    def doctor(self, endpoints=None, injected=None, variables=None):
        """Returns the report. Findings that a busy machine has caused move to `excused`, except the `injected` check and member."""
        flags, variables = ["--endpoints", endpoints or self.endpoints], variables or {}
        if self.setup == "secure":
            flags, variables = [], variables | {"ETCDCTL_ENDPOINTS": endpoints or self.endpoints}
        command = ["sh", "-c", 'exec "$@" >report.json', "sh", self.ours / "etcdctl", *flags, *self.flags, "doctor", "-w", "json"]
        status = launcher.wait(launcher.start_command(command, env=os.environ | self.variables | variables))
        report = json.loads(Path("report.json").read_text())
        assert status == ["ok", "warning", "critical", "unknown", "incomplete"].index(report["status"])
        report["summary"] = json.dumps({key: report[key] for key in ("status", "findings", "unchecked")}, indent=1)
        report["excused"] = []
        self.excuse(report, lambda found: (found["check"], found["member"]) != injected and is_measured(found, report))
        return report

    def excuse(self, report: dict, is_excused: Callable[[dict], bool]) -> None:
        """Moves findings to `excused`, and prints them."""
        for found in list(filter(is_excused, report["findings"])):
            print(f"{EXCUSED}{found['summary']}: {found['evidence']}", flush=True)
            report["findings"].remove(found)
            report["excused"].append(found)

    def expect(self, check, member=None, endpoints=None):
        """Waits until this is the first finding, and returns all findings."""
        expected = (check, member and member.name)

        def attempt():
            report = self.doctor(endpoints, expected)
            first = [(found["check"], found["member"]) for found in report["findings"][:1]]
            assert first == [expected], report["summary"]
            return report["findings"]

        return eventually(attempt)

    def assert_healthy(self, report=None):
        report = report or self.doctor()
        assert not report["findings"], report["summary"]
        assert report["excused"] or report["status"] == ("incomplete" if self.c.is_etcd else "ok"), report["summary"]
        assert all(self.c.is_etcd and entry["members"] == ["c"] for entry in report["unchecked"] if entry["is_gap"]), report["summary"]

    def shell(self, command):
        """Starts a printed command in a fresh shell, in another directory. The operator types the password when etcdctl asks for it."""
        print(f"$ {command}", flush=True)
        # doctor waits out its timeouts while a member is still unreachable, so it keeps the short defaults.
        environment = {"PATH": f"{self.ours}:/usr/bin:/bin"} | ({} if command.endswith(" doctor") else TIMEOUTS)
        return launcher.start_command(["bash", "-c", command], stdin=f"{PASSWORD}\n" * 16384, env=environment, cwd="/")

    def paste(self, findings):
        """Runs the commands in order. Only a command that checks again may need several attempts."""

        def attempt(command):
            shell = self.shell(command)
            status, is_doctor = launcher.wait(shell), command.endswith(" doctor")
            if is_doctor and status == 1:
                # The text has no figures, so a second report must confirm that a busy machine has caused all its warnings.
                warnings = set(re.findall(r"^WARNING ([a-z-]+):", shell.output(), re.MULTILINE))
                if warnings and warnings <= {found["check"] for found in self.doctor()["excused"]}:
                    return
            is_incomplete = status == 4 and self.c.is_etcd and is_doctor
            assert status == 0 or is_incomplete, f"exit code {status}: {shell.output()}"

        for command in (found["command"] for found in findings):
            if command.endswith(" doctor"):
                eventually(lambda command=command: attempt(command))
            else:
                attempt(command)
