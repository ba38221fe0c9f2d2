"""Each case gets its own machines: the production cluster, or empty ones."""

import base64
import json
import re
from collections.abc import Callable
from dataclasses import dataclass

import clients
import company
import layer
from admin import Admin, require
from manual import cluster, pages, retry, write
from manual.jobs import report
from manual.pages import MEMBERS
from other_installations import INSTALLATIONS

QUOTA = 4 << 30
S3_ENDPOINT = "http://127.0.0.1:8333"
S3_SECRET = "the-secret-of-the-test-bucket"


def settings(admin: Admin) -> None:
    with admin.writing():
        admin.check_second_run()
        admin.set_vars(retcd_settings={"quota-backend-bytes": QUOTA})
        with admin.restarting(0):
            admin.play("apply")
        admin.check_setting("quota-backend-bytes", QUOTA)

    # The leader is neither first nor last in the inventory.
    admin.etcdctl("move-leader etcd-2")
    admin.set_vars(retcd_settings={"max-txn-ops": 321})
    with admin.writing(), admin.restarting(3):
        admin.play("apply")
    admin.check_setting("max-txn-ops", 321)
    starts = admin.start_times()
    require(starts["etcd-2"] == max(starts.values()), f"the leader etcd-2 did not restart last: {starts}")


def grow(admin: Admin) -> None:
    added = ["etcd-4", "etcd-5"]
    add_hosts(admin, added)
    with admin.writing(), admin.restarting(0):
        admin.play("apply")
        admin.check_voters(MEMBERS + added)
        admin.etcdctl("move-leader etcd-4")
        admin.play(f"remove_member -e retcd_remove={','.join(added)}")
        for name in added:
            admin.set_host(name, None)
        admin.play("apply")
        admin.check_voters(MEMBERS)
    cluster.wait_until_without_problems(admin.network)


def new_name(admin: Admin) -> None:
    admin.network["etcd-3"].run("systemctl stop etcd")
    admin.network["etcd-3"].power_off()
    admin.set_host("etcd-3", None)
    add_hosts(admin, ["etcd-4"])
    with admin.writing(), admin.restarting(0):
        with admin.changing_nothing():
            admin.play("apply", fails_with="-e retcd_remove=etcd-3")
        admin.play("remove_member -e retcd_remove=etcd-3")
        admin.play("apply")
    admin.check_voters(["etcd-1", "etcd-2", "etcd-4"])


def occupied(admin: Admin) -> None:
    """Each playbook meets each installation of etcd, running and stopped, on one machine of three."""
    install_and_describe(admin, layer.DEB)
    admin.run(f"tar -czf {layer.ARCHIVE} -T /dev/null")
    machine = admin.network["etcd-2"]
    playbooks = ["apply", f"apply -e retcd_package={layer.ARCHIVE}", "prepare", "restart"]
    playbooks += ["remove_member -e retcd_remove=etcd-2", "rotate_ca -e retcd_ca_step=trust"]
    # The files of the running etcd, of the system's logs and of the login change by themselves.
    state = """pgrep -x etcd || true
        find / -xdev \\( -name .ansible -o -path /var/log -o -name member \\) -prune -o -type f -cnewer /run/begun -print"""
    for installation in INSTALLATIONS:
        machine.run(installation.start)
        retry(lambda: machine.run("/packages/bin/etcdctl put key kept"))
        for script in ["", installation.stop]:
            machine.run(f"{script}\ntouch /run/begun")
            before = machine.run(state)
            with admin.changing_nothing():
                for playbook in playbooks:
                    admin.play(playbook, fails_with=installation.page)
            require(machine.run(state) == before, f"the machine has changed:\n{machine.run(state)}")
        admin.network.close_ssh_connections()
        machine.replace()


