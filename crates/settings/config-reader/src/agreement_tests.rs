//! Changes each setting on one member of two, and runs the checks of `etcdctl doctor`.

use config::flag::Agreement;
use config::shared;
use diagnosis::{Check, Cluster, Facts, Member};

use crate::table::{FLAGS, Flag, Kind, find};

/// Returns the flag with a valid value that is not its default.
fn changed(flag: &Flag) -> String {
    let value = match (flag.name, flag.kind) {
        ("election-timeout", _) => "2000",
        ("auth-token", _) => "jwt,sign-method=HS256,priv-key=secret",
        ("backup-recipient", _) => "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p",
        ("backup-s3-addressing-style", _) => "virtual",
        ("listen-client-urls" | "listen-peer-urls", _) => "http://0.0.0.0:7",
        ("backup-url", _) => "s3://bucket/prefix",
        ("backup-s3-endpoint" | "cors", _) => "http://a.example:7",
        ("cipher-suites", _) => "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ("feature-gates", _) => "InitialCorruptCheck=true",
        ("log-format", _) => "console",
        ("log-level", _) => "warn",
        ("rate-limits", _) => "user:secret=7",
        ("tls-min-version", _) => "TLS1.3",
        ("tls-max-version", _) => "TLS1.2",
        (name, _) if name.ends_with("-json") => "{}",
        (name, Kind::Text) if name.ends_with("-interval") => "7s",
        (_, Kind::Duration) => "7s",
        (_, Kind::Bool) if flag.default == "true" => "false",
        (_, Kind::Bool) => "true",
        (_, Kind::OneOf(words)) => words[1],
        _ if flag.secret.is_some() => "secret",
        _ => "7",
    };
    format!("--{}={value}", flag.name)
}

/// Returns the warnings and the notes about two members with these arguments.
fn differences(arguments: [Vec<String>; 2]) -> (Vec<String>, Vec<String>) {
    let members = arguments.map(|arguments| {
        let config = crate::read(&arguments, &[]).unwrap().config;
        let [settings, minor_settings] = [Agreement::Expected, Agreement::Optional]
            .map(|agreement| shared::settings(&config, agreement));
        let facts = Facts { settings, minor_settings, ..Facts::default() };
        assert!(!format!("{facts:?}").contains("secret"), "{facts:?}");
        Member { facts: Some(facts), ..Member::default() }
    });
    let diagnosis = diagnosis::diagnose(&Cluster { members: members.into(), ..Cluster::default() });
    let findings =
        diagnosis.findings.into_iter().filter(|found| found.check == Check::DifferentSettings);
    (findings.map(|found| found.summary).collect(), diagnosis.notes)
}

#[test]
fn doctor_reports_each_setting_unless_its_declaration_opts_out() {
    for flag in FLAGS.iter().filter(|flag| flag.agreement != Agreement::Unchecked) {
        let mut both = vec![
            "--log-outputs=file".to_owned(),
            "--advertise-client-urls=http://a:1".to_owned(),
            "--auto-join-password=secret".to_owned(),
        ];
        both.extend(flag.needs.and_then(find).map(changed));
        let (warnings, notes) = differences([both.clone(), [both, vec![changed(flag)]].concat()]);
        let (reported, other) = if flag.agreement == Agreement::Expected {
            (warnings, notes)
        } else {
            (notes, warnings)
        };
        let is_named =
            matches!(&reported[..], [one] if one.starts_with(&format!("--{} ", flag.name)));
        assert!(is_named && other.is_empty(), "{}: {reported:?} {other:?}", flag.name);
    }
}

#[test]
fn other_spellings_and_settings_of_one_member_are_no_difference() {
    let arguments = [
        "--name=a --backup-url=/b --backup-interval=1h --auto-compaction-retention=1 --peer-cert-allowed-cn=a,b --host-whitelist=a",
        "--name=b --backup-url=/b/ --backup-interval=60m --auto-compaction-retention=1h --peer-cert-allowed-cn=b,a --host-whitelist=b \
         --quota-backend-bytes=2147483648 --client-cert-auth=0 --leader-priority=1 --wal-dir=/w",
    ];
    assert_eq!(
        differences(arguments.map(|line| line.split(' ').map(str::to_owned).collect())),
        (vec![], vec![])
    );
}
