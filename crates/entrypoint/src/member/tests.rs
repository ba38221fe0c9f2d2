use std::fs;

use super::*;

/// Returns a member for this command line and environment, in a container with this root directory.
fn member_in(root: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Result<Member> {
    let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
    let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
    Member::new(arguments, variables, root)
}

fn member(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Member> {
    member_in(Path::new("/nonexistent"), arguments, variables)
}

fn variables(member: &Member) -> Vec<(&str, &str)> {
    member.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

#[test]
fn image_leaves_command_line_and_variables_of_etcd_alone() {
    let given = [("ETCD_CERT_FILE", "/c.pem"), ("ETCD_KEY_FILE", "/k.pem"), ("ETCD_NAME", "a")];
    let member = member(&["--data-dir", "/data"], &given).unwrap();
    assert_eq!(variables(&member), given);
    assert_eq!(member.arguments, ["--data-dir", "/data"]);
    assert!(member.root_password.is_none() && member.removed.is_empty());
}

#[test]
fn image_has_the_defaults_of_bitnami_only_with_its_variables() {
    let yes = ("ALLOW_NONE_AUTHENTICATION", "yes");
    let defaults = member(&[], &[yes]).unwrap();
    assert_eq!(defaults.value("listen-client-urls"), Some("http://0.0.0.0:2379"));
    assert_eq!(defaults.value("advertise-client-urls"), Some("http://127.0.0.1:2379"));
    assert_eq!(defaults.value("data-dir"), Some("/nonexistent/bitnami/etcd/data"));
    assert_eq!(defaults.removed, [yes.0]);

    // A variable next to the flag would be an error in etcd.
    let set = member(&["--data-dir=/data", "-listen-client-urls", "http://a:1"], &[yes]).unwrap();
    assert_eq!(variables(&set), [("ETCD_ADVERTISE_CLIENT_URLS", "http://127.0.0.1:2379")]);
}

#[test]
fn image_needs_a_password_or_leave_to_go_without() {
    for refused in [("ALLOW_NONE_AUTHENTICATION", "no"), ("ETCD_ROOT_PASSWORD", "")] {
        let why = member(&[], &[refused]).unwrap_err().to_string();
        assert!(why.contains("ETCD_ROOT_PASSWORD is empty"), "{why}");
    }
    let member = member(&[], &[("ETCD_ROOT_PASSWORD", "secret")]).unwrap();
    assert_eq!(member.root_password.as_deref(), Some("secret"));
    assert!(!variables(&member).iter().any(|(_, value)| *value == "secret"));
}

#[test]
fn image_reads_variables_from_files() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("password");
    fs::write(&file, "two words\n\n").unwrap();
    let file = file.to_str().unwrap();
    let read = member(&[], &[("ETCD_ROOT_PASSWORD_FILE", file), ("ETCD_NAME_FILE", file)]).unwrap();
    assert_eq!(read.root_password.as_deref(), Some("two words"));
    assert_eq!(read.value("name"), Some("two words"));
    let why = member(&[], &[("ETCD_NAME_FILE", "/nonexistent")]).unwrap_err().to_string();
    assert!(why.contains("ETCD_NAME_FILE, /nonexistent"), "{why}");
}

#[test]
fn image_uses_the_data_and_the_configuration_file_of_bitnami() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join(DATA);
    fs::create_dir_all(&data).unwrap();
    let found = member_in(root.path(), &[], &[]).unwrap();
    assert_eq!(found.value("data-dir"), data.to_str());

    let file = root.path().join(CONFIG_FILE);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "name: a").unwrap();
    let found = member_in(root.path(), &[], &[("ALLOW_NONE_AUTHENTICATION", "yes")]).unwrap();
    assert_eq!(found.arguments, [format!("--config-file={}", file.display())]);
    assert!(variables(&found).is_empty());
    assert!(member_in(root.path(), &[], &[("ETCD_ROOT_PASSWORD", "secret")]).is_err());
}