def site(admin: Admin) -> None:
    """The playbook is part of a team's other automation, on hardened machines."""
    install_and_describe(admin, layer.DEB)
    admin.run("mkdir inventory; echo '[defaults]\ninterpreter_python = /opt/chosen' >ansible.cfg")
    for name in MEMBERS:
        admin.network[name].run("""printf '#!/bin/sh\\ntouch /run/chosen; umask 077; exec python3 "$@"' | install /dev/stdin /opt/chosen""")
    admin.run("cp etcd.yml inventory; ansible-playbook -i inventory retcd.cluster.apply | grep 'retcd_secrets_dir: .secrets'")
    admin.network["etcd-3"].run("mount -t tmpfs own /mnt/backups")
    with admin.changing_nothing():
        admin.play("apply", fails_with="etcd-3 cannot see a file")
        admin.network["etcd-3"].run("umount /mnt/backups")
        admin.set_host("etcd-3", {"retcd_address": "alias-of-ssh"})
        admin.play("apply", fails_with="cannot resolve alias-of-ssh")
    admin.set_host("etcd-3", {"retcd_address": None})

    variables = {"top": "/data", "retcd_settings": {"data-dir": "{{ top }}/{{ inventory_hostname }}/etcd"}}
    playbook = [{"import_playbook": "retcd.cluster.apply", "vars": variables}]
    write(admin.network["admin"].root / "root/cluster/site.yml", json.dumps(playbook))
    admin.run("git init -q inventory; ansible-playbook -i inventory site.yml; ansible -i inventory all --list-hosts | grep 'hosts (3)'")
    admin.run("git -C inventory add -A; git -C inventory clean -xdf; cd ~/.local/share/retcd/root/cluster/inventory; ls backup.key pki/ca")
    admin.run("! git -C inventory grep --cached -E 'PRIVATE KEY|AGE-SECRET-KEY'")
    for name in MEMBERS:
        admin.network[name].run(f"test -e /run/chosen -a -d /data/{name}/etcd/member")


def certificates(admin: Admin) -> None:
    before = presented_certificates(admin)
    # New certificates are valid for two years.
    with admin.writing(), admin.restarting(0):
        admin.play("apply -e retcd_renew_days=1000")
    require(before.isdisjoint(presented_certificates(admin)), "a member presents its old certificate")

    admin.run("cp -r pki/clients/root old")
    # As the manual says, the application restarts with its new files after each step.
    for step in ["trust", "sign", "finish"]:
        with admin.writing(), admin.restarting(0):
            admin.play(f"rotate_ca -e retcd_ca_step={step}")
    for name in MEMBERS:
        curl = f'curl -sS --cacert "$ETCDCTL_CACERT" https://{admin.network[name].address}:2379/version'
        admin.run(f""". pki/clients/root/etcdctl.env
            {curl} --cert pki/clients/root/client.pem --key pki/clients/root/client-key.pem
            ! {curl} --cert old/client.pem --key old/client-key.pem""")
    # Only new connections prove that the members trust each other.
    with admin.writing(), admin.restarting(3):
        admin.play("restart")
    cluster.wait_until_without_problems(admin.network)


def presented_certificates(admin: Admin) -> set[str]:
    addresses = [f"{admin.network[name].address}:{port}" for name in MEMBERS for port in (2379, 2380)]
    return {admin.run(f"openssl s_client -connect {address} | openssl x509") for address in addresses}


def upgrade(admin: Admin) -> None:
    """The inventory and the secrets stay where the last release's collection has left them."""
    set_up_as_in(admin, layer.LAST)
    admin.run("ln -s ~/pki/clients/root/etcdctl.env ~")
    admin.set_vars(retcd_applications=[{"name": "shop", "read": "/a/,/b/", "readwrite": ["/shop/"]}])
    admin.play("apply")
    admin.etcdctl("user add by-hand:secret; etcdctl user grant-role by-hand shop")
    read_access = "user list; etcdctl user get by-hand; etcdctl role get shop; etcdctl user get shop"
    access = admin.etcdctl(read_access)
    old = admin.run("etcd --version")
    read_secrets = "find pki backup.key -type f -name '*key*' -exec sha256sum {} + | sort"
    secrets = admin.run(read_secrets)
    admin.run(f"apt install -y {layer.DEB}; ansible-galaxy collection install /packages/retcd-cluster-*.tar.gz")
    require(layer.LAST.number not in admin.run("ansible-galaxy collection list retcd.cluster"), "the old collection is still installed")
    upgrade_and_roll_back(admin, layer.LAST, old)
    require(admin.run(read_secrets) == secrets, "a key has changed")
    require(admin.etcdctl(read_access) == access, f"the access has changed:\n{admin.etcdctl(read_access)}")
    admin.run(". pki/clients/shop/etcdctl.env; etcdctl put /shop/colour blue")
    admin.run("git init -q")
    output = " ".join(admin.play("apply --check").split())
    require(output.count("git can delete or publish") == 2, f"pki and backup.key should each get a warning:\n{output[-3000:]}")


