//! The search on a whole machine, and the unit that its systemd has loaded.

use std::fs;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

const OWN: &str = "/etc/systemd/system/etcd.service";
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/etcd.service";
const UNUSED: &str = "[Service]\nExecStart=/opt/etcd --data-dir ROOT/data";
const USED: &str = "[Service]\nExecStart=/opt/etcd --data-dir /a --initial-advertise-peer-urls http://127.0.0.9:2380";

pub(super) struct Machine {
    pub(super) host: Host,
    _root: TempDir,
}

impl Machine {
    /// Creates these files, in which `ROOT` stands for the machine's root. A text `-> PATH` gives a link.
    pub(super) fn new(files: &[(&str, &str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let host =
            Host { root: root.path().into(), is_in_pod: false, systemctl: Box::new(|_| None) };
        let machine = Self { host, _root: root };
        for (path, text) in files {
            let (path, text) = (machine.host.path(path), machine.with_root(text));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match text.strip_prefix("-> ") {
                Some(target) => symlink(machine.host.path(target), path).unwrap(),
                None => fs::write(path, text).unwrap(),
            }
        }
        machine
    }

    /// Lets a systemd run, which shows these properties of any unit.
    fn with_systemd(mut self, properties: &str) -> Self {
        fs::create_dir_all(self.host.path("/run/systemd/system")).unwrap();
        let unit =
            self.with_root(&format!("{properties}\nLoadState=loaded\nFragmentPath=ROOT{OWN}\n"));
        self.host.systemctl = Box::new(move |arguments| {
            let is_unit = arguments.contains(&"--");
            Some(if is_unit { unit.clone() } else { "ETCD_MAX_WALS=9\n".to_owned() })
        });
        self
    }

    fn with_root(&self, text: &str) -> String {
        text.replace("ROOT", self.host.root.to_str().unwrap())
    }

    fn find(&self) -> Result<Installed, NotFound> {
        Installed::find_on(&self.host)
    }
}

#[test]
fn only_the_package_unit_without_any_sign_of_use_is_unused() {
    let clients = format!("{UNUSED} --advertise-client-urls http://127.0.0.9:2379");
    let backups = format!("{UNUSED} --backup-url /backups");
    for (files, is_found) in [
        (&[(OWN, UNUSED)][..], false),
        (&[(OWN, USED)], true),
        (&[(OWN, &clients)], true),
        (&[(OWN, &backups)], true),
        (&[(OWN, UNUSED), ("/data/member/file", "")], true),
        (&[(OWN, UNUSED), (ENABLED, "")], true),
        (&[("/etc/etcd/etcd.yml", "data-dir: ROOT/data")], true),
    ] {
        match Machine::new(files).find() {
            Ok(_) => assert!(is_found, "{files:?}"),
            Err(error) => assert!(!is_found && matches!(error, NotFound::Unused(_)), "{error}"),
        }
    }
}

#[test]
fn pod_is_named_as_the_cause_only_without_a_member() {
    let mut empty = Machine::new(&[]);
    assert!(matches!(empty.find(), Err(NotFound::Nowhere)));
    empty.host.is_in_pod = true;
    assert!(matches!(empty.find(), Err(NotFound::InPod)));
    let mut configured = Machine::new(&[(OWN, USED)]);
    configured.host.is_in_pod = true;
    assert!(configured.find().is_ok());
}

#[test]
fn second_unit_counts_only_if_it_runs_a_member() {
    const OTHER: &str = "/etc/systemd/system/etcd-events.service";
    const OTHER_ENABLED: &str = "/etc/systemd/system/multi-user.target.wants/etcd-events.service";
    const TEMPLATE: &str = "/etc/systemd/system/etcd@.service";
    const INSTANCE: &str = "/etc/systemd/system/multi-user.target.wants/etcd@b.service";
    let second = &*USED.replace("/a", "/b");
    let container = &*second.replace("/opt/etcd", "/usr/bin/docker run -v /b:/b r/etcd:3 etcd");
    let client = "[Service]\nExecStart=/usr/bin/docker run -v /b:/b r/etcd:3 etcd --data-dir /b";
    let wrapped = &*second.replace("/opt/etcd", "/opt/wrapper /opt/etcd");
    let proxy = "[Service]\nExecStart=/opt/etcd grpc-proxy start";
    for (files, counts) in [
        (&[(OTHER, second)][..], true),
        (&[(OTHER, container), (OTHER_ENABLED, "")], true),
        (&[(TEMPLATE, second), (INSTANCE, &format!("-> {TEMPLATE}"))], true),
        (&[("/opt/etcd-events.service", second), (OTHER, "-> /opt/etcd-events.service")], true),
        (&[(OTHER, &format!("# unclear \\\n{second}"))], true),
        (&[(TEMPLATE, second)], false),
        (&[(OTHER, container)], false),
        (&[(OTHER, client), (OTHER_ENABLED, "")], false),
        (&[(OTHER, wrapped), (OTHER_ENABLED, "")], true),
        (&[(OTHER, proxy)], false),
        (&[("/opt/unit", second), (OTHER, "-> /opt/unit")], false),
        (&[("/etc/systemd/system/other.service", second)], false),
    ] {
        let machine = Machine::new(&[&[(OWN, USED), (ENABLED, "")], files].concat());
        assert_eq!(member_units(&machine.host).len(), 1 + usize::from(counts), "{files:?}");
    }

    let script = "[Service]\nExecStart=/opt/start-member.sh";
    let beside_disabled_unit = Machine::new(&[(OWN, USED), (OTHER, script), (OTHER_ENABLED, "")]);
    assert_eq!(member_units(&beside_disabled_unit.host).len(), 2);
}

#[test]
fn unit_is_read_from_the_files_that_systemd_names() {
    let files = [
        (OWN, "[Service]\nEnvironmentFile=ROOT/%p.env\nExecStart=/opt/etcd --name 'a b'"),
        (ENABLED, ""),
        ("/main.env", "ETCD_SNAPSHOT_COUNT=7"),
        ("/elsewhere.conf", "[Service]\nWorkingDirectory=/srv"),
    ];
    // As systemd 237 prints them. They must not count.
    let old = "EnvironmentFile=/other (ignore_errors=no)\nEnvironment=[unprintable]\nBindPaths=[unprintable]";
    let properties = format!("Id=main.service\nDropInPaths=ROOT/elsewhere.conf\n{old}");
    let member = Machine::new(&files).with_systemd(&properties).find().unwrap();
    assert_eq!(member.config.data_dir, Path::new("/srv/a b.etcd"));
    assert_eq!(member.variables["ETCD_SNAPSHOT_COUNT"], "7");
    assert_eq!(member.variables["ETCD_MAX_WALS"], "9");
    assert!(member.is_exact && !member.needs_reload);
}

#[test]
fn drop_ins_of_a_prefix_count_without_systemd() {
    let drop_in = "[Service]\nEnvironment=ETCD_DATA_DIR=/srv/%j";
    let machine = Machine::new(&[
        ("/etcd-main.service", "[Service]\nExecStart=/opt/etcd"),
        ("/etcd-.service.d/disk.conf", drop_in),
    ]);
    let member = Installed::read_on(&machine.host, &machine.host.path("/etcd-main.service"));
    assert_eq!(member.unwrap().config.data_dir, Path::new("/srv/main"));
}

#[test]
fn changed_unit_needs_a_reload_even_if_a_drop_in_is_gone() {
    let machine = Machine::new(&[(OWN, USED)])
        .with_systemd("NeedDaemonReload=yes\nDropInPaths=ROOT/gone.conf");
    assert!(machine.find().unwrap().needs_reload);
}

#[test]
fn new_drop_in_needs_a_reload_although_systemd_says_no() {
    let (own, of_all) = (format!("{OWN}.d/disk.conf"), "/etc/systemd/system/service.d/disk.conf");
    for (drop_in, loaded, needs_reload) in
        [(&*own, "", true), (&own, &format!("ROOT{own}"), false), (of_all, "", false)]
    {
        let machine = Machine::new(&[(OWN, USED), (drop_in, "[Service]\nNice=1")])
            .with_systemd(&format!("NeedDaemonReload=no\nDropInPaths={loaded}"));
        assert_eq!(machine.find().unwrap().needs_reload, needs_reload, "{drop_in} {loaded}");
    }
}

#[test]
fn unit_is_refused_if_a_wildcard_names_its_environment_files() {
    let machine = Machine::new(&[(OWN, &format!("{USED}\nEnvironmentFile=-/etc/etcd.d/*.env"))]);
    let refusal = machine.find().err().unwrap().to_string();
    assert!(refusal.contains("wildcard") && refusal.contains("--settings"), "{refusal}");
}

#[test]
fn unit_is_not_exact_if_systemd_does_not_answer() {
    let machine = Machine::new(&[(OWN, USED), ("/run/systemd/system/file", "")]);
    assert!(!machine.find().unwrap().is_exact);
}

#[test]
fn lines_that_versions_of_systemd_read_differently_are_refused() {
    for (more, settings, cause) in [
        ("", "# old \\\nETCD_NAME=a", "settings, line 1: a comment ends with a backslash"),
        ("# old \\\nUser=etcd", "", "etcd.service, line 4: a comment ends with a backslash"),
        ("", "\u{feff}ETCD_NAME=a", "has a BOM before a setting"),
        (".include /other", "", "etcd.service, line 4: only old versions"),
        (
            "",
            "ETCD_WAL_DIR=\"/a\\b\"",
            "--wal-dir has a variable, a command, a comment or a backslash",
        ),
    ] {
        let unit = format!("{USED}\nEnvironmentFile=ROOT/settings\n{more}");
        let error = Machine::new(&[(OWN, &unit), ("/settings", settings)]).find().err().unwrap();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[test]
fn file_that_systemd_does_not_use_is_refused_or_not_exact() {
    let hidden = "/lib/systemd/system/etcd.service";
    let machine =
        Machine::new(&[(OWN, USED), (hidden, USED), ("/copy/etcd.service", USED)]).with_systemd("");
    let read = |path| Installed::read_on(&machine.host, &machine.host.path(path));
    assert!(read(hidden).err().unwrap().to_string().contains("systemd uses"));
    let copy = read("/copy/etcd.service").unwrap();
    assert_eq!((copy.is_exact, &*copy.config.data_dir), (false, Path::new("/a")));
}

#[test]
fn unit_that_systemd_does_not_know_is_read_from_its_files() {
    let machine =
        Machine::new(&[(OWN, USED)]).with_systemd("LoadState=not-found\nDropInPaths=/missing");
    assert_eq!(machine.find().unwrap().config.data_dir, Path::new("/a"));
}

#[test]
fn script_with_the_name_of_the_binary_is_refused() {
    for (program, is_read) in [("#!/bin/sh", false), ("\x7fELF", true)] {
        let unit = USED.replace("/opt/etcd", "ROOT/etcd");
        let member = Machine::new(&[(OWN, &unit), ("/etcd", program)]).find();
        assert_eq!(member.is_ok(), is_read, "{program}");
    }
}

#[test]
fn line_that_systemd_ignores_in_an_environment_file_is_a_doubt() {
    let unit = format!("{USED} $MORE\nEnvironmentFile=ROOT/settings");
    for (settings, doubts) in [
        ("ETCD_NAME=a\nMORE=\"--auto-tls \\\n--peer-auto-tls\"", 0),
        ("ETCD_NAME=a", 0),
        ("ETCD_NAME=a\n--auto-tls", 1),
        ("ETCD_NAME=a\nETCD_AUTO_TLS true", 1),
    ] {
        let member = Machine::new(&[(OWN, &unit), ("/settings", settings)]).find().unwrap();
        assert_eq!(member.doubts.len(), doubts, "{settings}: {:?}", member.doubts);
    }
}

#[test]
fn commands_for_a_unit_follow_its_state() {
    let member = Machine::new(&[(OWN, USED)]).find().unwrap();
    assert_eq!(member.start_command(), "systemctl enable --now etcd");
    assert_eq!(member.reload_command(), Some("systemctl daemon-reload"));
    assert_eq!(member.log_command(), "journalctl -u etcd -n 30 --no-pager");
    assert!(!member.is_pod_being_stopped());

    let unit = "[Service]\nEnvironmentFile=ROOT/settings\nExecStart=/opt/etcd";
    let files = [(OWN, unit), (ENABLED, ""), ("/settings", "ETCD_DATA_DIR=/a")];
    let member = Machine::new(&files).find().unwrap();
    assert_eq!(member.start_command(), "systemctl start etcd");
    assert_eq!(member.reload_command(), None);
}

#[test]
fn commands_for_a_pod_follow_the_place_of_its_manifest() {
    let mut member = Machine::new(&[("/etc/kubernetes/etcd.yaml", POD)]).find().unwrap();
    assert_eq!(member.reload_command(), None);
    member.file = "/etc/kubernetes/etcd.yaml".into();
    assert_eq!(member.start_command(), "mv /etc/kubernetes/etcd.yaml /etc/kubernetes/manifests/");
    member.file = "/etc/kubernetes/manifests/etcd.yaml".into();
    assert_eq!(member.start_command(), "systemctl restart kubelet");
}

#[test]
fn member_without_a_supervisor_gets_instructions_for_where_the_command_runs() {
    let mut machine = Machine::new(&[("/etc/etcd/etcd.yml", "data-dir: /a")]);
    for is_in_pod in [false, true] {
        machine.host.is_in_pod = is_in_pod;
        let member = machine.find().unwrap();
        for instruction in [member.stop_command(), member.start_command()] {
            assert_eq!(instruction.contains("StatefulSet"), is_in_pod, "{instruction}");
        }
    }
}