#[test]
fn image_understands_names_of_configuration_keys() {
    for (key, flag) in [
        ("AUTO_COMPACTION_RETENTION", "auto-compaction-retention"),
        ("CERT_FILE", "cert-file"),
        ("CLIENT_CERT_FILE", "cert-file"),
        ("CLIENT_CLIENT_CERT_FILE", "client-cert-file"),
        ("CLIENT_TRUSTED_CA_FILE", "trusted-ca-file"),
        ("CLIENT_CERT_AUTH", "client-cert-auth"),
        ("CLIENT_CLIENT_CERT_AUTH", "client-cert-auth"),
        ("CLIENT_CRL_FILE", "client-crl-file"),
        ("CLIENT_ALLOWED_CN", "client-cert-allowed-cn"),
        ("CLIENT_CERT_ALLOWED_CN", "client-cert-allowed-cn"),
        ("CLIENT_ALLOWED_HOSTNAME", "client-cert-allowed-hostname"),
        ("CLIENT_CERT_ALLOWED_HOSTNAME", "client-cert-allowed-hostname"),
        ("PEER_CERT_FILE", "peer-cert-file"),
        ("PEER_CRL_FILE", "peer-crl-file"),
        ("PEER_ALLOWED_CN", "peer-cert-allowed-cn"),
        ("PEER_CERT_ALLOWED_CN", "peer-cert-allowed-cn"),
        ("PEER_ALLOWED_HOSTNAME", "peer-cert-allowed-hostname"),
    ] {
        let member = member(&[], &[(&format!("ETCD_CFG_{key}"), "value")]).unwrap();
        assert_eq!(variables(&member), [(variable_of(flag).as_str(), "value")], "{key}");
    }
}

#[test]
fn empty_cfg_variable_sets_nothing() {
    let given = [("ETCD_CFG_NAME", ""), ("ETCD_NAME", "a"), ("ETCD_CFG_DATA_DIR", "")];
    let member = member(&["--data-dir=/data"], &given).unwrap();
    assert_eq!(variables(&member), [("ETCD_NAME", "a")]);
}

#[test]
fn cfg_variable_without_effect_is_reported_and_refused_if_it_restricts_access() {
    let file = ["--config-file=/etcd.yaml"];
    for key in ["CLIENT_CERT_AUTH", "CLIENT_CRL_FILE", "PEER_ALLOWED_CN", "LISTEN_CLIENT_URLS"] {
        let why = member(&file, &[(&format!("ETCD_CFG_{key}"), "x")]).unwrap_err().to_string();
        assert!(why.contains(key) && why.contains("into /etcd.yaml"), "{why}");
    }
    let notes = member(&file, &[("ETCD_CFG_LOG_LEVEL", "debug")]).unwrap().notes;
    assert!(notes[0].starts_with("ETCD_CFG_LOG_LEVEL has no effect"), "{notes:?}");

    let twice = [("ETCD_CFG_CERT_FILE", "/a"), ("ETCD_CFG_CLIENT_CERT_FILE", "/b")];
    let notes = member(&[], &twice).unwrap().notes;
    assert!(notes[0].contains("CLIENT_CERT_FILE overrides ETCD_CFG_CERT_FILE"), "{notes:?}");
}

#[test]
fn image_requires_authentication_on_every_member() {
    for (name, is_first) in [("a", true), ("b", false)] {
        let given = [
            ("ETCD_ROOT_PASSWORD", "secret"),
            ("ETCD_NAME", name),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "https://a:7"),
            ("ETCD_INITIAL_CLUSTER", "a,b"),
        ];
        let member = member(&[], &given).unwrap();
        assert_eq!(member.value("initial-cluster"), Some("a=https://a:7,b=https://b:7"));
        assert_eq!(
            (member.root_password.as_deref(), member.is_first()),
            (Some("secret"), is_first)
        );
    }
}

