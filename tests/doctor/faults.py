"""The faults. Each function injects one, expects its finding, does what the advice leaves to a person, and runs the printed commands."""

import os
import shutil
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import alerts
from cluster import OPERATOR, QUOTA, SETUPS, TIMEOUTS, Cluster, encode, eventually, launcher, run
from launcher import ANY_STATUS

FAULTS = {}
ONLY_RETCD = ["plain", "secure", "balancer", "learner"]
SMALL_QUOTA = {"quota-backend-bytes": QUOTA}


def fault(setups=SETUPS, settings=None, stops_clients=False):
    """Registers a fault, with the setups in which it can happen and the settings of all members.

    A fault that stops clients also gets a Prometheus, which must fire a critical alert.
    """

    def register(function):
        FAULTS[function.__name__] = (function, setups, settings or {}, stops_clients)

    return register


def replace(cluster, finding):
    """Runs `member replace` for b, and starts b with the settings that it prints."""
    # A removed member exits.
    cluster.b.process.allowed_exits = ANY_STATUS
    shell, settings = cluster.shell(finding["command"]), {}
    launcher.wait_until("it has printed the settings", lambda: shell.popen.poll() is not None or "CLUSTER_STATE" in shell.output())
    for line in shell.output().splitlines():
        print(line)
        if line.startswith("ETCD_"):
            key, value = line.strip().removeprefix("ETCD_").split("=", 1)
            settings[key.lower().replace("_", "-")] = value.strip('"')
    assert "initial-cluster-state" in settings
    cluster.b.stop()
    shutil.rmtree(cluster.b.data, ignore_errors=True)
    cluster.b.settings |= settings
    cluster.b.start()
    assert launcher.wait(shell) == 0, shell.output()


def fill_history(cluster, size):
    """Overwrites a key until all databases have this size, or one has reached the quota."""
    value, written = "x" * 200_000, 0

    def committed_sizes() -> list[int]:
        """The size of a file grows only with the commit, which comes after the response."""
        statuses = [cluster.status(member) for member in cluster.members]
        assert all(status["dbSizeInUse"] >= written for status in statuses), statuses
        return [status["dbSize"] for status in statuses]

    while min(eventually(committed_sizes)) < size:
        try:
            cluster.ctl("put", "filler", stdin=value)
        except AssertionError as error:
            assert "space exceeded" in str(error)
            return
        written += len(value)


def fill_volume(member, left):
    with open(member.volume / "other", "ab") as file:
        if (excess := shutil.disk_usage(member.volume).free - left) > 0:
            os.posix_fallocate(file.fileno(), file.tell(), excess)
    return member.volume / "other"


def break_file(cluster, path, content, check, member):
    good = path.read_bytes()
    path.write_bytes(content)
    findings = cluster.expect(check, member)
    path.write_bytes(good)
    cluster.paste(findings)


# Members that are missing. The command of `member-down` is only for lost data, so a member that returns leaves it out.


@fault(stops_clients=True)
def member_killed(cluster):
    cluster.b.stop()
    findings = cluster.expect("member-down", cluster.b)
    alerts.expect("RetcdMemberDown")
    cluster.b.start()
    cluster.paste(findings[1:])


@fault(stops_clients=True)
def member_paused(cluster):
    cluster.b.process.popen.send_signal(signal.SIGSTOP)
    # The member can still answer requests until all its threads have stopped.
    os.waitid(os.P_PID, cluster.b.process.popen.pid, os.WSTOPPED)
    findings = cluster.expect("member-down", cluster.b)
    alerts.expect("RetcdMemberDown")
    cluster.b.process.popen.send_signal(signal.SIGCONT)
    cluster.paste(findings[1:])


@fault(["plain", "secure", "balancer", "http-port", "mixed"], stops_clients=True)
def volume_lost(cluster):
    cluster.b.stop()
    findings = cluster.expect("member-down", cluster.b)
    alerts.expect("RetcdMemberDown")
    replace(cluster, findings[0])
    cluster.paste(findings[1:])


@fault(["secure", "http-port", "learner", "mixed"])
def other_cluster_at_the_old_address(cluster):
    cluster.b.restart(data_dir=str(cluster.b.volume / "other"), initial_cluster=cluster.initial_cluster("b"))
    cluster.expect("split-cluster")
    cluster.b.restart()
    eventually(cluster.assert_healthy)