def set_up_as_in(admin: Admin, release: layer.Release) -> None:
    admin.run(f"cp /packages/{release.commit}/* .")
    admin.reader.follow(pages.parse(f"{release.commit}:{pages.PRODUCTION}", release.read(pages.PRODUCTION)))


def upgrade_and_roll_back(admin: Admin, release: layer.Release, old: str) -> None:
    """The admin machine has the new package. `old` is the output of that release's `etcd --version`."""
    new = admin.run("etcd --version")
    require(old != new, f"both packages have the same release:\n{old}")
    for package, version in [(layer.DEB, new), (release.deb, old)]:
        admin.set_vars(retcd_package=package)
        with admin.writing():
            admin.play("apply")
            admin.check_second_run()
        for name in MEMBERS:
            running = admin.network[name].run("/proc/$(systemctl show etcd --value --property MainPID)/exe --version")
            require(running == version, f"with {package}, {name} runs:\n{running}")
        cluster.wait_until_without_problems(admin.network)
        verify_backups(admin)


def member_down(admin: Admin) -> None:
    admin.network["etcd-3"].run("systemctl stop etcd")
    admin.network["etcd-3"].power_off()
    admin.set_vars(retcd_settings={"max-txn-ops": 321})
    with admin.writing():
        with admin.restarting(0):
            for playbook in ["apply", f"apply -e retcd_package={layer.CRASHING_DEB}", "restart", "remove_member -e retcd_remove=etcd-1"]:
                admin.play(playbook, fails_with="would lose its quorum")
        admin.network["etcd-3"].power_on()
        admin.play("apply")
    admin.check_setting("max-txn-ops", 321)

    # SSH works, but the system disk has become read-only.
    admin.network["etcd-3"].run("systemctl stop etcd; for d in /tmp /var/tmp /root; do mount -B $d $d; mount -o remount,bind,ro $d; done")
    admin.play("apply --limit etcd-1,etcd-2")
    admin.network["etcd-3"].run("umount -l /tmp /var/tmp /root; systemctl start etcd")


def bad_change(admin: Admin) -> None:
    """A repeated run takes no second member down, and the corrected inventory restarts only the first."""
    # sshd has this port, which only the member's start can find out.
    bad_setting = json.dumps({"retcd_settings": {"listen-metrics-urls": "http://0.0.0.0:22"}})
    admin.run(f"head -c 3000 {layer.DEB} >truncated.deb")
    with admin.writing():
        with admin.restarting(0):
            admin.play("apply -e retcd_package=truncated.deb", fails_with="dpkg")
        for change in [bad_setting, f"retcd_package={layer.CRASHING_DEB}"]:
            with admin.restarting(1):
                for _ in range(2):
                    admin.play(f"apply -e '{change}'", fails_with="does not start")
                admin.play("apply")
            admin.check_voters(MEMBERS)


def unnoticed_faults(admin: Admin) -> None:
    """A member still serves with a proxy that fails, and with keys that it could not read at its next start."""
    # Nothing listens on this port of the member's own machine.
    admin.set_vars(retcd_environment={"HTTPS_PROXY": "http://127.0.0.1:3128"})
    with admin.restarting(1):
        require("proxyconnect" in admin.play("apply", fails_with="cannot connect to its running peers"), "the cause is not named")
    with admin.restarting(0):
        admin.play("apply", fails_with="cannot connect to its running peers")
    admin.set_vars(retcd_environment={"NO_PROXY": "10.4.7.0/24"})
    with admin.writing(), admin.restarting(3):
        admin.play("apply")

    # `rsync -a` leaves the owner and the modes of the admin machine.
    read_permissions = "stat -c '%n %U %G %a' /etc/etcd/pki /etc/etcd/pki/* /etc/etcd/runtime.yaml"
    before = {name: admin.network[name].run(read_permissions) for name in MEMBERS}
    admin.network["etcd-1"].run("chown -R 4321:4321 /etc/etcd/pki; chmod -R go= /etc/etcd/pki")
    admin.network["etcd-2"].run("chmod 700 /etc/etcd/pki")
    admin.network["etcd-3"].run("chmod 644 /etc/etcd/pki/peer-key.pem /etc/etcd/runtime.yaml")
    with admin.restarting(0):
        require(cluster.has_changes(admin.play("apply")), "the run reports no change")
    for name in MEMBERS:
        after = admin.network[name].run(read_permissions)
        require(after == before[name], f"{name} has these permissions:\n{after}")
    admin.check_second_run()
    admin.network["etcd-1"].run("systemctl restart etcd")
    retry(lambda: admin.check_voters(MEMBERS))


