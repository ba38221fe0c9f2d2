"""The code that runs on a member, with stand-ins for systemd and the programs."""

import base64
import importlib
import io
import json
import shutil
import tarfile
from pathlib import Path
from unittest import mock

import yaml
from ansible_collections.retcd.cluster.plugins.module_utils import machine, other_etcd
from ansible_collections.retcd.cluster.plugins.module_utils.machine import Refusal
from ansible_collections.retcd.cluster.plugins.modules import files, install, member, probe, store

from . import COLLECTION
from .cluster import Case


def module(**params):
    return mock.Mock(params=params, check_mode=False)


class Modules(Case):
    def stub(self, owner, name, **behaviour):
        return self.enterContext(mock.patch.object(owner, name, **behaviour))

    def test_each_module_and_action_is_documented(self):
        for path in [*COLLECTION.glob("plugins/modules/*.py"), *COLLECTION.glob("plugins/action/*.py")]:
            code = importlib.import_module(f"ansible_collections.retcd.cluster.plugins.modules.{path.stem}")
            self.assertEqual(yaml.safe_load(code.DOCUMENTATION)["module"], path.stem)

    def test_output_of_a_program_becomes_sentences(self):
        line = json.dumps({"level": "warn", "msg": "retrying", "error": 'dial "a"', "attempt": 1})
        with self.refusing("sh: retrying: dial 'a'. no leader."):
            machine.run("sh", "-c", 'printf "%s\\n" "$0" "$0" "Error: no leader" >&2; false', line)

    def test_member_stops_only_if_the_others_are_a_quorum(self):
        self.stub(machine, "own_settings", return_value={"ETCD_NAME": "a"})
        etcdctl = self.stub(member, "Etcdctl").return_value
        etcdctl.members.return_value = [{"name": name, "clientURLs": [name]} for name in "abc"]
        etcdctl.serving.return_value = {"b", "c"}
        member.check_spare([])
        etcdctl.serving.return_value = {"b"}
        with self.refusing("First bring back or replace c"):
            member.check_spare([])

    def test_member_that_does_not_serve(self):
        self.stub(member, "Etcdctl").return_value.serving.return_value = set()
        self.stub(member, "run", return_value='{"level":"info","msg":"hello"}\n{"level":"fatal","msg":"listen","error":"in use"}\n')
        for pid, timeouts, text in [("0", (9, 9), "ends with: listen: in use."), ("7", (0, 9), "after 0 s"), ("7", (9, 0), "no quorum")]:
            self.stub(machine, "service", return_value={"NRestarts": "0", "ActiveState": "activating", "MainPID": pid})
            with self.refusing(text):
                member.wait_until_serving(*timeouts)

    def test_refused_reload_brings_back_the_old_files(self):
        runtime = self.put("runtime.yaml", "old")
        self.stub(shutil, "chown")
        self.stub(files.signal, "signal")
        self.stub(machine, "ETC", new=self.directory)
        self.stub(files, "RUNTIME", new=runtime)
        self.stub(machine, "Etcdctl").return_value.side_effect = Refusal("Too small.")
        with self.refusing("keeps its old settings. Too small."):
            files.write_files(module(files={str(runtime): base64.b64encode(b"new")}, data_dirs=[], reload=True))
        self.assertEqual(runtime.read_text(), "old")

        self.stub(machine, "run", side_effect=Refusal(""))
        with self.refusing("cannot write to"):
            files.write_files(module(files={}, data_dirs=[str(self.directory / "data")], reload=False))

    def test_wrong_package(self):
        self.stub(install, "run", side_effect=["etcd", "retcd", Refusal("package retcd does not verify: no signature.")])
        for text in ["is the package etcd", "rpm --import"]:
            with self.refusing(text):
                install.install_rpm(Path("retcd.rpm"))

    def test_wrong_archive_replaces_no_program(self):
        self.stub(install, "Path", new=lambda path: self.directory / Path(path).name)
        self.stub(install, "run", return_value="etcd Version: 3.5.0")
        archive = self.put("retcd.tar.gz", "text")
        with self.refusing("is damaged"):
            install.install_archive(archive, "")
        for names, text in [(["etcd"], "has no etcdutl"), (install.PROGRAMS, "not an archive of retcd")]:
            with tarfile.open(archive, "w:gz") as file:
                for name in names:
                    file.addfile(tarfile.TarInfo(f"etcd/{name}"), io.BytesIO())
            with self.refusing(text):
                install.install_archive(archive, "")
        self.assertEqual(list(self.directory.iterdir()), [archive])

    def test_unusable_store_stops_everything_but_a_join(self):
        def check(purpose):
            called = module(url="s3://bucket", purpose=purpose, flags=[], variables=base64.b64encode(b"{}"))
            store.check(called)
            return called

        self.stub(store, "tool")
        run = self.stub(store, "run", return_value='{"chains": [1], "problems": []}')
        with self.refusing("has backups"):
            check("bootstrap")
        run.side_effect = Refusal("Denied.")
        with self.refusing("cannot use the backup store"):
            check("change")
        check("join").warn.assert_called_once()

    def test_probe(self):
        def is_found(state, token):
            return probe.probe(module(directory=str(self.directory), token=token, state=state))["is_found"]

        self.stub(probe, "CACHE_SECONDS", new=0)
        self.assertEqual([is_found("written", "a"), is_found("found", "a"), is_found("found", "b")], [True, True, False])
        is_found("absent", "b")
        self.assertEqual(list(self.directory.iterdir()), [])
        self.stub(probe, "change", side_effect=PermissionError)
        for name in ["seteuid", "setegid"]:
            self.stub(probe.os, name)
        with self.refusing("Neither root nor the owner"):
            is_found("written", "a")

    def test_signs_of_another_etcd(self):
        for name, content in {
            "etc/kubernetes/manifests/etcd.yaml": "",
            "etc/systemd/system/store.service": "[Service]\nExecStart=-/opt/etcd-v3.5.9 \\\n --name a",
            "etc/systemd/system/defrag.service": "[Service]\nExecStart=/usr/bin/etcdctl defrag --data-dir /var/lib/etcd",
            "etc/systemd/system/proxy.service": "ExecStart=/usr/bin/etcd \\\n grpc-proxy start",
            "etc/systemd/system/backup.service": "ExecStart=/usr/bin/docker run -v /etc/etcd:/etc/etcd example.org/etcd:v3 etcdctl get a",
            "etc/systemd/system/tidy.service": "ExecStart=/usr/bin/podman run -v /var/lib/etcd:/data tidy",
            "etc/systemd/system/with-image.service": "ExecStart=/usr/bin/docker run quay.io/coreos/etcd:v3.5.9",
            "etc/systemd/system/with-shell.service": "ExecStart=/bin/sh -c 'GOMAXPROCS=2 /opt/etcd/bin/etcd'",
            "etc/etcd/etcd.conf.yml": "",
            "etc/etcd/runtime.yaml": "",
            "etc/etcd/pki/server-key.pem": "",
            "usr/local/etcd/data/default.etcd/member/snap/db": "",
            "proc/5/cmdline": "/usr/bin/etcd\0",
            "proc/6/cmdline": "etcd\0--name\0a\0",
            "proc/7/cmdline": "etcd\0grpc-proxy\0start\0",
            "proc/8/cmdline": "",
            "usr/local/bin/etcd": "#!/bin/sh\ndocker run retcd",
            "var/lib/etcd/member/snap/db": "",
            "opt/default.etcd/member/snap/db": "",
            "data/etcd/m1/member/snap/db": "",
        }.items():
            self.put(name, content)
        (self.directory / "etc/systemd/system/loop.service").symlink_to("loop.service")
        (self.directory / "usr/local/bin/etcdutl").symlink_to(shutil.which("etcdutl"))
        run = self.stub(other_etcd, "run", return_value="EnvironmentFiles=/etc/etcd.env (ignore_errors=no)")
        service = {"MainPID": "5", "FragmentPath": "/etc/systemd/system/etcd.service"}
        found = json.dumps(other_etcd.find(service, self.directory)).replace(str(self.directory), "")
        expected = {
            "unit": "the service /etc/systemd/system/etcd.service",
            "servers": [
                "the static pod /etc/kubernetes/manifests/etcd.yaml",
                "the service /etc/systemd/system/store.service",
                "the service /etc/systemd/system/with-image.service",
                "the service /etc/systemd/system/with-shell.service",
                "the process 6 (etcd)",
            ],
            "programs": ["/usr/local/bin/etcd"],
            "files": ["/etc/etcd/etcd.conf.yml", "/etc/etcd/pki/server-key.pem"],
            "data_dirs": ["/data/etcd/m1", "/opt/default.etcd", "/usr/local/etcd/data/default.etcd", "/var/lib/etcd"],
            "has_kubespray": False,
        }
        self.assertEqual(json.loads(found), expected)
        run.return_value = "EnvironmentFiles=/etc/etcd/etcd.conf (ignore_errors=yes)"
        self.assertEqual(other_etcd.find(service, self.directory)["unit"], "")
