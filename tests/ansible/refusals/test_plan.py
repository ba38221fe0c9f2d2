"""Inventories that do not fit the machines."""

import shutil
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

from ansible_collections.retcd.cluster.plugins.module_utils.machine import DIGEST
from ansible_collections.retcd.cluster.plugins.plugin_utils import elsewhere

from .cluster import Cluster

GOALS = {"apply": {}, "prepare": {}, "restart": {}, "remove_member": {"remove": "m1"}, "rotate_ca": {"ca_step": "trust"}}


class EmptyMachines(Cluster):
    def test_they_get_a_new_cluster_if_they_share_the_backup_directory(self):
        plan = self.plan()
        self.assertTrue(plan.is_new and plan.probe)
        self.assertFalse(self.plan(backup_url="s3://bucket/etcd").probe)

    def test_machine_does_not_fit(self):
        for info, text in [
            ({"identity": "m1"}, "the same machine"),
            ({"has_data_volume": False}, "not mounted"),
            ({"package_formats": [".gz"]}, "cannot install"),
            ({"binary": "/usr/local/bin/etcd"}, "does not replace"),
            ({"address_error": "in use"}, "cannot listen"),
            ({"unknown_names": ["192.0.2.3"]}, "m2 cannot resolve 192.0.2.3"),
            ({"has_store": False}, "m2 has no directory"),
            ({"is_store_writable": False}, "cannot write to /mnt/backups"),
            ({"path_errors": ["the file /log"]}, "m2: the file /log"),
        ]:
            with self.subTest(info), mock.patch.dict(self.infos["m2"], info):
                self.refuses(text)

    def test_every_playbook_refuses_each_sign_of_another_etcd(self):
        # Also outside --limit.
        self.limit = ["m1"]
        info = self.infos["m2"]
        for place, sign, text in [
            (info["other_etcd"], {"unit": "the service", "has_kubespray": True}, "docs/start/kubespray.md"),
            (info["other_etcd"], {"servers": ["the static pod"]}, "docs/start/kubeadm.md"),
            (info["other_etcd"], {"servers": ["the process"]}, "docs/tasks/move-from-etcd.md"),
            (info["other_etcd"], {"programs": ["/usr/local/bin/etcd"]}, "the program /usr/local/bin/etcd"),
            (info["other_etcd"], {"programs": ["/usr/bin/etcdctl"]}, "the program /usr/bin/etcdctl"),
            (info["other_etcd"], {"data_dirs": ["/var/lib/etcd"]}, "the data in /var/lib/etcd"),
            (info["other_etcd"], {"files": ["/etc/etcd/etcd.yml"]}, "the file /etc/etcd/etcd.yml"),
            (info, {"has_data": True, "data_dirs": ["/db"]}, "the data in /db"),
            (info, {"pid": 9}, "the process 9"),
            (info, {"defaults": {"ETCD_NAME": "m2"}}, "the settings in /etc/default/etcd"),
        ]:
            for goal, variables in GOALS.items():
                with self.subTest(sign, goal=goal), mock.patch.dict(place, sign):
                    self.refuses(text, goal, **variables)

    def test_unused_package_and_a_client_elsewhere_are_no_etcd(self):
        self.infos["m2"] |= {"binary": "/usr/bin/etcd", "defaults": {"ETCD_AUTO_DEFRAG": "true"}}
        self.infos["m2"]["other_etcd"]["programs"] = ["/usr/local/bin/etcdctl"]
        self.assertTrue(self.plan().is_new)

    def test_new_cluster_needs_all_machines(self):
        del self.infos["m3"]
        self.refuses("at least three hosts")
        self.infos.clear()
        self.refuses("None of the machines")

    def test_variable_of_another_playbook(self):
        self.refuses("needs -e retcd_remove", remove="m1")
        self.refuses("needs -e retcd_ca_step", "rotate_ca")

    def test_secrets_of_another_inventory(self):
        self.run_commands()
        self.secrets().record_inventory(str(self.put("etcd.yml")))
        # A clone of the repository is no other inventory.
        self.directory = shutil.copytree(self.directory, self.directory / "clone")
        self.vars["inventory_dir"] = str(self.directory)
        self.assertIn("none that SSH reaches has the cluster's data", self.plan().obstacle)
        self.secrets().record_inventory(str(self.put("other.yml")))
        self.refuses("its own retcd_secrets_dir")

    def test_copied_secrets_of_a_cluster_that_still_runs(self):
        self.run_commands()
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        secrets = self.secrets()
        secrets.etcdutl(*secrets.command("set-peer-urls", f"m1=https://127.0.0.1:{listener.getsockname()[1]}"))
        secrets.etcdutl("pki", "init", str(self.directory / "other"), "--initial-cluster=m1=https://127.0.0.1:2380")

        def serve_once(pki):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(pki / "members/m1/peer.pem", pki / "members/m1/peer-key.pem")
            with suppress(OSError):
                context.wrap_socket(listener.accept()[0], server_side=True).close()

        with mock.patch.object(elsewhere, "CLIENT_PORT", 0), ThreadPoolExecutor() as pool:
            pool.submit(serve_once, secrets.pki)
            self.refuses("still runs: m1 at 127.0.0.1")
            pool.submit(serve_once, self.directory / "other")
            self.assertIn("none that SSH reaches has the cluster's data", self.plan().obstacle)