def killed(admin: Admin) -> None:
    install_and_describe(admin, layer.DEB)
    database = "var/lib/etcd/default/member/snap/db"
    for name, path in [("admin", "root/cluster/pki"), ("etcd-1", database), ("etcd-2", database)]:
        admin.kill_apply_when((admin.network[name].root / path).exists)
    admin.play("apply")
    admin.check_voters(MEMBERS)
    admin.etcdctl("auth status | grep 'Status: true'")
    admin.check_setting("auto-join-bootstrap", "false")
    verify_backups(admin)

    # The kill comes between the new file and the restart.
    admin.set_vars(retcd_settings={"max-txn-ops": 321})
    files = [admin.network[name].root / "etc/etcd/etcd.conf" for name in MEMBERS]
    with admin.writing():
        admin.kill_apply_when(lambda: any("MAX_TXN_OPS" in file.read_text() for file in files))
        admin.play("apply")
    admin.check_setting("max-txn-ops", 321)


def outdated(admin: Admin) -> None:
    """Old secrets, a second inventory, a second run and a half-finished restore change nothing."""
    admin.play("rotate_ca -e retcd_ca_step=trust")
    admin.play("rotate_ca -e retcd_ca_step=sign")
    admin.run("mkdir copy; cp -a pki backup.key copy")
    admin.play("rotate_ca -e retcd_ca_step=finish")
    admin.run("mkdir damaged; cp -a pki backup.key damaged; echo text >damaged/pki/members/etcd-1/peer-key.pem")
    admin.run("sed '/etcd-[23]/d; /7.12[23]/d; s/7.121/7.124/' etcd.yml >second.yml")
    with admin.changing_nothing():
        admin.play("apply -e retcd_secrets_dir=copy", fails_with="lacks a change of the CAs")
        admin.play("apply -e retcd_secrets_dir=damaged", fails_with="damaged or encrypted")
        admin.play("""apply -e '{"retcd_settings": {"advertise-client-urls": "https://lb:2379"}}'""", fails_with="both advertise")
        admin.play("""apply -e '{"retcd_settings": {"quota-backend-bytes": 100}}'""", fails_with="would stop all writes")
        admin.run("ansible-playbook -i second.yml retcd.cluster.prepare 2>&1 | grep 'its own retcd_secrets_dir'")
        admin.run("{ for _ in 1 2; do ansible-playbook -i etcd.yml retcd.cluster.apply & done; wait; } 2>&1 | grep 'Another playbook'")

    # A new system on the old data volume.
    admin.network["etcd-2"].run("systemctl stop etcd; rm -r /etc/etcd")
    admin.run("mv backup.key right.key; etcdutl snapshot keygen backup.key")
    admin.play("apply --limit etcd-2", fails_with="backup.key lacks")
    admin.run("mv right.key backup.key")
    admin.play("apply")

    admin.network["etcd-3"].run(". /etc/etcd/pki/etcdctl.env; etcdctl snapshot save snapshot.db")
    for name in MEMBERS:
        admin.network[name].run("systemctl stop etcd")
    admin.network["etcd-3"].run("etcdutl snapshot restore --in-place --yes snapshot.db")
    with admin.restarting(0):
        admin.play("apply", fails_with="starts no member")
    admin.network["etcd-3"].run("systemctl start etcd")
    with admin.restarting(0):
        admin.play("apply", fails_with="etcdutl reset")


def outdated_clone(admin: Admin) -> None:
    admin.set_vars(retcd_applications=[{"name": "shop", "read": ["/shop/", "/billing/"]}])
    admin.play("apply")
    admin.run("mkdir clone; cp etcd.yml retcd-history.txt clone")
    admin.set_vars(retcd_applications=[{"name": "shop", "read": ["/shop/"]}])
    admin.play("apply")
    admin.run("cp clone/* .")
    with admin.changing_nothing():
        admin.play("apply --check", fails_with="This inventory is outdated")
        output = admin.play("apply", fails_with="This inventory is outdated")
    require("/billing/" not in admin.etcdctl("role get shop"), "the permission is back")
    line = re.findall(r"\d{6} \S+Z", output)[0]
    admin.run(f"echo {line} >>retcd-history.txt")
    admin.play("apply")
    require("/billing/" in admin.etcdctl("role get shop"), "the printed line does not allow the inventory")


