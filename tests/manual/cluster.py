"""Checks of the production cluster."""

from . import Failure, retry
from .network import Network
from .pages import MEMBERS


def etcdctl(network: Network, arguments: str) -> str:
    return network["admin"].run(f". pki/clients/root/etcdctl.env; etcdctl {arguments}")


def wait_until_healthy(network: Network) -> None:
    retry(lambda: etcdctl(network, "endpoint health --cluster"))


def check_ready_for_next_task(network: Network) -> None:
    wait_until_healthy(network)
    # A restored cluster decides its version some seconds after it has begun to serve.
    curl = 'curl -sS --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" https://10.4.7.121:2379/version'
    retry(lambda: network["admin"].run(f". pki/clients/root/etcdctl.env; {curl} | jq -e '.etcdcluster == \"3.7.0\"'"))
    members = etcdctl(network, "member list")
    rows = [line.split(", ") for line in members.splitlines()]
    if sorted((row[2], row[5]) for row in rows) != [(name, "false") for name in MEMBERS]:
        raise Failure(f"the members are not the voters etcd-1 to etcd-3:\n{members}")
    if "Status: true" not in etcdctl(network, "auth status"):
        raise Failure("authentication is off")
    for name in MEMBERS:
        if files := network["admin"].run(f"rsync -rL --checksum --dry-run --out-format %n {name}/ {name}:/etc/etcd/"):
            raise Failure(f"{name} differs from its master copy:\n{files}")
