mod host;

use super::*;
use host::Machine;

const POD: &str = "\
spec:
  securityContext: {runAsUser: 1001}
  containers:
  - name: etcd
    command: [etcd, --name=node, --data-dir=/var/lib/etcd, '--initial-advertise-peer-urls=http://127.0.0.9:2380', --backup-url=/backups/a]
    volumeMounts:
    - {name: data, mountPath: /var/lib/etcd}
    - {name: backups, mountPath: /backups}
  volumes:
  - {name: data, hostPath: {path: /srv/restored}}
  - {name: backups, hostPath: {path: /mnt/share}}
";

/// Writes each text into a file, and chooses among them. `DIR` stands for their directory, which also has `etcd.yml`.
fn choose(texts: &[&str]) -> Result<Installed, String> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("etcd.yml"), "name: a\ndata-dir: relative\n").unwrap();
    let mut files = Vec::new();
    for (number, text) in texts.iter().enumerate() {
        files.push(dir.path().join(format!("etcd{number}.service")));
        let text = text.replace("DIR/", &format!("{}/", dir.path().display()));
        std::fs::write(&files[number], text).unwrap();
    }
    // A single file is read as if the user had named it.
    let host = Machine::new(&[]).host;
    let found = match &files[..] {
        [file] => Installed::read_on(&host, file),
        _ => Installed::choose(&host, &files),
    };
    found.map_err(|error| error.to_string())
}

#[test]
fn data_directory_is_the_one_that_the_member_would_open() {
    for (text, expected) in [
        (POD, "/srv/restored"),
        ("[Service]\nWorkingDirectory=/srv\nExecStart=/usr/bin/etcd --name a", "/srv/a.etcd"),
        (
            "[Service]\nWorkingDirectory=/srv\nExecStart=/usr/bin/etcd --config-file DIR/etcd.yml",
            "/srv/relative",
        ),
        ("[Service]\nExecStart=/usr/bin/ionice -c2 -n 0 /opt/etcd --data-dir /srv/a", "/srv/a"),
        ("[Service]\nEnvironment=\"ETCD_DATA_DIR=/srv/a b\"\nExecStart=/opt/etcd", "/srv/a b"),
        ("data-dir: /srv/a\n", "/srv/a"),
        ("ETCD_DATA_DIR=/srv/a\n", "/srv/a"),
    ] {
        assert_eq!(choose(&[text]).unwrap().config.data_dir, Path::new(expected), "{text}");
    }
}

#[test]
fn data_directory_is_never_guessed() {
    for text in [
        &POD.replace("hostPath: {path: /srv/restored}", "emptyDir: {}"),
        "[Service]\nExecStart=/opt/wrapper",
        "[Service]\nExecStart=/usr/bin/etcd --data-dir ${STATE_DIRECTORY}",
        "[Service]\nExecStart=/usr/bin/docker run -v named:/d r/etcd:3 etcd --data-dir /d",
        "[Service]\nUser=etcd\nExecStart=/usr/bin/etcd --data-dir ${HOME}/data",
        "services:\n  etcd:\n    command: etcd --data-dir /var/lib/etcd\n",
        "[Service]\nExecStart=/usr/bin/docker run -v /d:/d r/etcd:3 /opt/etcd --data-dir /d",
        "[Service]\nEnvironment=ETCD_DATA_DIR=/d\nExecStart=/opt/wrapper",
        "[Service]\nEnvironment=ETCD_DATA_DIR=/d\nExecStart=/opt/etcd %h",
        "[Service]\nExecStart=/usr/bin/nice /opt/wrapper /opt/etcd --data-dir /d",
        "[Service]\nExecStart=/bin/sh -c '. /env; /opt/etcd --data-dir /d'",
        "[Service]\nExecStart=/bin/sh -c '/opt/etcd --data-dir /d*'",
        "[Service]\nExecStart=/bin/sh -c 'etcd --data-dir /d'",
        "[Service]\nExecStart=/bin/sh -x '/opt/etcd --data-dir /d'",
        &POD.replace("command: [etcd,", "command: [/start,"),
        &POD.replace("command: [etcd,", "args: [/start,"),
        "#!/bin/sh\nETCD_DATA_DIR=/d\n",
        "ETCD_DATA_DIR=/d\netcd --data-dir /other\n",
        "ETCD_DATA_DIR=/d # comment\n",
        "ETCD_DATA_DIR=/d\nDAEMON_ARGS=$MORE\n",
        "ETCD_NAME=a\n",
        "",
    ] {
        let error = choose(&[text]).err().unwrap();
        assert!(error.ends_with("as --settings"), "{text}: {error}");
    }
}