@fault(["mixed"])
def asked_on_a_member_that_split_off(cluster: Cluster) -> None:
    cluster.b.restart(data_dir=str(cluster.b.volume / "other"), initial_cluster=cluster.initial_cluster("b"))

    def names_both_callers() -> None:
        evidence = cluster.expect("split-cluster", endpoints=cluster.b.url)[0]["evidence"]
        assert cluster.a.peer_url in evidence and cluster.c.peer_url in evidence, evidence

    eventually(names_both_callers)
    cluster.a.stop()
    cluster.c.stop()
    launcher.wait_until("the finding ends with the calls", lambda: not cluster.doctor(cluster.b.url)["findings"])
    cluster.b.restart()
    cluster.a.start()
    cluster.c.start()


@fault(["plain"])
def first_member_bootstrapped_again(cluster: Cluster) -> None:
    """As under kubeadm, a lists only itself, so it computes the same cluster ID again."""
    a, b = cluster.a, cluster.b
    for member in cluster.members:
        member.stop()
    a.start(data_dir=str(a.volume / "first"), initial_cluster=cluster.initial_cluster("a"))
    eventually(lambda: cluster.ctl("member", "add", "b", "--peer-urls", b.peer_url))
    b.start(data_dir=str(b.volume / "first"), initial_cluster=cluster.initial_cluster("ab"), initial_cluster_state="existing")
    eventually(lambda: cluster.ctl("put", "key", "value", at=b))
    a.stop()
    # A leader's heartbeat would show the empty member that it has lost entries, and stop it.
    launcher.wait_until("b has no leader", lambda: not cluster.status(b).get("leader"))
    a.start(data_dir=str(a.volume / "second"), initial_cluster=cluster.initial_cluster("a"))
    for member in (a, b):
        cluster.expect("split-cluster", endpoints=member.url)
    a.stop()
    b.stop()
    for member in cluster.members:
        member.start()


@fault(stops_clients=True)
def majority_down(cluster):
    cluster.b.stop()
    cluster.c.stop()
    cluster.expect("no-quorum")
    survivors = [member for member in cluster.members if member not in (cluster.b, cluster.c)]

    def leader_is_lost() -> None:
        known = [member["facts"] for member in cluster.doctor()["members"] if member["facts"]]
        assert len(known) == len(survivors) and not any(facts["has_leader"] for facts in known), known

    eventually(leader_is_lost)
    alerts.expect("RetcdNoLeader")
    findings = cluster.expect("no-quorum")
    assert not any("replace" in found["command"] for found in findings), "a replacement needs a quorum"
    cluster.b.start()
    cluster.c.start()
    # That command is only for members that never return.
    assert findings[0]["command"] == "etcdutl recover --in-place"
    cluster.paste(findings[1:])


@fault(stops_clients=True)
def restart_without_a_quorum(cluster):
    for member in cluster.members:
        member.stop()
    cluster.a.start()
    findings = cluster.expect("no-quorum")
    alerts.expect("RetcdNoLeader")
    if cluster.setup != "secure":
        from_peer_port = cluster.expect("no-quorum", endpoints=cluster.a.peer_url)
        assert {"b", "c"} <= {found["member"] for found in from_peer_port if found["check"] == "member-down"}
    for member in cluster.members[1:]:
        member.start()
    cluster.paste(findings)


@fault(["plain", "secure", "balancer", "http-port", "mixed"])
def member_added_with_a_wrong_url(cluster):
    added = eventually(lambda: cluster.ctl("member", "add", "d", "--learner", "--peer-urls", f"{cluster.scheme}://{cluster.d.host}:1"))
    cluster.d.name = added.split()[1]
    cluster.paste(cluster.expect("member-down", cluster.d))


@fault(["learner"])
def learner_gone(cluster):
    cluster.members.pop().stop()
    cluster.paste(cluster.expect("member-down", cluster.d))


@fault(["plain", "secure", "mixed"])
def two_voters(cluster):
    old = cluster.id(cluster.b)
    # A removed member exits.
    cluster.b.process.allowed_exits = ANY_STATUS
    eventually(lambda: cluster.ctl("member", "remove", old))
    cluster.b.stop()
    shutil.rmtree(cluster.b.data)
    findings = cluster.expect("no-spare-member")
    assert findings[0]["page"] == "tasks/add-member.md"
    cluster.add_learner(cluster.b)
    # A learner refuses a login, so it cannot be asked for its ID.
    eventually(lambda: cluster.ctl("member", "promote", "b"))
    cluster.paste(findings)


# Space