class RunningCluster(Cluster):
    def setUp(self):
        super().setUp()
        self.apply()

    def test_second_run_has_nothing_to_do(self):
        self.infos["m1"]["other_etcd"] |= {"servers": ["the process"], "data_dirs": ["/srv/etcd-copy"]}
        plan = self.plan()
        self.assertEqual((plan.commands, plan.probe, plan.obstacle, plan.order), ([], "", "", ["m2", "m3", "m1"]))
        self.assertFalse(any(host.needs_restart for host in plan.hosts.values()))

    def test_another_server_prevents_only_a_new_member_beside_it(self):
        self.stop("m3")
        self.infos["m3"] |= {"has_data": False, "data_dirs": []}
        self.infos["m3"]["other_etcd"]["servers"] = ["the process 8"]
        self.refuses("the process 8")
        self.assertEqual(len(self.plan("remove_member", remove="m3").removals), 1)

    def test_old_data_volume_at_a_new_address_is_no_other_etcd(self):
        self.stop("m3")
        self.infos["m3"] |= {"settings": {}, "runtime": ""}
        self.hosts["m3"]["ansible_host"] = "192.0.2.9"
        self.refuses("Check its address")

    def test_future_member_outside_the_limit_needs_no_name_yet(self):
        self.add(4)
        self.stop("m2")
        self.infos["m2"]["unknown_names"] = ["192.0.2.4"]
        self.limit = ["m2"]
        self.assertEqual(self.plan().order, ["m2"])

    def test_only_settings_need_the_backup_key(self):
        self.put("backup.key", "$ANSIBLE_VAULT;1.1")
        self.assertIn("encrypted with Ansible Vault", self.secrets().check()[0])
        self.assertEqual(len(self.plan("restart").order), 3)
        self.refuses("encrypted with Ansible Vault")

    def test_member_does_not_fit(self):
        self.refuses("moves no data", settings={"data-dir": "/srv/etcd"})
        self.infos["m1"]["db_size"] = 1000
        self.refuses("would stop all writes", settings={"quota-backend-bytes": 100})
        with mock.patch.dict(self.hosts["m2"], retcd_name="other"):
            self.refuses("the data of another member")
        with mock.patch.dict(self.hosts["m2"], ansible_host="192.0.2.9"):
            self.refuses("stop the member to move it")
        self.infos["m2"]["other_etcd"]["unit"] = "the service of Debian"
        self.refuses("the service of Debian")

    def test_new_system_on_the_old_data_volume_is_accepted(self):
        self.stop("m2")
        self.add(2)
        self.infos["m2"] |= {"has_data": True, "data_dirs": ["/var/lib/etcd/default"]}
        self.assertTrue(self.plan().hosts["m2"].needs_package)

    def test_secrets_do_not_fit(self):
        self.refuses("pki is missing", secrets_dir="elsewhere")
        with mock.patch.dict(self.infos["m2"], client_ca="-----BEGIN CERTIFICATE-----AA-----END CERTIFICATE-----"):
            self.refuses("trusts none of the CAs")
        key = self.secrets().key
        key.unlink()
        self.plan()
        self.secrets().etcdutl("snapshot", "keygen", str(key))
        self.refuses("backup.key lacks")
        self.refuses("under retcd_settings")
        key.unlink()
        for info in self.infos.values():
            info["runtime"] = ""
        self.refuses("backup.key is missing")

    def go_back_after(self, change):
        """Applies a change, and then puts the older pki back."""
        pki = self.secrets().pki
        shutil.copytree(pki, self.directory / "old")
        change()
        self.apply()
        self.plan()
        shutil.rmtree(pki)
        (self.directory / "old").rename(pki)

    def pki(self, *arguments):
        self.secrets().etcdutl(*self.secrets().command(*arguments))

    def test_older_pki_does_not_undo_a_revocation(self):
        self.pki("add-client", "leaked")
        self.go_back_after(lambda: self.pki("revoke", "leaked"))
        for goal, variables in GOALS.items():
            self.refuses("lacks a revocation", goal, **variables)
        self.pki("revoke", "leaked")
        self.plan()

    def test_older_pki_does_not_miss_a_member(self):
        self.go_back_after(lambda: self.add(4))
        self.lose("m4")
        self.refuses("lacks the key")
        self.refuses("lacks the key", "remove_member", remove="m4")
        self.plan("remove_member", remove="m4", accept_pki=True)

    def test_older_pki_does_not_drop_a_name(self):
        self.go_back_after(lambda: self.pki("renew", "--san", "lb.example.org"))
        self.refuses("lacks the name lb.example.org")

    def refuses_return_before(self, step):
        self.go_back_after(lambda: self.pki("rotate-ca", step))
        # The collection of 0.5.0 has left no record.
        for info in self.infos.values():
            info["record"] = {}
        self.refuses("lacks a change of the CAs")

    def test_older_pki_does_not_drop_a_new_ca(self):
        self.refuses_return_before("trust")

    def test_older_pki_does_not_bring_back_a_retired_ca(self):
        for step in ["trust", "sign"]:
            self.pki("rotate-ca", step)
            self.apply()
        self.refuses_return_before("finish")

    def test_only_a_list_in_a_known_inventory_may_end_access(self):
        self.assertEqual(self.plan(applications=[]).why_keep_access, "")
        self.assertIn("`retcd_applications: []` ends the access of every application", self.plan().why_keep_access)
        for variables in [{}, {"applications": []}]:
            reason = self.plan(accept_pki=True, **variables).why_keep_access
            self.assertIn("without retcd_accept_pki", reason)
            self.assertNotIn("[]", reason)

    def test_member_that_cannot_connect_is_first_and_holds_up_only_restarts(self):
        self.infos["m1"]["unreached_peers"] = ["m2"]
        self.assertEqual([self.plan(goal).order[0] for goal in ["apply", "restart"]], ["m1", "m1"])
        self.assertIn("m1 could not connect to m2", " ".join(self.plan().warnings))
        self.assertFalse(self.plan().hosts["m1"].needs_link_check)
        self.infos["m3"]["running_digest"] = "old"
        self.assertTrue(self.plan().hosts["m1"].needs_link_check)

    def test_file_is_sent_for_its_permissions_and_for_those_of_a_directory_that_is_not_shared(self):
        files = self.secrets().member_files("m1")
        key = "/etc/etcd/pki/peer-key.pem"
        for wrong, is_shared, expected in [(key, True, {key}), ("/etc/etcd/pki", False, set(files)), ("/etc/etcd/pki", True, set())]:
            self.infos["m1"]["wrong_permissions"] = [wrong]
            self.assertEqual(set(self.survey().machine("m1").needs(files, is_shared)), expected)
            self.assertFalse(self.plan().hosts["m1"].needs_restart)

    def test_member_that_was_set_up_by_hand(self) -> None:
        del self.infos["m2"]["settings"][DIGEST]
        self.refuses("these playbooks have not set up")

    def test_no_quorum(self):
        self.rows.clear()
        self.refuses("has no quorum", "restart")
        self.refuses("stop all members, run the playbook retcd.cluster.prepare", "restart")

    def test_machine_with_a_new_name_replaces_a_lost_one(self):
        self.lose("m3")
        self.add(4)
        self.refuses("m4 cannot join while m3 is down")
        self.plan("prepare")
        with mock.patch.dict(self.hosts["m4"], ansible_host="192.0.2.3"):
            self.refuses("belongs to the member m3")
        self.run_commands("remove_member", remove="m3")
        del self.rows["m3"]
        self.assertEqual(self.plan().order, ["m4", "m2", "m1"])

    def test_members_come_back_before_new_ones_join(self):
        self.add(4)
        self.hosts = {"m4": self.hosts["m4"]} | self.hosts
        self.stop("m3")
        self.assertEqual(self.plan().order[:2], ["m3", "m4"])
        self.add(3)
        self.assertEqual(self.plan().order[:2], ["m3", "m4"])
        self.limit = ["m4"]
        self.refuses("-e retcd_remove=m3")

    def test_five_members_accept_a_new_one_while_one_is_down(self):
        self.add(4)
        self.add(5)
        self.apply()
        self.add(6)
        self.lose("m5")
        self.plan()
        self.lose("m4")
        self.refuses("-e retcd_remove=m4,m5")

    def test_abandoned_learner_is_in_the_way(self):
        self.add(4)
        self.apply()
        self.lose("m4")
        self.rows["m4"] |= {"name": "", "is_learner": True}
        self.add(5)
        self.refuses("-e retcd_remove=m4")
        self.plan(settings={"max-learners": 2})

    def test_removal_of_several_takes_the_dead_first_and_the_leader_last(self):
        for number in (4, 5):
            self.add(number)
        self.apply()
        self.lose("m5")
        plan = self.plan("remove_member", remove="m1, m5,m2")
        self.assertEqual([(removal.host, removal.id) for removal in plan.removals], [("", "id-m5"), ("m2", "id-m2"), ("m1", "id-m1")])
        self.assertEqual((plan.order, plan.endpoints), (["m3", "m4"], ["https://192.0.2.3:2379", "https://192.0.2.4:2379"]))
        self.assertEqual([command[-1] for command in plan.commands], ["m1", "m2", "m5"])

    def test_wrong_removal(self):
        self.refuses("no member m9", "remove_member", remove="m1,m9")
        self.refuses("Fewer than two", "remove_member", remove="m1,m2")
        self.limit = ["m1", "m2"]
        self.refuses("m3 still runs", "remove_member", remove="m3")
        self.refuses("need the revocation list", "remove_member", remove="m2")
        self.limit = None
        self.run_commands("remove_member", remove="m3")
        self.refuses("it was removed")

    def test_wrong_rotation(self):
        self.refuses("next step is trust", "rotate_ca", ca_step="sign")
        with mock.patch.dict(self.infos["m2"], binary="/opt/etcd/etcd"):
            self.refuses("would be cut off", "rotate_ca", ca_step="trust")
        self.run_commands("rotate_ca", ca_step="trust")
        self.refuses("First repeat the step trust", "rotate_ca", ca_step="sign")
        del self.infos["m3"]
        self.refuses("does not reach m3", "rotate_ca", ca_step="sign")
