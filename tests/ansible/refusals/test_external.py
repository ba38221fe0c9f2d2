"""Certificates from another tool, and the adoption of members that have them."""

import shutil
import subprocess
from unittest import mock

from ansible_collections.retcd.cluster.plugins.action import send
from ansible_collections.retcd.cluster.plugins.module_utils.machine import RUNTIME, TLS_FLAGS
from ansible_collections.retcd.cluster.plugins.plugin_utils import pem
from ansible_collections.retcd.cluster.plugins.plugin_utils.settings import PEER_NAMES

from .cluster import Cluster

PATHS = {name: f"/certs/{name}.pem" for name in ["ca", "cert", "key", "root_cert", "root_key"]}


class External(Cluster):
    def setUp(self):
        super().setUp()
        self.vars["retcd_certificates"] = PATHS

    def issue(self, name, *extensions, ca="ca"):
        """Returns a new certificate. Without `ca`, it is a CA."""
        if ca and not (self.directory / f"{ca}.pem").exists():
            self.put(f"{ca}.pem", self.issue(ca, ca=None))
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}"]
        command += ["-keyout", "leaf.key", "-CA", f"{ca}.pem", "-CAkey", f"{ca}.key"] if ca else ["-keyout", f"{name}.key"]
        command += [word for extension in extensions for word in ("-addext", extension)]
        return subprocess.run(command, cwd=self.directory, check=True, capture_output=True, text=True).stdout

    def files(self, number, name=None, ca="ca"):
        own = self.issue(name or f"m{number}", f"subjectAltName=IP:192.0.2.{number}", ca=ca)
        trusted = (self.directory / f"{ca}.pem").read_text()
        return {"ca": trusted, "peer_ca": trusted, "cert": own, "peer_cert": own, "root_cert": self.issue("admin", ca=ca)}

    def add(self, number):
        super().add(number)
        self.infos[f"m{number}"]["tls"] = self.files(number)
        self.infos[f"m{number}"]["time"] += 600

    def peer_names(self):
        return self.survey().settings(self.load()[0]).runtime.get(PEER_NAMES)


class Certificates(External):
    def test_new_cluster_gets_no_ca_and_admits_only_its_members(self):
        plan = self.plan()
        self.assertEqual((plan.is_new, plan.root_user, [command[1] for command in plan.commands]), (True, "admin", ["keygen"]))
        self.assertEqual(self.peer_names(), "m1,m2,m3")

    def test_empty_machines_of_a_cluster_with_a_past_get_no_new_cluster(self):
        self.run_commands()
        self.assertIn("none that SSH reaches has the cluster's data", self.plan().obstacle)

    def test_wrong_paths(self):
        self.refuses("absolute path", certificates=PATHS | {"ca": "ca.pem"})
        self.refuses("need each other", certificates=PATHS | {"peer_cert": "/peer.pem"})
        with mock.patch.dict(self.hosts["m2"], retcd_certificates=None):
            self.refuses("Only one of m1 and m2")

    def test_wrong_files(self):
        info, address = self.infos["m2"], "subjectAltName=IP:192.0.2.2"
        for place, change, text in [
            (info, {"tls_errors": ["it is missing."]}, "m2: it is missing."),
            (info, {"tls_crls": {"/empty": ""}}, "/empty is no revocation list"),
            (info, {"time": info["time"] * 2}, "has expired"),
            (info, {"error": "etcdserver: permission denied"}, "does not have the role root"),
            (info, {"tls_in_use": self.files(2, ca="old")}, "m2, as it runs now, would not accept"),
            (info["tls"], {"cert": self.issue("m2", address, ca="other")}, "unable to get local issuer"),
            (info["tls"], {"peer_cert": self.issue("m2", address, "extendedKeyUsage=serverAuth")}, "as a client certificate"),
            (info["tls"], {"cert": self.issue("192.0.2.2")}, "lacks the member's address"),
            (info["tls"], self.files(2, ca="other"), "would not accept each other"),
            (info["tls"], {"root_cert": self.issue("somebody")}, "the same common name"),
            (info["tls"], self.files(2, name="*.example.org"), "list the members yourself"),
        ]:
            with self.subTest(text), mock.patch.dict(place, change):
                self.refuses(text)
        with mock.patch.object(pem.subprocess, "run", side_effect=FileNotFoundError), self.refusing("needs openssl"):
            pem.find_fault("", "", "any")

    def test_client_may_not_have_the_name_of_a_member(self):
        self.infos["m2"]["tls"] = self.files(2, name="shop")
        applications = [{"name": "shop", "read": ["/"]}]
        self.refuses("one that no client has", applications=applications)
        self.plan(applications=applications, settings={"peer-cert-allowed-hostname": "192.0.2.1,192.0.2.2,192.0.2.3"})

    def test_name_is_admitted_before_its_member_joins_and_until_it_has_left(self):
        self.apply()
        self.add(4)
        survey = self.survey()
        self.assertIn(b'"m1,m2,m3,m4"', send.with_peer_names(survey, survey.machine("m1"))[str(RUNTIME)])
        self.assertFalse(self.plan().hosts["m1"].needs_restart)
        self.lose("m3")
        self.assertEqual(self.peer_names(), "m1,m2,m3,m4")
        del self.rows["m3"]
        self.assertEqual(self.peer_names(), "m1,m2,m4")

    def test_cluster_keeps_its_kind_of_certificates(self):
        self.apply()
        self.refuses("your own tool replaces the CAs", "rotate_ca", ca_step="trust")
        self.refuses("was set up with retcd_certificates", certificates=None)