@fault(stops_clients=True)
def disk_full(cluster):
    filler = fill_volume(cluster.b, 8 << 20)

    def member_is_short() -> None:
        # The member frees its next WAL segment first.
        fill_volume(cluster.b, 8 << 20)
        assert any(member["facts"] and member["facts"]["is_short_of_space"] for member in cluster.doctor()["members"])

    eventually(member_is_short)
    cluster.ctl("put", "key", "value", at=cluster.b)
    assert "NOSPACE" not in cluster.ctl("alarm", "list")
    findings = cluster.expect("disk-space", cluster.b)
    assert findings[0]["severity"] == "critical"
    alerts.expect("RetcdDiskSpaceShort")
    filler.unlink()
    cluster.paste(findings)


@fault()
def disk_nearly_full(cluster):
    filler = fill_volume(cluster.b, 120_000_000)
    findings = cluster.expect("disk-space", cluster.b)
    filler.unlink()
    cluster.paste(findings)


def follow_space_advice(cluster, check):
    def attempt():
        findings = cluster.doctor()["findings"]
        # The file of etcd grows faster, so it can reach the quota while the others are still below the warning.
        expected = {member.name for member in cluster.members if check != "quota" or cluster.status(member)["dbSize"] >= QUOTA * 0.8}
        assert expected and {found["member"] for found in findings if found["check"] == check} == expected, findings
        assert findings[0]["check"] == check, findings
        return findings

    findings = [found for found in eventually(attempt) if "etcdutl" not in found["command"]]
    cluster.paste(findings)

    # The compaction also leaves free space in files that had no finding, and in that of the learner. No member is defragmented twice.
    done = {found["member"] for found in findings if found["check"] == check and found["command"].endswith(" defrag")}
    rest = {member.name for member in cluster.members} - done

    def rest_is_fragmented() -> dict[str, dict]:
        report = cluster.doctor()
        fragmented = {found["member"]: found for found in report["findings"] if found["check"] == "fragmentation"}
        assert set(fragmented) == rest, report["summary"]
        return fragmented

    for name, found in eventually(rest_is_fragmented).items():
        if name == "d":
            # SIGKILL could lose the commit of the compaction.
            cluster.d.stop(signal.SIGTERM)
        cluster.paste([found])
        if name == "d":
            cluster.d.start()


@fault(settings=SMALL_QUOTA)
def quota_nearly_used(cluster):
    fill_history(cluster, QUOTA * 0.81)
    follow_space_advice(cluster, "quota")


@fault(settings=SMALL_QUOTA, stops_clients=True)
def quota_exceeded(cluster):
    fill_history(cluster, 2 * QUOTA)
    alerts.expect("RetcdAlarm")
    alerts.expect("RetcdQuotaFull")
    follow_space_advice(cluster, "quota")


@fault(ONLY_RETCD, SMALL_QUOTA)
def fragmented(cluster):
    fill_history(cluster, QUOTA * 0.4)
    cluster.ctl("compaction", "--physical", str(cluster.status(cluster.a)["header"]["revision"]))
    follow_space_advice(cluster, "fragmentation")


@fault(["plain", "balancer", "learner"])
def never_compacted(cluster):
    def write(_):
        call = cluster.gateway()
        for _ in range(510):
            call("kv/put", key=encode("key"))

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(write, range(20)))
    cluster.paste(cluster.expect("no-compaction"))


# Damage


@fault(["plain", "secure", "balancer", "http-port", "mixed"], {"scrub-interval": "1s", "auto-repair": False}, stops_clients=True)
def flipped_byte(cluster):
    value = b"the value that gets damaged"
    cluster.ctl("put", "key", value.decode())

    def flip():
        with open(cluster.b.data / "member/snap/db", "r+b") as file:
            content = file.read()
            assert value in content
            for at in (at for at in range(len(content)) if content.startswith(value, at)):
                os.pwrite(file.fileno(), b"T", at)

    eventually(flip)
    alerts.expect("RetcdDamageFound")
    replace(cluster, cluster.expect("damage", cluster.b)[0])