#[test]
fn image_restores_a_snapshot_for_new_members_only() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().to_str().unwrap();
    let data = root.path().join("data");
    let given = [
        ("ETCD_START_FROM_SNAPSHOT", "yes"),
        ("ETCD_INIT_SNAPSHOTS_DIR", folder),
        ("ETCD_INIT_SNAPSHOT_FILENAME", "db"),
        ("ETCD_DATA_DIR", data.to_str().unwrap()),
    ];
    assert!(member(&[], &given).unwrap_err().to_string().contains("does not exist"));
    fs::write(root.path().join("db"), "").unwrap();
    assert_eq!(member(&[], &given).unwrap().snapshot, Some(root.path().join("db")));
    fs::create_dir_all(data.join("member/snap")).unwrap();
    assert!(member(&[], &given).unwrap().snapshot.is_some(), "a refused start left empty folders");
    write_data(&data);
    assert_eq!(member(&[], &given).unwrap().snapshot, None);
    let data = data.display();
    for spelling in [format!("{data}\r"), format!("\"{data}\" "), format!("{folder}\r/data")] {
        let given = [given[0], given[1], given[2], ("ETCD_DATA_DIR", &spelling)];
        assert_eq!(member(&[], &given).unwrap().snapshot, None, "{spelling:?}");
    }
}

fn write_data(data: &Path) {
    fs::create_dir_all(data.join("member/snap")).unwrap();
    fs::write(data.join("member/snap/db"), "").unwrap();
}

#[test]
fn existing_data_is_found_in_the_named_directory_or_in_that_of_bitnami() {
    let root = tempfile::tempdir().unwrap();
    let (bitnami, named) = (root.path().join(DATA), root.path().join("named"));
    let variable = ("ETCD_DATA_DIR", named.to_str().unwrap());
    let chosen = |variables: &[_]| member_in(root.path(), &[], variables).map(|m| m.data_dir());
    fs::create_dir_all(&bitnami).unwrap();
    assert_eq!(chosen(&[variable]).unwrap(), named);
    write_data(&bitnami);
    assert_eq!(chosen(&[variable]).unwrap(), bitnami);

    std::os::unix::fs::symlink(&bitnami, &named).unwrap();
    assert_eq!(chosen(&[variable]).unwrap(), named, "two names of one directory");
    fs::remove_file(&named).unwrap();

    write_data(&named);
    let why = chosen(&[variable]).unwrap_err().to_string();
    assert!(why.starts_with("both ") && why.contains(variable.1) && why.contains(DATA), "{why}");
    assert_eq!(chosen(&[variable, ("ETCD_CFG_DATA_DIR", variable.1)]).unwrap(), named);
    fs::remove_dir_all(&bitnami).unwrap();
    assert_eq!(chosen(&[variable]).unwrap(), named);
}

#[test]
fn password_is_taken_whole_except_for_a_bom_and_a_line_end() {
    for (given, expected) in
        [(" a b ", " a b "), ("secret\n", "secret"), ("\u{feff}a b\r\n", "a b")]
    {
        let member = member(&[], &[("ETCD_ROOT_PASSWORD", given)]).unwrap();
        assert_eq!(member.root_password.as_deref(), Some(expected));
    }
    let blank = [("ETCD_ROOT_PASSWORD", "\n"), ("ALLOW_NONE_AUTHENTICATION", "yes")];
    assert!(member(&[], &blank).unwrap_err().to_string().contains("is empty"));
}

#[test]
fn variable_of_the_image_that_is_not_utf8_is_refused() {
    use std::os::unix::ffi::OsStringExt as _;
    for name in ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE", "ETCD_CFG_CLIENT_CRL_FILE"] {
        let variables = [(name.into(), OsString::from_vec(vec![0xff]))].into_iter();
        let why = Member::new(Vec::new(), variables, Path::new("/nonexistent")).unwrap_err();
        assert_eq!(why.to_string(), format!("{name} is not valid UTF-8"));
    }
}

#[test]
fn added_member_joins_unless_its_settings_say_new() {
    let mut added = member(&[], &[]).unwrap();
    added.join_existing_cluster().unwrap();
    assert_eq!(added.value("initial-cluster-state"), Some("existing"));
    assert!(
        member(&["--initial-cluster-state=new"], &[]).unwrap().join_existing_cluster().is_err()
    );
}