def wrong_input(admin: Admin) -> None:
    edits = {
        "vars: {retcd_setings: {}}": "Did you mean retcd_settings",
        "vars: {retcd_settings: {no-such-flag: 1}}": "no-such-flag",
        "vars: {retcd_settings: {snapshot-count: many}}": "snapshot-count",
        "vars: {retcd_settings: {force-new-cluster: true}}": "force-new-cluster",
        "vars: {retcd_settings: {data-dir: /srv/etcd}}": "moves no data",
        "vars: {retcd_settings: {audit-log-outputs: /var/log/audit.log}}": "cannot write the file",
        "vars: {retcd_package: missing.deb}": "missing.deb",
        "vars: {retcd_backup_url: /mnt/missing}": "/mnt/missing",
        "vars: {retcd_backup_url: /srv}": "that it shares",
        "vars: {retcd_secrets_dir: elsewhere}": "elsewhere/pki is missing",
        "hosts: {etcd-4: {ansible_host: 10.4.7.121}}": "the same address",
        "hosts: {etcd-1: {ansible_host: 10.4.7.122}, etcd-2: {ansible_host: 10.4.7.121}}": "another member",
    }
    # A run that went on would apply these.
    admin.set_vars(retcd_settings={"max-txn-ops": 321}, retcd_applications=[{"name": "shop", "read": ["/shop/"]}])
    admin.run("cp etcd.yml right.yml")
    for edit, message in edits.items():
        admin.run(pages.merge_command(f"etcd: {{{edit}}}"))
        with admin.changing_nothing():
            admin.play("apply", fails_with=message)
        admin.run("cp right.yml etcd.yml")
    with admin.changing_nothing():
        admin.play("remove_member -e retcd_remove=etcd-9", fails_with="no member etcd-9")
        admin.play("rotate_ca -e retcd_ca_step=sign", fails_with="next step is trust")


def conventions(admin: Admin) -> None:
    """As little as possible is as on the production page."""
    admin.run(f"""tar -cf {layer.ARCHIVE} --use-compress-program 'gzip -1' -C /packages bin
        ln -s /packages/bin/* /usr/local/bin
        for name in ansible-galaxy ansible-playbook; do
            printf '#!/bin/sh\\nexec /opt/python/bin/python /opt/python/bin/%s "$@"\\n' $name >/usr/local/bin/$name
            chmod +x /usr/local/bin/$name
        done
        ansible-galaxy collection install retcd-cluster-*.tar.gz""")
    create_directory(admin)
    report(admin.run("ansible-playbook --version").splitlines()[0])
    for name in MEMBERS:
        admin.network[name].run("rm -r .ssh")
    start_s3(admin)
    admin.set_host("db.example.org", {"ansible_host": "10.4.7.121"})
    admin.set_host("10.4.7.122", {"retcd_name": "second"})
    admin.set_host("Rack_3", {"ansible_host": "etcd-3"})
    admin.set_vars(
        ansible_user="reader",
        retcd_package=layer.ARCHIVE,
        retcd_backup_url="s3://backups/etcd",
        retcd_s3_access_key="members",
        retcd_s3_secret_key=S3_SECRET,
        retcd_settings={"backup-s3-endpoint": S3_ENDPOINT, "backup-s3-region": "us-east-1"},
        retcd_applications=[{"name": "shop", "readwrite": ["/writes/"]}],
    )
    with admin.changing_nothing():
        require(cluster.has_changes(admin.play("apply -vvv --check --diff")), "--check finds nothing to do on empty machines")
    admin.play("apply -vvv --diff")
    admin.check_voters(["db.example.org", "second", "Rack_3"])
    admin.run(f"""export AWS_ACCESS_KEY_ID=members AWS_SECRET_ACCESS_KEY={S3_SECRET} AWS_REGION=us-east-1
        etcdutl snapshot list s3://backups/etcd --s3-endpoint {S3_ENDPOINT} --verify --identity backup.key | grep ^Verified""")
    admin.check_second_run()

    admin.set_vars(retcd_settings={"max-txn-ops": 321})
    with admin.changing_nothing():
        require("+ETCD_MAX_TXN_OPS=321" in admin.play("apply -vvv --check --diff"), "--diff does not show the new setting")
    with admin.writing("pki/clients/shop/etcdctl.env"), admin.restarting(1):
        admin.play("apply -vvv --diff --limit Rack_3")
    admin.check_setting("max-txn-ops", 321, count=1)
    check_no_secret(admin, "the playbooks' output", admin.log.read_text())
    for name in MEMBERS:
        check_no_secret(admin, f"the journal of {name}", admin.network[name].run("journalctl --all"))
    require("DEPRECATION WARNING" not in admin.log.read_text(), "the collection uses a deprecated feature of Ansible")


