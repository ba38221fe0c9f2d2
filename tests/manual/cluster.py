"""Checks of the production cluster."""

import re

from . import Failure, retry
from .network import Network
from .pages import MEMBERS

INSTALLATION = "/etc/etcd /etc/default/etcd /etc/systemd/system /var/lib/dpkg/status"


def etcdctl(network: Network, arguments: str) -> str:
    return network["admin"].run(f". ~/etcdctl.env; etcdctl {arguments}")


def wait_until_healthy(network: Network) -> None:
    retry(lambda: etcdctl(network, "endpoint health --cluster"))


def wait_until_without_problems(network: Network) -> None:
    wait_until_healthy(network)
    retry(lambda: etcdctl(network, "doctor | awk '{ print } /no problems found/ { ok = 1 } END { exit !ok }'"))


def has_changes(playbook_output: str) -> bool:
    return re.search(r" changed=[1-9]", playbook_output) is not None


def read_configuration(network: Network) -> list[str]:
    """Returns the checksums of the inventory, the secrets, and the members' settings and packages."""
    paths = {"admin": "cluster/{etcd.yml,pki,backup.key}"} | dict.fromkeys(MEMBERS, INSTALLATION)
    return [network[name].run(f"find {paths[name]} -type f -exec cksum {{}} + | sort") for name in paths]


def check_ready_for_next_task(network: Network, configuration: list[str]) -> None:
    """`configuration` is from before the task. The playbook takes long, so it checks only a cluster where that has changed."""
    wait_until_healthy(network)
    # A restored cluster decides its version some seconds after it has begun to serve.
    curl = 'curl -sS --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" https://10.4.7.121:2379/version'
    retry(lambda: network["admin"].run(f". ~/etcdctl.env; {curl} | jq -e '.etcdcluster == \"3.7.0\"'"))
    members = etcdctl(network, "member list")
    rows = [line.split(", ") for line in members.splitlines()]
    if sorted((row[2], row[5]) for row in rows) != [(name, "false") for name in MEMBERS]:
        raise Failure(f"the members are not the voters etcd-1 to etcd-3:\n{members}")
    if "Status: true" not in etcdctl(network, "auth status"):
        raise Failure("authentication is off")
    if read_configuration(network) != configuration:
        output = network["admin"].run("apply --check --diff")
        if has_changes(output):
            raise Failure(f"the cluster differs from its inventory:\n{output}")