@fault(["plain", "balancer", "http-port", "mixed"], stops_clients=True)
def false_corruption_alarm(cluster):
    cluster.gateway()("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=str(int(cluster.id(cluster.b), 16)))
    alerts.expect("RetcdAlarm")
    cluster.paste(cluster.expect("alarm", cluster.b))
    cluster.ctl("alarm", "disarm")


# Files that the next start needs


@fault(["secure"], stops_clients=True)
def certificate_expired(cluster):
    path, ca = cluster.b.pki / "server.pem", ["-CA", "pki/ca/client-ca-1.pem", "-CAkey", "pki/ca/client-ca-1-key.pem"]
    request = ["-key", cluster.b.pki / "server-key.pem", "-subj", "/CN=b", "-addext", f"subjectAltName=IP:{cluster.b.host}"]
    run("openssl", "req", "-new", *request, "-out", "request")
    run("openssl", "x509", "-req", "-in", "request", "-copy_extensions", "copy", *ca, "-days", "0", "-out", "expired.pem")
    good = path.read_bytes()
    path.write_bytes(Path("expired.pem").read_bytes())
    # A running member would keep its valid certificate.
    cluster.b.restart()
    findings = cluster.expect("certificate", cluster.b)
    alerts.expect("RetcdCertificateExpired")
    path.write_bytes(good)
    cluster.paste(findings)


@fault(["secure"])
def certificate_without_its_key(cluster):
    break_file(cluster, cluster.b.pki / "peer.pem", (cluster.a.pki / "peer.pem").read_bytes(), "tls-file", cluster.b)


@fault(["secure"])
def ca_file_empty(cluster):
    break_file(cluster, cluster.b.pki / "client-ca.pem", b"", "tls-file", cluster.b)


@fault(["secure"])
def client_ca_opens_the_peer_port(cluster):
    both = b"".join((cluster.b.pki / name).read_bytes() for name in ("peer-ca.pem", "client-ca.pem"))
    break_file(cluster, cluster.b.pki / "peer-ca.pem", both, "shared-ca", None)


@fault()
def configuration_half_written(cluster):
    break_file(cluster, cluster.b.config, cluster.b.config.read_bytes()[:100], "restart", cluster.b)


@fault()
def configuration_names_another_directory(cluster):
    break_file(cluster, cluster.b.config, cluster.b.config.read_bytes().replace(b"/data", b"/date"), "restart", cluster.b)


@fault()
def runtime_setting_mistyped(cluster):
    break_file(cluster, cluster.b.runtime, b"quota-backend-bytes: 8GB", "restart", cluster.b)


@fault()
def wal_segment_moved_away(cluster):
    segment = max((cluster.b.data / "member" / "wal").glob("*.wal"))
    moved = segment.rename(segment.with_suffix(".moved"))
    findings = cluster.expect("restart", cluster.b)
    moved.rename(segment)
    cluster.paste(findings)


@fault()
def data_directory_replaced_by_a_copy(cluster):
    member = cluster.b.data / "member"
    moved = member.rename(cluster.b.data / "moved")
    run("cp", "--archive", "--sparse=always", moved, member)
    findings = cluster.expect("restart", cluster.b)
    shutil.rmtree(member)
    moved.rename(member)
    cluster.paste(findings)


@fault()
def volume_hidden_by_a_mount(cluster):
    # The member has a mount namespace of its own.
    enter = ["nsenter", "--mount", "--target", str(cluster.b.process.popen.pid)]
    run(*enter, "mount", "-t", "tmpfs", "tmpfs", cluster.b.volume)
    findings = cluster.expect("restart", cluster.b)
    run(*enter, "umount", cluster.b.volume)
    cluster.paste(findings)


# The process and its machine


@fault(stops_clients=True)
def file_descriptors_used_up(cluster):
    run("prlimit", "--pid", str(cluster.b.process.popen.pid), "--nofile=600:")
    connections = [socket.create_connection((cluster.b.host, 2379)) for _ in range(600)]
    findings = cluster.expect("file-descriptors", cluster.b)
    alerts.expect("RetcdConnectionsRefused")
    for connection in connections:
        connection.close()
    cluster.paste(findings)


@fault()
def slow_disk(cluster):
    delay = ["strace", "-qqf", "-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=100000"]
    tracer = launcher.start_server("strace", [*delay, "-p", str(cluster.a.process.popen.pid)])
    launcher.wait_until("puts have slow syncs", lambda: cluster.ctl("put", "key", "value") and tracer.output().count("DELAYED") >= 20)
    cluster.paste(cluster.expect("slow-disk", cluster.a))
    launcher.stop(tracer, signal.SIGTERM)
    # The new disk.
    cluster.a.restart()


@fault()
def clock_a_year_ahead(cluster):
    cluster.b.set_clock("+365d")
    cluster.b.restart()
    findings = cluster.expect("clock-drift", cluster.b)
    cluster.b.set_clock(None)
    cluster.b.restart()
    cluster.paste(findings)


@fault()
def audit_volume_full(cluster):
    Path("audit").mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=4k", "tmpfs", "audit")
    Path("audit/other").write_bytes(bytes(4096))
    cluster.b.restart(audit_log_outputs=["audit/log"])
    eventually(lambda: cluster.ctl("put", "key", "value", at=cluster.b))
    cluster.paste(cluster.expect("audit-log", cluster.b))
    Path("audit/other").unlink()
    cluster.ctl("put", "key", "value", at=cluster.b)
    # The other members have no audit log.
    cluster.expect("different-settings")
    cluster.b.restart()


@fault(settings={"backup-url": "share/backups", "backup-interval": "1s"})
def backup_share_not_mounted(cluster):
    eventually(lambda: cluster.ctl("snapshot", "create"))
    os.rename("share", "unmounted")

    def attempt():
        cluster.ctl("put", "key", "value")
        findings = cluster.doctor()["findings"]
        assert findings and "store is missing" in findings[0]["summary"], findings
        return findings

    findings = eventually(attempt)
    shutil.rmtree("share", ignore_errors=True)
    os.rename("unmounted", "share")
    cluster.paste(findings)


# The network


def firewall(cluster, rules, check, member, alert=None):
    for host, selector in rules:
        host.firewall("add", selector)
    findings = cluster.expect(check, member)
    if alert:
        alerts.expect(alert)
    for host, selector in rules:
        host.firewall("delete", selector)
    cluster.paste(findings)


@fault()
def one_way_firewall(cluster):
    firewall(cluster, [(cluster.b, f"to {cluster.a.host} ipproto tcp dport 2380")], "broken-link", None)


@fault(stops_clients=True)
def member_cut_off(cluster):
    rules = [(cluster.b, f"to {other.host}") for other in cluster.members if other is not cluster.b]
    firewall(cluster, rules, "stuck-member", cluster.b, "RetcdMemberStuck")


@fault(["plain", "secure"], stops_clients=True)
def leader_loses_large_packets(cluster: Cluster) -> None:
    """The leader keeps leading, and its writes time out."""
    ports = [f"to-{member.name}" for member in (cluster.b, cluster.c)]
    # A packet that the device would split passes any MTU.
    cluster.a.ip("link set eth0 gso_max_segs 1")
    for port in ports:
        run("ip", "link", "set", port, "mtu", "1000")
    put = [cluster.ours / "etcdctl", "--endpoints", cluster.a.url, *cluster.flags, "--command-timeout=1s", "put", "key", "x" * 5000]
    writer = launcher.start_command(["sh", "-c", 'while :; do "$@"; sleep 0.2; done', "sh", *put], env=os.environ | cluster.variables)
    alerts.expect("RetcdRequestsFailing")
    launcher.stop(writer)
    for port in ports:
        run("ip", "link", "set", port, "mtu", "1500")


@fault()
def client_port_closed(cluster):
    firewall(cluster, [(cluster.b, "ipproto tcp sport 2379")], "client-port", cluster.b)


@fault()
def client_port_closed_to_one_machine(cluster):
    firewall(cluster, [(cluster.b, f"to {OPERATOR}")], "client-port", cluster.b)


@fault()
def wrong_advertised_url(cluster):
    cluster.b.restart(advertise_client_urls=cluster.b.url.replace("2379", "2739"))
    findings = cluster.expect("client-port", cluster.b)
    cluster.b.restart()
    cluster.paste(findings)


@fault()
def frequent_elections(cluster):
    for member in (cluster.b, cluster.a) * 2:
        cluster.lead(member)
    cluster.paste(cluster.expect("frequent-elections"))
    # The members count for 15 minutes, or until they restart.
    for member in cluster.members:
        member.stop()
    for member in cluster.members:
        member.start()


# Settings


@fault()
def setting_differs_on_one_member(cluster):
    cluster.b.restart(max_txn_ops=5)
    cluster.paste(cluster.expect("different-settings"))
    cluster.b.restart()


@fault()
def upgrade_not_finished(cluster):
    cluster.b.restart(emulated_version="3.7")
    cluster.paste(cluster.expect("version-mix"))
    cluster.b.restart()


# No fault


@fault(settings={"auto-compaction-retention": "1h"})
def heavy_load(cluster):
    command = [cluster.ours / "etcdctl", "--endpoints", cluster.a.url, *cluster.flags, "check", "perf", "--load=l"]
    load = launcher.start_command(command, env=os.environ | TIMEOUTS | cluster.variables)
    launcher.wait_until("the load runs", lambda: cluster.status(cluster.a)["header"]["revision"] > 2000)
    for _ in range(3):
        report = cluster.doctor(variables=TIMEOUTS)
        # These depend on the speed of the machine. They must be gone after the load.
        cluster.excuse(report, lambda found: found["check"] in ("lagging-member", "slow-link"))
        cluster.assert_healthy(report)
    assert load.popen.poll() is None, load.output()
    launcher.stop(load)
