"""Clusters whose certificates come from another tool."""

from admin import Admin, require
from manual import ROOT, cluster, pages, retry
from manual.pages import MEMBERS

ADOPT = "docs/start/adopt-cluster.md"


def company_ca(admin: Admin) -> None:
    """The CA is on etcd-4, and the admin machine never has its key."""
    admin.reader.follow(pages.load("docs/start/company-ca.md"))
    with admin.writing(), admin.restarting(0):
        before = presented(admin)
        for name in MEMBERS:
            issue(admin, name)
        require(before.isdisjoint(presented(admin)), "a member presents its old certificate")
    admin.check_second_run()

    # A machine with a new name replaces a lost one. The two others must admit it without a restart.
    admin.network["etcd-3"].run("systemctl stop etcd")
    admin.network["etcd-3"].power_off()
    admin.set_host("etcd-3", None)
    admin.set_host("etcd-5", {"ansible_host": admin.network["etcd-5"].address})
    with admin.writing(), admin.restarting(0):
        admin.play("remove_member -e retcd_remove=etcd-3")
        with admin.changing_nothing():
            admin.play("apply", fails_with="/etc/company/ca.pem is missing")
        issue(admin, "etcd-5")
        admin.play("apply")
    admin.check_voters(["etcd-1", "etcd-2", "etcd-5"])
    admin.check_setting("peer-cert-allowed-cn", "etcd-1,etcd-2,etcd-5")

    # Two machines are lost. One replacement has a new address.
    admin.network.close_ssh_connections()
    admin.network["etcd-2"].replace()
    admin.network["etcd-5"].replace_elsewhere()
    admin.set_host("etcd-5", {"ansible_host": admin.network["etcd-5"].address})
    admin.network["etcd-1"].run("systemctl stop etcd; etcdutl recover --in-place --yes; systemctl start etcd")
    with admin.writing():
        for name in ["etcd-2", "etcd-5"]:
            issue(admin, name)
        admin.play("apply")
    admin.check_voters(["etcd-1", "etcd-2", "etcd-5"])
    admin.run("! grep -rlI 'PRIVATE KEY' ~/cluster")


def issue(admin: Admin, name: str) -> None:
    address = admin.network[name].address
    admin.network[name].run("groupadd --force --system --gid 2379 etcd")
    admin.network["etcd-4"].run(f"issue {address} member {name} {address}; issue {address} admin etcd-admin")


def presented(admin: Admin) -> set[str]:
    addresses = [f"{admin.network[name].address}:{port}" for name in MEMBERS for port in (2379, 2380)]
    return {admin.run(f"openssl s_client -connect {address} | openssl x509") for address in addresses}


def adoption(admin: Admin) -> None:
    """The cluster begins with the original etcd."""
    path = "docs/start/cfssl-cluster.md"
    original = "cp /opt/real-etcd/3.7/etcd /usr/local/bin/; ln -s /packages/bin/etcd?tl /usr/local/bin/"
    page = pages.parse(path, (ROOT / path).read_text().replace("ln -s /packages/bin/* /usr/local/bin/", original))
    # The last block tries the peer port with curl.
    follow(admin, page.blocks[:-1])
    preparation, inventory, *rest = pages.load(ADOPT).blocks
    follow(admin, [preparation, inventory])
    with admin.changing_nothing():
        admin.play("apply -e retcd_adopt=true", fails_with="must be retcd's")
    # The original etcd drops the writes that it gets while it hands over the leadership. So etcd-1 has that before the writes begin.
    admin.etcdctl("move-leader etcd-1 --cluster")
    with admin.writing():
        for name in reversed(MEMBERS):
            admin.network[name].run("install /packages/bin/etcd /usr/local/bin/etcd && systemctl restart etcd")
            cluster.wait_until_healthy(admin.network)
        with admin.restarting(3):
            follow(admin, rest)


def adoption_of_another_layout(admin: Admin) -> None:
    """The members run as root, with their settings in a drop-in and a relative data directory. The run is killed once.

    Another service requires each member, and must keep running.
    """
    admin.reader.follow(pages.load("docs/start/cfssl-cluster.md"))
    preparation, inventory, *_ = pages.load(ADOPT).blocks
    follow(admin, [preparation, inventory])
    for name in MEMBERS:
        admin.network[name].run("""systemctl stop etcd
            mkdir /srv/db /etc/systemd/system/etcd.service.d; mv /var/lib/etcd/default /srv/db/data; chown -R root: /srv/db
            sed -i 's|/var/lib/etcd/default|data|; /^User=/d; s/--auto-compaction-retention 1h//' /etc/systemd/system/etcd.service
            printf '[Service]\\nWorkingDirectory=/srv/db\\nEnvironment=ETCD_MAX_TXN_OPS=321\\n' >/etc/systemd/system/etcd.service.d/own.conf
            printf '[Unit]\\nRequires=etcd.service\\n[Service]\\nExecStart=sleep infinity\\n' >/etc/systemd/system/client.service
            systemctl daemon-reload; systemctl start etcd client""")
    cluster.wait_until_healthy(admin.network)
    with admin.changing_nothing():
        listed = "{'auto-compaction-retention': '0', 'data-dir': '/srv/db/data', 'max-txn-ops': '321'}"
        admin.play("apply -e retcd_adopt=true", fails_with=listed)
    admin.set_vars(retcd_settings={"auto-compaction-retention": 0, "data-dir": "/srv/db/data", "max-txn-ops": 321})
    files = [admin.network[name].root / "etc/etcd/etcd.conf" for name in MEMBERS]
    with admin.writing():
        admin.kill_apply_when(lambda: any(file.exists() for file in files), "-e retcd_adopt=true")
        admin.play("apply -e retcd_adopt=true")
    admin.check_second_run()
    admin.check_setting("max-txn-ops", 321)
    for name in MEMBERS:
        admin.network[name].run("systemctl is-active client")
    retry(lambda: admin.etcdctl("member list | diff /run/members -"))


def follow(admin: Admin, blocks: list[pages.Block]) -> None:
    admin.reader.follow(pages.Page(ADOPT, "cfssl", blocks, rounds=1, discards_cluster=True))
