#!/usr/bin/python
"""The service of this machine's member."""

from __future__ import annotations

import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule

from ..module_utils import machine
from ..module_utils.machine import Etcdctl, Refusal, Result, retry, run

DOCUMENTATION = """
module: member
short_description: Bring this machine's member into a state, or check that it is in one
description:
  - C(enabled) starts it at boot. C(disabled) stops it, and does not start it at boot.
  - C(bootstrapped) starts it as a new cluster of one.
  - C(in_quorum) waits until its cluster has a quorum.
  - C(serving) enables and starts it, and waits until it serves and can connect to its running peers.
  - C(spare) checks that the others keep a quorum without it.
  - C(backed_up) takes a backup, and reads it back.
options:
  state:
    type: str
    required: true
    choices: [enabled, disabled, bootstrapped, in_quorum, serving, spare, backed_up]
    description: See above.
  name: {type: str, description: The name of this member for C(spare).}
  endpoints: {type: list, elements: str, default: [], description: The members that C(spare) asks.}
  certificates: {type: dict, default: {}, description: The files with which C(spare) asks them.}
  replaces_pid: {type: int, default: 0, description: C(serving) restarts the member if it is this process.}
  timeout: {type: int, default: 600, description: The seconds to wait.}
author: The retcd authors
"""

# In /run, so that no later boot can create another cluster.
BOOTSTRAP_DROP_IN = Path("/run/systemd/system/etcd.service.d/retcd-bootstrap.conf")
BOOTSTRAP_SETTINGS = Path("/run/retcd-bootstrap.env")
# Enough for an election, and for the member that restarted before.
SPARE_SECONDS = 10
# How long the members may need to find each other, with new certificates or after a corrected setting.
QUORUM_SECONDS = 30
# Enough for a peer that is just starting or stopping.
LINK_SECONDS = 15


def change(module: AnsibleModule) -> Result:
    state = module.params["state"]
    timeout = module.params["timeout"]
    if state == "spare":
        try:
            retry(SPARE_SECONDS, lambda: check_spare(module.params["endpoints"], module.params["certificates"], module.params["name"]))
        except Refusal as refusal:
            # The real run would have started the members that are down.
            if not module.check_mode:
                raise
            module.warn(str(refusal))
        return {"changed": False}
    if module.check_mode:
        return {"changed": True}

    if state == "in_quorum":
        wait_until_serving(timeout, QUORUM_SECONDS)
        return {"changed": False}
    before = machine.service()
    if state == "backed_up":
        return {"changed": True, "msg": back_up(timeout)}
    if state == "disabled":
        if machine.binary():
            run("systemctl", "disable", "--now", "etcd")
    elif before.get("UnitFileState") != "enabled":
        run("systemctl", "enable", "etcd")
    if state == "bootstrapped":
        bootstrap(timeout)
    elif state == "serving":
        end_bootstrap()
        start(module.params["replaces_pid"])
        wait_until_serving(timeout, timeout)
        retry(LINK_SECONDS, lambda: check_links(machine.own_settings()["ETCD_NAME"]))
    after = machine.service()
    return {"changed": any(before.get(name) != after.get(name) for name in ["MainPID", "UnitFileState"])}


def check_spare(endpoints: list[str], certificates: dict[str, str], name: str) -> None:
    """A member may stop if a majority of the voters serves without it: both others of three, or three of five."""
    voters = [row for row in Etcdctl(endpoints, certificates).members() if not row.get("isLearner")]
    others = [row for row in voters if row.get("name") != name]
    serving = Etcdctl([url for row in others for url in row.get("clientURLs", [])], certificates).serving()
    down = [row.get("name") or row["peerURLs"][0] for row in others if serving.isdisjoint(row.get("clientURLs", []))]
    if len(others) - len(down) <= len(voters) // 2:
        remedy = f"First bring back or replace {', '.join(down)}" if down else "First grow the cluster to three members"
        raise Refusal(f"{name} was not stopped, because the cluster would lose its quorum. {remedy}.")


