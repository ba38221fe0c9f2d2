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
from ansible_collections.retcd.cluster.plugins.module_utils import foreign, machine, other_etcd, paths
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
        etcdctl = self.stub(member, "Etcdctl").return_value
        etcdctl.members.return_value = [{"name": name, "clientURLs": [name]} for name in "abc"]
        etcdctl.serving.return_value = {"b", "c"}
        member.check_spare([], {}, "a")
        etcdctl.serving.return_value = {"b"}
        with self.refusing("First bring back or replace c"):
            member.check_spare([], {}, "a")

    def test_member_that_does_not_serve(self):
        self.stub(member, "Etcdctl").return_value.serving.return_value = set()
        self.stub(member, "run", return_value='{"level":"info","msg":"hello"}\n{"level":"fatal","msg":"listen","error":"in use"}\n')
        for pid, timeouts, text in [("0", (9, 9), "ends with: listen: in use."), ("7", (0, 9), "after 0 s"), ("7", (9, 0), "no quorum")]:
            self.stub(machine, "service", return_value={"NRestarts": "0", "ActiveState": "activating", "MainPID": pid})
            with self.refusing(text):
                member.wait_until_serving(*timeouts)

    def test_only_links_from_the_member_to_running_peers_count(self):
        def check(own, peer, third=()):
            facts = {"a": own and {"links": [own]}, "b": peer, "c": {"links": list(third)}}
            doctor.return_value = json.dumps({"members": [{"id": name, "name": name, "facts": one} for name, one in facts.items()]})
            member.check_links("a")

        self.stub(machine.Etcdctl, "__init__", return_value=None)
        doctor = self.stub(machine.Etcdctl, "__call__")
        working = {"to": "b", "is_up": True, "rtt_seconds": 0.001, "error": None}
        failing = {"to": "b", "is_up": False, "rtt_seconds": None, "error": "proxyconnect: refused"}
        for peer, third in [({"links": []}, []), (None, [working])]:
            with self.refusing("b: proxyconnect: refused."):
                check(failing, peer, third)
        with self.refusing("does not report its links"):
            check(None, {"links": []})
        check(failing, None, [failing])
        check(failing, {"links": [], "refuses_clients": True, "is_short_of_space": True})
        check(working, {"links": [failing | {"to": "a"}]}, [failing])
        # The original etcd, and its etcdctl.
        check(failing | {"error": None}, {"links": []})
        doctor.return_value = ""
        member.check_links("a")

    def test_permissions_are_restored_without_a_reload_and_not_in_a_shared_directory(self):
        runtime, foreign_key = self.put("runtime.yaml", "same"), self.put("company-key.pem")
        self.stub(shutil, "chown")
        self.stub(Path, "owner", return_value="root")
        self.stub(Path, "group", return_value="etcd")
        self.stub(files.signal, "signal")
        self.stub(machine, "ETC", new=self.directory)
        self.stub(files, "RUNTIME", new=runtime)
        etcdctl = self.stub(machine, "Etcdctl")
        for path, mode in [(self.directory, 0o700), (runtime, 0o600), (foreign_key, 0o600)]:
            path.chmod(mode)
        for is_shared, mode in [(True, 0o700), (False, 0o750)]:
            new = {str(runtime): base64.b64encode(b"same")}
            called = module(files=new, data_dirs=[], adopted_dirs=[], is_shared=is_shared, reload=True)
            self.assertEqual([files.write_files(called)["changed"] for _ in range(2)], [True, False])
            self.assertEqual([path.stat().st_mode & 0o777 for path in (self.directory, runtime, foreign_key)], [mode, 0o640, 0o600])
        etcdctl.assert_not_called()

    def test_refused_reload_brings_back_the_old_files(self):
        runtime = self.put("runtime.yaml", "old")
        self.stub(shutil, "chown")
        self.stub(files.signal, "signal")
        self.stub(machine, "ETC", new=self.directory)
        self.stub(files, "RUNTIME", new=runtime)
        self.stub(machine, "Etcdctl").return_value.side_effect = Refusal("Too small.")
        with self.refusing("keeps its old settings. Too small."):
            new = {str(runtime): base64.b64encode(b"new")}
            files.write_files(module(files=new, data_dirs=[], adopted_dirs=[], is_shared=False, reload=True))
        self.assertEqual(runtime.read_text(), "old")

    def test_paths_that_the_member_cannot_use(self):
        self.stub(paths, "has_user", return_value=False)
        self.stub(paths, "ETC", new=self.directory / "etc")
        self.directory.chmod(0o755)
        closed, shared = self.put("closed/file").parent, self.put("shared/key.pem", "text").parent
        closed.chmod(0o700)
        shared.chmod(0o777)
        for directories, outputs, text in [
            ([f"{closed}/data"], [], "Let it enter"),
            ([f"{closed}/file/data"], [], "is no directory"),
            ([], [f"{self.directory}/logs/audit.log"], "cannot write the file"),
            ([], [str(shared)], "cannot write the file"),
        ]:
            self.assertIn(text, "".join(paths.find_unwritable(directories, outputs)))
        outputs = [f"{shared}/audit.log", f"{self.directory}/data/log", "/var/lib/etcd/new.log"]
        self.assertEqual(list(paths.find_unwritable([f"{self.directory}/data"], outputs)), [])

        given = dict.fromkeys([*paths.PAIRS, *paths.PAIRS.values()], f"{shared}/key.pem") | {"ca": f"{closed}/file", "crl": "/missing"}
        errors = " ".join(paths.find_unusable(given))
        for text in ["/missing is missing", f"cannot read {closed}/file", "has no certificate", "is not the key of"]:
            self.assertIn(text, errors)

    def test_foreign_member_reports_its_own_settings(self):
        rows = [("name", "a", "flag"), ("data-dir", "", "default"), ("max-txn-ops", "128", "default"), ("wal-dir", "wal/", "flag")]
        settings = [{"name": name, "value": value, "source": source} for name, value, source in rows]
        etcdctl = mock.Mock(return_value=json.dumps([{"settings": settings}]))
        self.put("7/environ", "HOME=/\0no_proxy=a\0")
        (self.directory / "7/cwd").symlink_to("/srv")
        self.put("7/cmdline", "docker\0run\0etcd")
        with self.refusing("a script or a container"):
            foreign.describe(7, etcdctl, self.directory)
        self.put("7/cmdline", "/opt/etcd\0")
        self.stub(paths, "has_user", side_effect=[False, True, True])
        with self.refusing("the user etcd is missing"):
            foreign.describe(7, etcdctl, self.directory)
        expected = {"flags": {"name": "a", "data-dir": "/srv/a.etcd", "wal-dir": "/srv/wal"}, "variables": ["no_proxy"]}
        self.assertEqual(foreign.describe(7, etcdctl, self.directory), expected)
        etcdctl.side_effect = Refusal("Unimplemented.")
        with self.refusing("must be retcd's"):
            foreign.describe(7, etcdctl, self.directory)

    def test_wrong_package(self):
        self.stub(install, "run", side_effect=["etcd", "retcd", Refusal("package retcd does not verify: no signature.")])
        for text in ["is the package etcd", "rpm --import"]:
            with self.refusing(text):
                install.install_rpm(Path("retcd.rpm"))

    def test_deb_for_another_architecture_fails_its_trial(self):
        self.stub(install, "run", side_effect=["retcd", "", "arm64", "amd64"])
        with self.refusing("is for arm64"):
            install.try_package(Path("retcd.deb"))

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