#[test]
fn unit_of_a_script_beside_the_member_is_refused_with_the_flag_that_selects_the_member() {
    let unit = "[Service]\nExecStart=/usr/bin/etcd --data-dir DIR/data";
    let error = choose(&[unit, "[Service]\nExecStart=/opt/backup.sh"]).err().unwrap();
    let flag = error.lines().find(|line| line.starts_with("  --settings "));
    assert!(flag.is_some_and(|flag| flag.ends_with("etcd0.service")), "{error}");
}

#[test]
fn unused_unit_gives_way_to_a_pod_but_a_second_member_does_not() {
    let unit = "[Service]\nExecStart=/usr/bin/etcd --data-dir DIR/data";
    let member = choose(&[unit, POD]).unwrap();
    assert_eq!(member.user.as_deref(), Some("1001"));
    assert_eq!(member.setting("name", "a"), "--name=a");
    assert_eq!(member.config.backup.unwrap().url, "/mnt/share/a");

    let configured = format!("{unit} --initial-advertise-peer-urls http://127.0.0.9:2382");
    let error = choose(&[&configured, POD]).err().unwrap();
    assert_eq!(error.matches("--settings").count(), 2, "{error}");
}

#[test]
fn unused_unit_is_no_member() {
    let unit = "[Service]\nExecStart=/usr/bin/etcd --data-dir DIR/data";
    assert!(choose(&[unit, unit]).err().unwrap().contains("is not configured or enabled"));
}

#[test]
fn only_a_direct_start_is_exact_and_only_the_hosts_binary_is_named() {
    let binary = || Runs::Binary("/opt/etcd".into());
    let image = || Runs::Image("r/etcd:3".to_owned());
    for (text, is_exact, runs) in [
        ("[Service]\nExecStart=/opt/etcd --data-dir /d", true, binary()),
        ("[Service]\nPrivateTmp=yes\nExecStart=/opt/etcd --data-dir /tmp/d", false, binary()),
        ("[Service]\nRootDirectory=/jail\nExecStart=/opt/etcd --data-dir /d", false, Runs::Unknown),
        (
            "[Service]\nExecStart=/bin/sh -c 'GOMAXPROCS=$(nproc) /opt/etcd --data-dir /d'",
            true,
            binary(),
        ),
        (&POD.replace("    command:", "    image: r/etcd:3\n    command:"), true, image()),
        ("ETCD_DATA_DIR=/d\n", false, Runs::Unknown),
        ("[Service]\nPrivateTmp=yes\nExecStart=/opt/etcd --data-dir /d", true, binary()),
        ("[Service]\nExecStart=/opt/etcd --data-dir /tmp/d", true, binary()),
        ("[Service]\nExecStartPre=/opt/pre\nExecStart=/opt/etcd --data-dir /d", true, binary()),
        ("[Service]\nExecStartPre=/opt/pre\nExecStart=/opt/etcd", false, binary()),
        ("[Service]\nExecStart=/opt/etcd", true, binary()),
        ("[Service]\nEnvironmentFile=-DIR/no\nExecStart=/opt/etcd --data-dir /d", true, binary()),
        (
            "[Service]\nEnvironmentFile=-/run/no/no\nExecStart=/opt/etcd --data-dir /d",
            false,
            binary(),
        ),
    ] {
        let member = choose(&[text]).unwrap();
        assert_eq!((member.is_exact, member.runs), (is_exact, runs), "{text}");
    }
}

#[test]
fn steps_name_the_members_own_manifest() {
    let member = choose(&[POD]).unwrap();
    assert_eq!(
        member.stop_command(),
        "mv /etc/kubernetes/manifests/etcd0.service /etc/kubernetes/"
    );
    assert!(member.start_after_stop_command().starts_with("mv /etc/kubernetes/etcd0.service "));
}

#[test]
fn only_an_optional_environment_file_may_be_missing() {
    for file in ["DIR/missing", "-DIR/etcd.yml/below-a-file"] {
        let unit = format!("[Service]\nEnvironmentFile={file}\nExecStart=/opt/etcd --data-dir /d");
        assert!(choose(&[&unit]).err().unwrap().starts_with("read "), "{file}");
    }
}

#[test]
fn variable_that_systemd_does_not_set_is_empty() {
    let member = choose(&["[Service]\nExecStart=/opt/etcd --data-dir /d${SUFFIX}"]).unwrap();
    assert_eq!(member.config.data_dir, Path::new("/d"));
}

#[test]
fn dynamic_user_does_not_get_the_files() {
    for (lines, user) in [("User=etcd", Some("etcd")), ("User=etcd\nDynamicUser=yes", None)] {
        let unit = format!("[Service]\n{lines}\nExecStart=/opt/etcd --data-dir /d");
        assert_eq!(choose(&[&unit]).unwrap().user.as_deref(), user);
    }
}