def start_s3(admin: Admin) -> None:
    """SeaweedFS listens on the admin machine's loopback, and SSH forwards the same port of each member to it."""
    user = {"name": "members", "credentials": [{"accessKey": "members", "secretKey": S3_SECRET}], "actions": ["Admin"]}
    write(admin.network["admin"].root / "srv/users.json", json.dumps({"identities": [user]}))
    admin.run("""systemd-run --working-directory /srv weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \\
        -master.peers=none -master.volumeSizeLimitMB=256 -volume.max=32 -volume.minFreeSpace=0 -s3 -s3.config=users.json""")
    # The first file creates the bucket.
    retry(lambda: admin.run("curl -fsS --upload-file /bin/true http://127.0.0.1:8888/buckets/backups/first/file"))
    retry(lambda: admin.run(f"curl -fsS {S3_ENDPOINT}/status"))
    for name in MEMBERS:
        admin.run(f"systemd-run --service-type forking ssh -fN -o ExitOnForwardFailure=yes -R 8333:127.0.0.1:8333 reader@{name}")


def check_no_secret(admin: Admin, place: str, text: str) -> None:
    """Also looks into anything that may be base64, which the modules' arguments are."""
    keys = admin.run("find pki backup.key -type f -name '*key*' -exec cat {} +")
    secrets = [S3_SECRET, *re.findall(r"(?m)^(?:AGE-SECRET-KEY-\w+|[A-Za-z0-9+/]{64})$", keys)]
    require(len(secrets) > 10, "the private keys were not found")
    decoded = [base64.b64decode(word).decode(errors="replace") for word in re.findall(r"(?:[A-Za-z0-9+/]{4}){8,}", text)]
    searched = "\n".join([text, *decoded])
    for secret in secrets:
        # The padded end of a word is not decoded.
        require(secret[:-2] not in searched, f"{place} has the secret {secret}")


def rpm(admin: Admin) -> None:
    current, later = layer.RPMS
    install_and_describe(admin, current)
    admin.play("apply")
    verify_backups(admin)
    with admin.writing():
        with admin.restarting(1):
            admin.play(f"apply -e retcd_package={later} --limit etcd-2")
        admin.network["etcd-2"].run(f"rpm --query $(basename {later} .rpm)")
        with admin.restarting(1):
            admin.play("apply")
        admin.network["etcd-2"].run(f"rpm --query $(basename {current} .rpm)")
        admin.check_second_run()


def install_and_describe(admin: Admin, package: str) -> None:
    admin.run(f"apt install -y {layer.DEB}; ansible-galaxy collection install retcd-cluster-*.tar.gz")
    create_directory(admin)
    add_hosts(admin, MEMBERS)
    admin.set_vars(retcd_package=package, retcd_backup_url="/mnt/backups")


def create_directory(admin: Admin) -> None:
    admin.run("install -d -m 700 ~/cluster; ln -s ~/cluster/pki/clients/root/etcdctl.env ~")


def add_hosts(admin: Admin, names: list[str]) -> None:
    for name in names:
        admin.set_host(name, {"ansible_host": admin.network[name].address})


def verify_backups(admin: Admin) -> None:
    output = admin.run("etcdutl snapshot list /mnt/backups --verify --identity backup.key")
    require("Verified: all" in output, output)


@dataclass(frozen=True)
class Case:
    run: Callable[[Admin], None]
    setup: str = "production"
    members: int = 3

    @property
    def name(self) -> str:
        return self.run.__name__.replace("_", "-")


CASES = [
    Case(conventions, "empty"),
    Case(company.company_ca, "empty", members=5),
    Case(company.adoption, "empty"),
    Case(company.adoption_of_another_layout, "empty"),
    Case(clients.kubernetes),
    Case(clients.browser),
    Case(settings),
    Case(upgrade, "empty"),
    Case(grow, members=5),
    Case(bad_change),
    Case(unnoticed_faults),
    Case(killed, "empty"),
    Case(certificates),
    Case(member_down),
    Case(rpm, "empty"),
    Case(outdated, members=4),
    Case(outdated_clone),
    Case(wrong_input),
    Case(occupied, "empty"),
    Case(site, "empty"),
    Case(new_name, members=4),
]
