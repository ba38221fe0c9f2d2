"""Copies of an inventory that have missed a change, and those that have not."""

import base64
import json
import errno
import shutil
from pathlib import Path
from unittest import mock

from ansible_collections.retcd.cluster.plugins.action import send
from ansible_collections.retcd.cluster.plugins.module_utils.machine import RUN_RECORD

from .cluster import Cluster
from .test_plan import GOALS

OUTDATED = "This inventory is outdated"


class Clones(Cluster):
    """The clones share one pki, so only the history tells them apart."""

    def setUp(self):
        super().setUp()
        self.vars |= {"retcd_secrets_dir": str(self.directory), "retcd_package": str(self.directory / "retcd.deb")}
        self.history = self.directory / "retcd-history.txt"
        self.grant("/shop/", "/billing/")
        self.apply()

    def grant(self, *prefixes):
        self.vars["retcd_applications"] = [{"name": "shop", "read": list(prefixes)}]

    def clone(self):
        directory = self.put("clone/retcd-history.txt", self.history.read_text()).parent
        return mock.patch.dict(self.vars, self.vars | {"inventory_dir": str(directory)})

    def take_billing_away(self):
        """Returns a clone from before."""
        clone = self.clone()
        self.grant("/shop/")
        self.apply()
        return clone

    def test_outdated_clone_is_refused_until_it_pulls(self):
        with self.take_billing_away():
            for goal, variables in GOALS.items():
                self.refuses(OUTDATED, goal, **variables)
            self.refuses(OUTDATED, accept_pki=True)
            self.grant("/shop/", "/new/")
            self.refuses(OUTDATED)
            shutil.copy(self.history, self.directory / "clone")
            self.plan()

    def test_each_kind_of_change_outdates_a_clone(self):
        package = self.put("new.deb", "new")
        for name, value in [("package", str(package)), ("settings", {"max-txn-ops": 321}), ("environment", {"HTTPS_PROXY": "proxy"})]:
            clone = self.clone()
            with mock.patch.dict(self.vars, {f"retcd_{name}": value}):
                self.apply()
            with self.subTest(name), clone:
                self.refuses(OUTDATED)
            self.apply()

    def test_revert_is_applied_and_outdates_the_reverted_change(self):
        self.take_billing_away()
        clone = self.clone()
        self.grant("/shop/", "/billing/")
        self.apply()
        with clone:
            self.refuses(OUTDATED)

    def test_line_of_the_message_allows_the_inventory(self):
        with self.take_billing_away():
            with self.assertRaisesRegex(Exception, OUTDATED) as caught:
                self.plan()
            self.put("clone/retcd-history.txt", str(caught.exception).rpartition(": ")[2])
            self.apply()
        self.refuses(OUTDATED)

    def test_unchanged_inventory_needs_no_history_and_adds_no_line(self):
        text = self.history.read_text()
        self.history.unlink()
        for _ in range(2):
            self.apply()
            self.assertEqual(self.history.read_text(), text)

    def test_history_that_cannot_be_written_is_named(self):
        self.grant("/shop/", "/new/")
        real_open = Path.open

        def read_only(path, mode="r", *others, **named):
            if mode == "a":
                raise OSError(errno.EROFS, "Read-only file system")
            return real_open(path, mode, *others, **named)

        with mock.patch.object(Path, "open", read_only), self.assertRaisesRegex(Exception, "Cannot write .*history.txt: Read-only"):
            self.apply()

    def test_history_with_a_conflict_and_other_line_ends_is_read(self):
        self.history.write_text(f"<<<<<<< HEAD\n{self.history.read_text()}=======\n", newline="\r\n")
        self.take_billing_away()

    def test_newest_record_counts(self):
        older = self.infos["m1"]["record"]
        clone = self.take_billing_away()
        self.infos["m1"]["record"], self.infos["m2"]["record"] = older, {}
        self.infos["m3"] |= {"has_data": False, "data_dirs": [], "pid": 0}
        self.limit = ["m1"]
        self.plan("prepare")
        with clone:
            self.refuses(OUTDATED)

    def test_run_that_was_interrupted_before_the_members_blocks_nobody(self):
        clone = self.clone()
        for prefix in ["/first/", "/second/"]:
            self.grant(prefix)
            self.run_commands()
        with clone:
            self.grant("/third/")
            self.apply()
        self.refuses(OUTDATED)

    def test_cluster_without_records_gets_them(self):
        self.history.unlink()
        for info in self.infos.values():
            info["record"] = {}
        self.apply()
        with self.take_billing_away():
            self.refuses(OUTDATED)

    def test_new_pki_after_lost_keys_needs_only_accept_pki(self):
        self.history.unlink()
        shutil.rmtree(self.secrets().pki)
        self.secrets().etcdutl(*self.secrets().updates(self.load())[0])
        for info in self.infos.values():
            info["client_ca"] += (self.directory / "pki/members/m1/client-ca.pem").read_text()
        self.grant("/rewritten/")
        self.refuses("retcd_accept_pki=true")
        with mock.patch.dict(self.vars, retcd_accept_pki=True):
            self.apply()
        self.plan()

    def test_record_is_sent_with_the_certificates_but_not_in_a_dry_run(self):
        def act(is_dry):
            action = mock.Mock(spec=["hosts", "_task", "_call"], **{"_task.args": {"kind": "certificates"}, "_task.check_mode": is_dry})
            with mock.patch.object(send, "Survey", return_value=self.survey()):
                send.ActionModule.act(action, {"inventory_hostname": "m1", "__retcd_plan": {"commands": []}})
            return action._call.call_args

        self.grant("/shop/")
        self.assertIsNone(act(is_dry=True))
        self.run_commands()
        record = json.loads(base64.b64decode(act(is_dry=False).args[1]["files"][str(RUN_RECORD)]))
        self.assertEqual(record["run"], self.history.read_text().splitlines()[1])