#[test]
fn image_says_which_variables_have_no_effect() {
    let member = member(&[], &[("ETCD_DISASTER_RECOVERY", "yes"), ("ETCD_ON_K8S", "no")]).unwrap();
    assert_eq!(member.notes.len(), 1);
    assert!(member.notes[0].starts_with("ETCD_DISASTER_RECOVERY has no effect"));
}

#[test]
fn image_says_that_it_restores_nothing_next_to_a_configuration_file() {
    let member = member(&["--config-file=a"], &[("ETCD_START_FROM_SNAPSHOT", "yes")]).unwrap();
    assert!(member.notes[0].starts_with("ETCD_START_FROM_SNAPSHOT has no effect"));
}

#[test]
fn image_gives_the_password_of_root_to_auto_join() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "secret\n").unwrap();
    let path = file.path().to_str().unwrap();
    let from_file =
        member(&["--auto-join", "--name=a"], &[("ETCD_ROOT_PASSWORD_FILE", path)]).unwrap();
    assert_eq!(from_file.value("auto-join-password-file"), Some(path));
    assert!(!variables(&from_file).iter().any(|(_, value)| *value == "secret"));

    let plain = [("ETCD_ROOT_PASSWORD", "secret"), ("ETCD_AUTO_JOIN", "true")];
    assert_eq!(member(&[], &plain).unwrap().value("auto-join-password"), Some("secret"));
    assert_eq!(member(&["--auto-join-user=a"], &plain).unwrap().value("auto-join-password"), None);
    let off = member(&["--auto-join=false", "--auto-join-after-removal"], &plain[..1]).unwrap();
    assert!(off.auto_join.is_none() && off.value("auto-join-password").is_none());
}

#[test]
fn image_restores_a_backup_only_with_auto_join() {
    let given = [
        ("ETCD_RESTORE_URL", "s3://b/p"),
        ("ETCD_RESTORE_TO_REVISION", "7"),
        ("ETCD_RESTORE_TO_TIME", ""),
        ("ETCD_RESTORE_S3_REGION", "here"),
        ("ETCD_BACKUP_S3_REGION", "there"),
        ("ETCD_BACKUP_S3_ENDPOINT", "http://s3:1"),
    ];
    assert!(member(&[], &given).unwrap_err().to_string().contains("needs ETCD_AUTO_JOIN"));
    let member = member(&["--auto-join"], &given).unwrap();
    let planned = &member.auto_join.as_ref().unwrap().planned;
    assert_eq!(*planned, [("RETCD_PLANNED_RESTORE_URL", "s3://b/p".to_owned())]);
    assert_eq!(member.removed.len(), 4);
    assert_eq!(
        member.auto_join.unwrap().backup.unwrap().unwrap(),
        ["s3://b/p", "--to-revision=7", "--s3-endpoint=http://s3:1", "--s3-region=here"]
    );
}

#[test]
fn image_needs_the_name_of_the_snapshot_only_to_bootstrap() {
    let given = [("ETCD_START_FROM_SNAPSHOT", "yes"), ("ETCD_INIT_SNAPSHOT_FILENAME", "")];
    let member = member(&["--auto-join"], &given).unwrap();
    assert!(member.auto_join.unwrap().backup.unwrap().is_err());
}

#[test]
fn chart_warnings_are_logged() {
    let warned = member(&[], &[("RETCD_CHART_WARNINGS", "first\nsecond")]).unwrap();
    assert_eq!(warned.notes, ["first", "second"]);
}

#[test]
fn unknown_restore_variable_prevents_only_the_bootstrap() {
    let service_links = [("ETCD_RESTORE_SERVICE_HOST", "a"), ("ETCD_RESTORE_PORT_2379_TCP", "b")];
    assert!(member(&["--auto-join"], &service_links).unwrap().auto_join.unwrap().backup.is_none());
    let given = [("ETCD_RESTORE_URL", "/backups"), ("ETCD_RESTORE_TIME", "@1")];
    let member = member(&["--auto-join"], &given).unwrap();
    let error = member.auto_join.unwrap().backup.unwrap().unwrap_err().to_string();
    assert!(error.starts_with("ETCD_RESTORE_TIME is unknown"), "{error}");
    assert_eq!(member.notes, [error]);
}
