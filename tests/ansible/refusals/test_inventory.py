"""Mistakes that the control machine finds by itself."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from unittest import mock

from ansible_collections.retcd.cluster.plugins.action import secrets as secrets_action
from ansible_collections.retcd.cluster.plugins.action import send
from ansible_collections.retcd.cluster.plugins.plugin_utils import lock, manual, review, written

from .cluster import Cluster


class Inventory(Cluster):
    def review(self):
        return " ".join(review.check_hosts(self.load(), self.secrets()))

    def test_the_production_inventory_gets_no_warning(self):
        self.vars["other-tools-variable"] = 1
        self.assertEqual(self.review(), "")

    def test_wrong_variables_of_the_group(self):
        for variables, text in [
            ({"retcd_setings": {}}, "Did you mean retcd_settings"),
            ({"retcd_name": "{{ missing }}"}, "not defined"),
            ({"retcd_remove": "m1", "_raw_params": "m2"}, "by commas"),
            ({"retcd_timeout": "soon"}, "retcd_timeout"),
            ({"retcd_package": "missing.deb"}, "missing.deb is none"),
            ({"retcd_backup_url": "backups"}, "absolute path"),
            ({"retcd_s3_access_key": "id"}, "need each other"),
            ({"retcd_environment": {"ETCD_NAME": "a"}}, "go into retcd_settings"),
            ({"retcd_name": "root"}, "cannot be a member's name"),
            ({"retcd_name": "same"}, "the same name"),
            ({"retcd_address": "127.0.0.1"}, "cannot reach it"),
            ({"retcd_applications": [{"name": "m1", "read": ["/"]}]}, "in use"),
            ({"retcd_applications": [{"name": "shop", "read": [""]}]}, "needs prefixes"),
            ({"retcd_applications": [{"name": "shop", "read": "/a/, /b/"}]}, "read: [/a/, /b/]"),
            ({"retcd_adopt": True}, "needs the members' present certificates"),
            ({"retcd_etcdutl": "/missing/etcdutl"}, "needs etcdutl"),
            ({"retcd_etcdutl": "true"}, "too old"),
            ({"listen-metrics-urls": "http://127.0.0.1:2381"}, "Indent it"),
            ({"initial-cluster-version": 3.5}, "Indent it"),
            ({"auto-defrag": False}, "Indent it"),
        ]:
            with self.subTest(variables), mock.patch.dict(self.vars, variables), self.refusing(text):
                self.review()

    def test_wrong_settings(self):
        for settings, text in [
            ({"log-level": None}, "needs a number"),
            ({"ETCD_LOG_LEVEL": "info"}, "such as log-level"),
            ({"name": "a"}, "set retcd_name"),
            ({"force-new-cluster": True}, "the playbook decides"),
            ({"snapshot-count": "many"}, "would refuse its settings"),
            ({"advertise-client-urls": "https://lb:2379"}, "both advertise"),
            ({"auto-compaction-mode": "revision"}, "a number of revisions"),
            ({"auto-compaction-mode": "revision", "auto-compaction-retention": "5m"}, "a number of revisions"),
        ]:
            with self.subTest(settings), mock.patch.dict(self.vars, retcd_settings=settings), self.refusing(text):
                self.review()

    def test_variables_of_the_cluster_must_agree(self):
        for name, value in [("retcd_backup_url", "/other"), ("retcd_accept_pki", True)]:
            with mock.patch.dict(self.hosts["m2"], {name: value}), self.refusing(f"{name} differs"):
                self.load()

    def test_input_without_effect_gets_a_warning(self):
        for variables, text in [
            ({"retcd_environment": None}, "retcd_environment has no value"),
            ({"retcd_s3_access_key": "id", "retcd_s3_secret_key": "secret"}, "retcd_s3_access_key has no effect"),
            ({"retcd_settings": {"listen-client-urls": "https://0.0.0.0:12000"}}, "lacks the port 2379"),
        ]:
            with mock.patch.dict(self.vars, variables):
                self.assertIn(text, self.review())

    def test_repeated_key_is_refused(self):
        sources = [str(self.put("hosts", "[etcd]\nm1 retcd_name=a"))]
        self.put("group_vars/web.yml", "port: 80\nport: !vault x")
        groups = {"etcd": ["m1"], "web": ["m1"]}
        written.entries(sources, groups)
        no_dash = "retcd_applications:\n  - name: a\n    roles: [root]\n    name: b"
        for text in ["retcd_applications: []\nretcd_applications: []", "etcd:\n  vars: {retcd_timeout: 9}\n  vars: {a: b}", no_dash]:
            self.put("group_vars/etcd.yml", text)
            with self.refusing("a second time"):
                written.entries(sources, groups)

    def test_entries_of_all_files_are_found(self):
        source = self.put("etcd.yml", "etcd:\n  vars:\n    retcd_applications:\n      - name: a")
        other = self.put("group_vars/etcd.yml", "retcd_applications: [{name: b}]\nusers: [{name: c}]")
        self.put("group_vars/etcd.yml.bak", "retcd_applications: [{name: d}]")
        self.assertEqual(written.entries([str(source)], {"etcd": ["m1"]}), {"a": f"{source}, line 4", "b": f"{other}, line 1"})

    def test_entries_of_other_clusters_do_not_count(self):
        groups = {"etcd": ["db.example.org"], "production": ["db.example.org", "w1"], "web": ["w1"]}
        own = ["group_vars/all", "group_vars/etcd/access.yml", "group_vars/production.yaml", "host_vars/db.example.org"]
        for name in [*own, "group_vars/staging.yml", "group_vars/web/etcd.yml", "host_vars/w1.yml"]:
            self.put(name, f"retcd_applications: [{{name: {name}}}]")
        entry = "{retcd_applications: [{name: other}]}"
        source = self.put("etcd.yml", f"all: {{children: {{web: {{vars: {entry}, hosts: {{w1: {entry}}}}}}}}}")
        for path in [source, self.directory]:
            self.assertEqual(sorted(written.entries([str(path)], groups)), own)

    def test_group_vars_beside_an_importing_playbook_get_a_warning(self):
        playbooks = [str(self.put("site.yml"))]
        self.put("group_vars/web.yml", "port: 80")
        unread = self.put("group_vars/etcd/main.yml", "---\nretcd_timeout: 9")
        warnings = list(review.find_unread(playbooks, [str(self.put("production/hosts.yml"))]))
        self.assertEqual([warning.split()[0] for warning in warnings], [str(unread)])
        self.assertEqual(list(review.find_unread(playbooks, [str(self.put("hosts.yml"))])), [])


class Secrets(Cluster):
    def test_collection_gets_no_new_secrets(self):
        self.vars["retcd_secrets_dir"] = "collection/playbooks/secrets"
        with mock.patch.object(review, "COLLECTION", self.directory / "collection"):
            with self.refusing("playbook_dir"):
                review.check_place(self.secrets(), [])
            self.put("collection/playbooks/secrets/backup.key")
            self.assertIn("Move pki and backup.key", review.check_place(self.secrets(), [])[0])

    def test_inventory_directory_gets_no_new_secrets(self):
        sources = [str(self.directory)]
        with self.refusing("retcd_secrets_dir: .secrets"):
            review.check_place(self.secrets(), sources)
        self.assertEqual(review.check_place(self.secrets(), [str(self.put("etcd.yml"))]), [])
        for place in [".secrets", "../secrets"]:
            with mock.patch.dict(self.vars, retcd_secrets_dir=place):
                self.assertEqual(review.check_place(self.secrets(), sources), [])
        self.run_commands()
        self.assertIn("Move pki and backup.key", review.check_place(self.secrets(), sources)[0])

    def move_into_work_tree(self):
        """Returns the default place for new secrets."""
        home = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(mock.patch.dict(os.environ, HOME=home))
        subprocess.run(["git", "init", "-q", self.directory], check=True)
        return Path(f"{home}/.local/share/retcd{self.directory}")

    def update_secrets(self):
        action = mock.Mock(**{"hosts.return_value": self.load(), "_task.args": {}, "_task.check_mode": False})
        with mock.patch.object(secrets_action, "Survey", lambda *_: self.survey()):
            secrets_action.ActionModule.act(action, {"__retcd_plan": vars(self.plan())})

    def test_new_secrets_stay_out_of_a_work_tree(self):
        outside = self.move_into_work_tree()
        self.update_secrets()
        self.assertEqual(sorted(path.name for path in self.directory.iterdir()), [".git", "retcd-history.txt", "retcd.deb"])
        self.assertEqual((self.secrets().pki, self.secrets().check()), (outside / "pki", []))
        shutil.rmtree(self.directory / ".git")
        self.assertEqual(self.secrets().pki, outside / "pki")
        shutil.copytree(outside / "pki", self.directory / "pki")
        with self.refusing("Set retcd_secrets_dir"):
            self.load()

    def test_chosen_place_in_a_work_tree_must_be_encrypted(self):
        self.move_into_work_tree()
        self.vars["retcd_secrets_dir"] = "sub"
        with self.refusing("git does not encrypt"):
            self.update_secrets()
        self.assertEqual(list((self.directory / "sub").iterdir()), [])
        self.put(".gitattributes", "sub/** filter=hide")
        subprocess.run(["git", "-C", self.directory, "config", "filter.hide.clean", "base64"], check=True)
        self.update_secrets()
        self.assertEqual((bool(self.secrets().state), self.secrets().check()), (True, []))

    def test_existing_secrets_in_a_work_tree_keep_working_with_a_warning(self):
        self.run_commands()
        self.move_into_work_tree()
        self.run_commands(applications=[{"name": "shop", "read": ["/"]}])
        self.assertTrue((self.directory / "pki/clients/shop").exists())
        self.assertEqual(["git can delete or publish" in warning for warning in self.secrets().check()], [True, True])

    def test_conflict_in_git(self):
        self.run_commands()
        entry = "printf '100644 %s 2\\tpki/ca/state.json' $(git hash-object -w pki/ca/state.json)"
        subprocess.run(f"git init -q && {entry} | git update-index --index-info", shell=True, cwd=self.directory, check=True)
        with self.refusing("has a conflict in git"):
            self.secrets().check()

    def test_encrypted_files(self):
        self.run_commands()
        for name in ["pki/ca/state.json", "pki/members/m2/peer-key.pem"]:
            plain = (self.directory / name).read_text()
            for content, tool in [("\0GITCRYPT\0", "git-crypt"), ("age-encryption.org/v1\n", "age"), ('{"a": "ENC[AES256_GCM,', "SOPS")]:
                self.put(name, content)
                with self.refusing(f"encrypted with {tool}"):
                    self.secrets().check()
            self.put(name, plain)
        self.put("pki/ca/state.json", "<<<<<<< HEAD")
        with self.refusing("damaged"):
            self.secrets()

    def test_unusable_certificates_are_not_sent(self):
        def act(host):
            action = mock.Mock(spec=["hosts", "_task", "_call"], **{"_task.args": {"kind": "certificates"}, "_task.check_mode": False})
            with mock.patch.object(send, "Survey", return_value=self.survey()):
                send.ActionModule.act(action, {"inventory_hostname": host, "__retcd_plan": {}})

        self.run_commands()
        self.infos["m1"]["time"] = 0
        self.put("pki/members/m2/peer-key.pem", "text")
        self.infos["m3"]["time"] *= 2
        self.add(4)
        for host, text in [("m1", "not yet valid"), ("m2", "damaged or encrypted"), ("m3", "has expired"), ("m4", "no folder for m4")]:
            with self.refusing(text):
                act(host)
        self.infos["m1"] |= {"has_data": True, "pid": 7}
        self.secrets().etcdutl(*self.secrets().command("set-peer-urls", "m1=https://192.0.2.9:2380"))
        with self.refusing("is for https://192.0.2.9:2380"):
            act("m1")

    def test_second_run_at_once(self):
        with mock.patch.dict(os.environ, HOME=str(self.directory)):
            for _ in range(2):
                lock.acquire(self.directory / "pki", "id")
            with mock.patch("os.getppid", os.getpid):
                for name, pki_id in [("pki", ""), ("clone", "id")]:
                    with self.refusing("Another playbook"):
                        lock.acquire(self.directory / name, pki_id)
                lock.acquire(self.directory / "other", "")

    def test_pages_are_files_of_this_machine(self):
        page = self.put("tasks/a.md")
        with mock.patch.object(manual, "INSTALLED", self.directory):
            text = manual.locate_pages("See docs/tasks/a.md. See /usr/share/retcd/docs/b.md")
        self.assertEqual(text, f"See {page}. See Documentation/b.md in retcd's tar.gz")