class Adoption(External):
    def setUp(self):
        super().setUp()
        self.apply()
        shutil.rmtree(self.directory / "pki", ignore_errors=True)
        for name in ["retcd-history.txt", "backup.key"]:
            (self.directory / name).unlink()
        files = self.load()[0].options["certificates"]
        for name, info in self.infos.items():
            flags = {"name": name, "data-dir": "/var/lib/etcd/default", "auto-compaction-retention": "1h", "initial-cluster-token": "old"}
            flags |= {TLS_FLAGS[key]: path for key, path in files.items() if not key.startswith("root")}
            flags |= {"client-cert-auth": "true", "peer-client-cert-auth": "true"}
            info |= {"settings": {}, "runtime": "", "record": {}, "binary": "/opt/etcd", "foreign": {"flags": flags, "variables": []}}
            info["other_etcd"]["unit"] = "the service"
        self.vars["retcd_adopt"] = True

    def test_it_restarts_each_member_and_does_not_turn_on_authentication(self):
        self.put("retcd-setup-unfinished")
        plan = self.plan()
        self.assertEqual((plan.is_setup, plan.obstacle, plan.order), (False, "", ["m2", "m3", "m1"]))
        self.assertTrue(all(host.needs_restart for host in plan.hosts.values()))
        self.assertEqual(self.survey().settings(self.load()[0]).flags["initial-cluster-token"], "old")
        self.refuses("Only the playbook retcd.cluster.apply", "restart")

    def test_it_changes_no_setting_unless_the_inventory_has_it(self):
        foreign = self.infos["m2"]["foreign"]
        for place, change, text in [
            (foreign["flags"], {"auto-compaction-retention": "0"}, "{'auto-compaction-retention': '0'}"),
            (foreign["flags"], {"client-cert-auth": "false"}, "without --client-cert-auth"),
            (foreign["flags"], {"client-crl-file": "/revoked"}, "Give crl in retcd_certificates"),
            (foreign, {"variables": ["NO_PROXY"]}, "Add them to retcd_environment"),
        ]:
            with self.subTest(text), mock.patch.dict(place, change):
                self.refuses(text)
        foreign["flags"]["max-txn-ops"] = "500"
        self.plan(settings={"max-txn-ops": 1000})

    def test_cluster_does_not_fit(self):
        for place, change, text in [
            (self.infos["m2"], {"foreign_error": "it runs etcd."}, "m2 cannot be adopted: it runs etcd."),
            (self.infos["m2"]["other_etcd"], {"servers": ["the static pod"]}, "have not set up"),
            (self.rows["m2"], {"is_serving": False}, "needs a healthy cluster"),
            (self.rows["m2"], {"peer_urls": ["https://m2:2380"]}, "Set retcd_address"),
        ]:
            with self.subTest(text), mock.patch.dict(place, change):
                self.refuses(text)
        del self.hosts["m3"], self.infos["m3"]
        self.refuses("the inventory lacks m3")