def check_links(name: str) -> None:
    """A member that can dial nobody still serves while its peers dial it. If all members become like that, the cluster stops."""
    broken = Etcdctl().broken_links(name)
    if broken is None:
        raise Refusal(f"{name} does not report its links, so the playbook changes no further member. Run `etcdctl doctor` on {name}.")
    if broken:
        errors = machine.as_sentences([f"{peer}: {error}" for peer, error in sorted(broken.items())])
        raise Refusal(
            f"{name} cannot connect to its running peers, so the playbook changes no further member. {errors} If retcd_environment "
            "names a proxy, list all members in NO_PROXY there. Otherwise check firewalls and peer certificates. Then run the playbook "
            "again. If a peer has a wrong setting, first apply the corrected inventory to that peer with --limit."
        )


def start(replaces_pid: int) -> None:
    """Does not wait. A package's script may have begun the restart already."""
    now = machine.service()
    is_stale = replaces_pid and now["MainPID"] == str(replaces_pid) and now["ActiveState"] != "deactivating"
    if is_stale or now["MainPID"] == "0":
        run("systemctl", "restart", "--no-block", "etcd")


def wait_until_serving(timeout: int, quorum_timeout: int) -> None:
    """Fails at once if the member exits. A joining member serves when it has become a voter."""
    etcdctl = Etcdctl()
    begun = time.monotonic()
    crashes = int(machine.service()["NRestarts"])
    while True:
        now = machine.service()
        is_settled = now.get("Job", "") in ("", "0")
        if is_settled and now["ActiveState"] == "active" and etcdctl.serving():
            return
        if int(now["NRestarts"]) > crashes or (is_settled and now["MainPID"] == "0"):
            raise Refusal(with_log("The member does not start. Correct the inventory or the machine, and run the playbook again."))
        if time.monotonic() - begun > timeout:
            raise Refusal(with_log(f"The member does not serve after {timeout} s (retcd_timeout)."))
        if time.monotonic() - begun > quorum_timeout:
            raise Refusal(with_log(machine.NO_QUORUM))
        time.sleep(0.3)


def with_log(message: str) -> str:
    lines = run("journalctl", "--unit=etcd", "--lines=200", "--output=cat", check=False).splitlines()
    notable = [line for line in lines if '"level":"info"' not in line]
    return f"{message} Its log ends with: {machine.as_sentences(notable[-8:])}"


def bootstrap(timeout: int) -> None:
    """Only this one start may create a cluster. The member's files never allow it."""
    settings = machine.own_settings()
    alone = f"{settings['ETCD_NAME']}={settings['ETCD_INITIAL_ADVERTISE_PEER_URLS']}"
    # Without its digest, the member gets a restart with its own settings when the others have joined.
    allowed = "ETCD_AUTO_JOIN_BOOTSTRAP=true\nETCD_INITIAL_CLUSTER_STATE=new"
    BOOTSTRAP_SETTINGS.write_text(f"{allowed}\nETCD_INITIAL_CLUSTER={alone}\n{machine.DIGEST}=\n")
    BOOTSTRAP_DROP_IN.parent.mkdir(parents=True, exist_ok=True)
    BOOTSTRAP_DROP_IN.write_text(f"[Service]\nEnvironmentFile=-{BOOTSTRAP_SETTINGS}\n")
    try:
        run("systemctl", "daemon-reload")
        run("systemctl", "restart", "--no-block", "etcd")
        wait_until_serving(timeout, timeout)
    finally:
        end_bootstrap()


def end_bootstrap() -> None:
    BOOTSTRAP_SETTINGS.unlink(missing_ok=True)
    if BOOTSTRAP_DROP_IN.exists():
        BOOTSTRAP_DROP_IN.unlink()
        run("systemctl", "daemon-reload")


def back_up(timeout: int) -> str:
    """The cluster may be busy with a backup of its own."""
    return retry(min(timeout, 60), lambda: Etcdctl()(f"--command-timeout={timeout}s", "snapshot", "create")).strip()


if __name__ == "__main__":
    STATES = ["enabled", "disabled", "bootstrapped", "in_quorum", "serving", "spare", "backed_up"]
    ARGUMENTS = {
        "state": {"type": "str", "required": True, "choices": STATES},
        "endpoints": {"type": "list", "elements": "str", "default": []},
        "name": {"type": "str"},
        "certificates": {"type": "dict", "default": {}},
        "replaces_pid": {"type": "int", "default": 0},
        "timeout": {"type": "int", "default": 600},
    }
    machine.run_module(ARGUMENTS, change)
