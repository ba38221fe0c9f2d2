"""An inventory with real secrets, and what its machines would report."""

import base64
import hashlib
import tempfile
import time
import unittest
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from ansible_collections.retcd.cluster.plugins.module_utils.machine import CONF, RUNTIME, Refusal, hide_secrets, parse_variables
from ansible_collections.retcd.cluster.plugins.plugin_utils import inventory, outdated, plan
from ansible_collections.retcd.cluster.plugins.plugin_utils.secrets import Secrets
from ansible_collections.retcd.cluster.plugins.plugin_utils.survey import Survey


class Case(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()

    def put(self, name, content=""):
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
        return path

    @contextmanager
    def refusing(self, text):
        with self.assertRaises(Refusal) as caught:
            yield
        message = str(caught.exception)
        self.assertIn(text, message)
        self.assertNotRegex(message, r'["\n]', "Ansible would escape this")


class Cluster(Case):
    """Starts with the empty machines m1 to m3."""

    def setUp(self):
        super().setUp()
        self.put("retcd.deb")
        self.vars = {"retcd_package": "retcd.deb", "retcd_backup_url": "/mnt/backups", "inventory_dir": str(self.directory)}
        self.hosts, self.infos = {}, {}
        self.limit = None
        # The cluster's list of members, by name.
        self.rows = {}
        for number in (1, 2, 3):
            self.add(number)

    def add(self, number):
        name = f"m{number}"
        self.hosts[name] = {"ansible_host": f"192.0.2.{number}"}
        self.infos[name] = {
            "identity": name,
            "address_error": "",
            "has_store": True,
            "is_store_writable": True,
            "path_errors": [],
            "tls_errors": [],
            "tls": {},
            "tls_crls": {},
            "tls_in_use": {},
            "unknown_names": [],
            "other_etcd": {"unit": "", "servers": [], "programs": [], "files": [], "data_dirs": [], "has_kubespray": False},
            "data_dirs": [],
            "has_data_volume": True,
            "package_formats": [".deb", ".gz"],
            "has_data": False,
            "pid": 0,
            "is_enabled": False,
            "binary": "",
            "package": "",
            "settings": {},
            "defaults": {},
            "runtime": "",
            "files": {},
            "wrong_permissions": [],
            "client_ca": "",
            "record": {},
            "crls": {},
            "time": time.time(),
            "running_digest": "",
        }

    def load(self):
        return inventory.load({name: self.vars | own for name, own in self.hosts.items()})

    def secrets(self):
        return Secrets(self.load()[0].options)

    def survey(self):
        results = []
        for name, info in self.infos.items():
            listed = {"members": list(self.rows.values())} if self.rows and info["pid"] else {}
            results.append({"item": {"item": {"host": name}, "is_root": True}, "info": info | listed})
        selected = self.limit or list(self.hosts)
        file = str(self.directory / "etcd.yml")
        return Survey(self.load(), {"__retcd_machines": {"results": results}, "ansible_play_hosts_all": selected, "inventory_file": file})

    def plan(self, goal="apply", **variables):
        with mock.patch.dict(self.vars, {f"retcd_{name}": value for name, value in variables.items()}):
            return plan.make(self.survey(), goal)

    def refuses(self, text, goal="apply", **variables):
        with self.refusing(text):
            self.plan(goal, **variables)

    def run_commands(self, goal="apply", **variables):
        for command in self.plan(goal, **variables).commands:
            self.secrets().etcdutl(*command)
        outdated.extend_history(self.survey())

    def apply(self):
        """Leaves the machines as a successful run does. m1 is the leader."""
        self.run_commands()
        survey = self.survey()
        for host in self.load():
            wanted = survey.settings(host)
            files = wanted.files() | survey.secrets.member_files(host.name)
            self.infos[host.host] |= {
                "has_data": True,
                "data_dirs": ["/var/lib/etcd/default"],
                "pid": 7,
                "is_enabled": True,
                "is_leader": host.name == "m1",
                "binary": "/usr/bin/etcd",
                "package": host.package_checksum(),
                "settings": hide_secrets(parse_variables(files[str(CONF)].decode())),
                "runtime": files[str(RUNTIME)].decode(),
                "files": {path: hashlib.sha256(content).hexdigest() for path, content in files.items()},
                "client_ca": files.get("/etc/etcd/pki/client-ca.pem", b"").decode(),
                "record": outdated.record(survey, max(outdated.history(survey))),
                "crls": {path: base64.b64encode(content).decode() for path, content in files.items() if path.endswith(".crl")},
                "running_digest": wanted.digest,
                "cluster_id": "c1",
            }
            urls = {"peer_urls": [host.peer_url], "client_urls": [host.url(2379)]}
            self.rows[host.name] = {"id": f"id-{host.name}", "name": host.name, "is_learner": False, "is_serving": True, **urls}

    def stop(self, name):
        self.infos[name]["pid"] = 0
        self.rows[name]["is_serving"] = False

    def lose(self, name):
        """Its machine is gone, and the inventory no longer has it."""
        self.stop(name)
        del self.infos[name], self.hosts[name]
