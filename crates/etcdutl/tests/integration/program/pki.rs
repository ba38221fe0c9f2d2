//! `pki check` on the files that `pki` creates.

use super::*;

fn cluster() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for line in [
        "pki init p --initial-cluster a=https://127.0.0.1:2380",
        "pki add-client p proxy --no-common-name --san localhost",
    ] {
        let (code, _, errors) = etcdutl(&folder, line);
        assert_eq!(code, 0, "{errors}");
    }
    folder
}

#[test]
fn check_warns_about_each_kind_of_skipped_block() {
    let folder = cluster();
    let ca = fs::read_to_string(folder.path().join("p/members/a/client-ca.pem")).unwrap();
    for (label, warns) in [
        ("PKCS7", true),
        ("X509 CRL", true),
        ("CERTIFICATE REQUEST", true),
        ("EC PARAMETERS", false),
        ("PRIVATE KEY", false),
    ] {
        let bundle = format!("{ca}-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
        fs::write(folder.path().join("bundle"), bundle).unwrap();
        let (code, out, _) = etcdutl(&folder, "pki check bundle");
        assert_eq!((code, out.contains("a part is skipped")), (0, warns), "{label}: {out}");
    }
}

#[test]
fn check_reads_a_proxy_as_a_server_and_as_a_client() {
    let folder = cluster();
    let unit = format!(
        "[Service]\nWorkingDirectory={}/p/clients/proxy\nExecStart=/usr/bin/etcd grpc-proxy start --listen-addr 127.0.0.1:23790 \
         --cacert client-ca.pem --cert client.pem --key client-key.pem \
         --trusted-ca-file=client-ca.pem --cert-file=client.pem --key-file=client-key.pem",
        folder.path().display()
    );
    for (more, expected_code, expected) in [
        ("", 0, "OK        unit -> client port of p/members/a"),
        ("", 0, "OK        p/clients/root -> client port of unit"),
        ("\nEnvironment=ETCD_CLIENT_CRL_FILE=ignored", 0, "mention --client-crl-file"),
        ("--cacert ../../members/a/peer-ca.pem", 1, "FAILED    unit -> client port of p/members/a"),
        ("--key-file ../root/client-key.pem", 1, "FAILED    client port of unit"),
        ("--cert ../root/client.pem --key ../root/client-key.pem", 1, "common name"),
        ("--client-cert-auth", 1, "the proxy does not start: unknown flag"),
    ] {
        fs::write(folder.path().join("unit"), format!("{unit} {more}\n")).unwrap();
        let (code, out, errors) = etcdutl(&folder, "pki check unit p/members/a p/clients/root");
        assert!(code == expected_code && out.contains(expected), "{more}: {out}{errors}");
    }
}

#[test]
fn settings_file_is_rewritten_only_if_the_member_can_start_with_the_result() {
    let folder = cluster();
    let file = folder.path().join("etcd.conf");
    let own = "ETCD_NAME=a\nETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:2380\nETCD_RUNTIME_CONFIG_FILE=/elsewhere\n";
    for (more, refusal) in [
        ("", ""),
        ("ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:2379\n", ""),
        ("ETCD_DISCOVERY_SRV=example.invalid\n", "would not start"),
        ("DAEMON_ARGS='--initial-cluster a=https://127.0.0.1:2380'\n", "also given as a flag"),
        ("# old \\\n", "a comment ends with a backslash"),
    ] {
        let old = format!("{own}{more}");
        fs::write(&file, &old).unwrap();
        let (code, _, errors) = etcdutl(&folder, "pki update-settings p etcd.conf");
        assert!((code == 0) == refusal.is_empty() && errors.contains(refusal), "{more}: {errors}");
        assert_eq!(fs::read_to_string(&file).unwrap() != old, code == 0, "{more}");
    }
}
