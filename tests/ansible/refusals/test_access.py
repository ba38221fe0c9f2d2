"""The users and roles that a run leaves in a real member."""

import base64
import os
import socket
import subprocess
from unittest import mock

from ansible_collections.retcd.cluster.plugins.module_utils import machine
from ansible_collections.retcd.cluster.plugins.modules import access

from .cluster import Case


class Interrupted(Exception):
    pass


class Access(Case):
    def setUp(self):
        super().setUp()
        with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
            self.url, peer_url = (f"http://127.0.0.1:{port.getsockname()[1]}" for port in (one, other))
        flags = [f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}", f"--listen-peer-urls={peer_url}"]
        member = self.enterContext(subprocess.Popen(["etcd", "--unsafe-no-fsync", *flags], cwd=self.directory, stderr=subprocess.DEVNULL))
        self.addCleanup(member.kill)
        self.changes_left = -1
        self.enterContext(mock.patch.object(machine.Etcdctl, "__init__", return_value=None))
        self.enterContext(mock.patch.object(machine.Etcdctl, "__call__", lambda _, *words: self.etcdctl(*words)))

    def etcdctl(self, *words):
        if not words[0].startswith("-"):
            if self.changes_left == 0:
                raise Interrupted
            self.changes_left -= 1
        return machine.run("etcdctl", f"--endpoints={self.url}", "--command-timeout=60s", *words, variables={"PATH": os.environ["PATH"]})

    def apply(self, why_keep="", written=None, **entries):
        """Returns the warnings."""
        applications = [{"name": name, "read": [], "readwrite": [], "roles": []} | entry for name, entry in entries.items()]
        params = {"enable": False, "root_user": "admin", "why_keep": why_keep, "written": written or {}, "applications": applications}
        module = mock.Mock(params=params, check_mode=False)
        access.grant(module)
        return " ".join(call.args[0] for call in module.warn.call_args_list)

    def state(self):
        """Returns the roles of each user, and the names of all roles."""
        ask = machine.Etcdctl().json
        users = {name: set(ask("user", "get", name).get("roles", [])) for name in ask("user", "list").get("users", [])}
        return users, {role for role in ask("role", "list").get("roles", []) if not role.startswith(machine.MARK)}

    def prefixes(self, role):
        return [base64.b64decode(row["key"]) for row in machine.Etcdctl().json("role", "get", role).get("perm", [])]

    def by_hand(self, *lines):
        for line in lines:
            self.etcdctl(*line.split())

    def test_inventory_decides_about_its_own_users_only(self):
        self.apply(bob={"roles": ["shop", "root"]}, shop={"read": ["/shop/"]}, old={"read": ["/old/"]})
        self.by_hand("user add other --no-password", "user grant-role other shop", "user grant-role bob old")
        self.apply(bob={"read": ["/bob/"]})
        self.assertEqual(self.state(), ({"bob": {"bob"}, "other": {"shop"}}, {"bob", "shop"}))

    def test_access_ends_only_on_purpose_and_also_after_a_lock_out(self):
        self.apply(shop={"read": ["/shop/"]}, admin={"roles": ["root"]})
        self.by_hand("user delete shop", "user add shop --no-password", "user grant-role shop shop")
        with self.refusing("would end the access of shop ('/shop/'), but there is no list."):
            self.apply(why_keep="there is no list.")
        self.assertIn("shop", self.state()[0])
        self.assertIn("ends the access of shop", self.apply())
        self.assertEqual(self.state()[0], {"admin": {"admin", "root"}})

    def test_entry_that_is_still_in_a_file_keeps_its_access(self):
        self.apply(shop={"read": ["/shop/"]})
        with self.refusing("still in etcd.yml, line 7"):
            self.apply(written={"shop": "etcd.yml, line 7"}, other={"read": ["/other/"]})
        self.assertEqual(self.state()[0], {"shop": {"shop"}, "other": {"other"}})

    def test_role_from_before_the_entry_keeps_its_permissions(self):
        self.by_hand("user add app --no-password", "role add app", "user grant-role app app")
        self.by_hand("role grant-permission app --prefix read /a/")
        for entry in [{"roles": ["app"]}, {"read": ["/a/", "/b/"]}]:
            with self.refusing("other permissions than the entry"):
                self.apply(app=entry)
        self.assertEqual(self.prefixes("app"), [b"/a/"])
        self.apply(app={"read": ["/a/"]})
        self.apply(app={"read": ["/b/"]})
        self.assertEqual(self.prefixes("app"), [b"/b/"])

    def test_role_of_a_deleted_entry_ends_for_other_entries_too(self):
        self.apply(shop={"read": ["/shop/"]}, bob={"roles": ["shop"]})
        with self.refusing("bob should have the role shop"):
            self.apply(bob={"roles": ["shop"]})
        self.assertEqual(self.state(), ({"bob": {"bob"}}, {"bob"}))
        self.assertNotIn("locked out", self.apply(shop={"read": ["/shop/"]}, bob={"roles": ["shop"]}))

    def test_role_from_before_the_entry_is_neither_taken_nor_kept_silently(self):
        self.apply(old={"read": ["/old/"]})
        self.by_hand("user add api --no-password", "user grant-role api root")
        with self.refusing("the role root by hand"):
            self.apply(api={"read": ["/registry/"]})
        self.assertEqual(self.state(), ({"api": {"root"}}, set()))
        with self.refusing("the role rot, which is neither"):
            self.apply(api={"roles": ["root", "rot"]})
        self.assertEqual(self.state(), ({"api": {"api", "root"}}, {"api"}))

    def test_user_who_is_locked_out_stays_so(self):
        self.apply(alice={"roles": ["root"]})
        self.by_hand("user delete alice")
        self.assertIn("alice is locked out", self.apply(alice={"roles": ["root"], "read": ["/a/"]}))
        self.assertEqual((self.state()[0], self.prefixes("alice")), ({}, [b"/a/"]))

    def test_run_continues_after_any_interruption(self):
        for entries, expected in [({"bob": {"read": ["/a/"], "roles": ["root"]}}, ({"bob": {"bob", "root"}}, {"bob"})), ({}, ({}, set()))]:
            while True:
                self.changes_left = 1
                try:
                    self.assertNotIn("locked out", self.apply(**entries))
                    break
                except Interrupted:
                    continue
            self.assertEqual(self.state(), expected)
