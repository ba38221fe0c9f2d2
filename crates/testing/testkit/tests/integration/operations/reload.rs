//! `--runtime-config-file` and `etcdctl config`.

use std::process::Output;

use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{ROOT, Single, enable_auth, etcdctl, eventually, in_folder, json, log_in, put, run};
use crate::common;

const FILE: &str = "--runtime-config-file=DIR/runtime.yaml";

fn write(single: &Single, content: &str) {
    std::fs::write(single.path("runtime.yaml"), in_folder(content, single.folder.path())).unwrap();
}

async fn try_reload(single: &Single, content: &str) -> Output {
    write(single, content);
    etcdctl(&single.url, &format!("{ROOT} config reload --command-timeout=60s")).await
}

async fn reload(single: &Single, content: &str) {
    let output = try_reload(single, content).await;
    assert!(output.status.success(), "{output:?}");
}

/// Returns the value and the source of a setting.
async fn setting(single: &Single, name: &str) -> Value {
    let report = json(&single.url, &format!("config show {name}")).await;
    json!([report[0]["settings"][0]["value"], report[0]["settings"][0]["source"]])
}

async fn until_metric(single: &Single, series: &str, is_reached: impl Fn(f64) -> bool) {
    eventually(async || {
        single.metric(series).filter(|value| is_reached(*value)).ok_or(series.to_owned())
    })
    .await;
}

#[test]
fn reload_changes_quota_limits_audit_backups_and_compaction() {
    common::runtime().block_on(async {
        let single = Single::start(&[FILE, "--quota-backend-bytes=1000000"]);
        while put(&single.api, "key", 100_000).await.is_ok() {}
        let content = "quota-backend-bytes: 100000000
rate-limits: ['prefix:limited=1']
audit-log-outputs: [DIR/audit.log]
backup-url: DIR/backups
backup-interval: 200ms
auto-compaction-mode: periodic
auto-compaction-retention: 1s";
        reload(&single, content).await;
        assert_eq!(
            setting(&single, "quota-backend-bytes").await,
            json!(["100000000", "runtime-config-file"])
        );
        assert_eq!(single.metric("etcd_server_quota_backend_bytes"), Some(1e8));
        run(&single.url, "alarm disarm").await;
        for _ in 0..20 {
            put(&single.api, "key", 100_000).await.unwrap();
        }
        while put(&single.api, "limited", 1).await.is_ok() {}
        until_metric(&single, "retcd_backup_successes_total", |count| count > 0.0).await;
        let old = pb::RangeRequest { key: "key".into(), revision: 2, ..Default::default() };
        eventually(async || {
            single.api.range(old.clone()).await.err().ok_or("not compacted".to_owned())
        })
        .await;
        eventually(async || {
            let audit = std::fs::read_to_string(single.path("audit.log")).unwrap();
            if audit.contains("rate limit exceeded") { Ok(()) } else { Err(audit) }
        })
        .await;

        // Removed keys get their earlier values again.
        reload(&single, "quota-backend-bytes: 100000000").await;
        assert_eq!(setting(&single, "backup-url").await, json!(["", "default"]));
        for _ in 0..20 {
            put(&single.api, "limited", 1).await.unwrap();
        }
    });
}

#[test]
fn invalid_runtime_config_changes_nothing_and_says_why() {
    common::runtime().block_on(async {
        let single = Single::start(&[FILE, "--log-level=info"]);
        rustix::fs::mkfifoat(rustix::fs::CWD, single.path("unread"), rustix::fs::Mode::RWXU).unwrap();
        let old_logs = ["2020", "2021"].map(|year| single.path(&format!("audit-{year}-01-01T00-00-00.000.log")));
        for path in &old_logs {
            std::fs::write(path, "").unwrap();
        }
        for (line, reason) in [
            ("audit-log-outputs: [DIR/audit.log, DIR/unread]\naudit-log-rotation-config-json: '{\"maxbackups\": 1}'", "timed out opening"),
            ("rate-limts: []", "unknown key \"rate-limts\""),
            ("name: other", "name cannot change without a restart"),
            ("rate-limits: [user:a=0]", "invalid rule"),
            ("quota-backend-bytes: 1", "below the size of the database"),
            ("quota-backend-bytes: lots", "quota-backend-bytes"),
            ("audit-log-outputs: [DIR/runtime.yaml/audit.log]", "audit"),
            ("backup-url: ftp://host", "--backup-url"),
            ("backup-url: DIR/runtime.yaml/backups", "not a directory"),
            ("backup-url: s3://bucket\nbackup-s3-endpoint: https://127.0.0.1:1\nbackup-s3-region: eu west", "invalid S3 region"),
            ("backup-url: s3://bucket\nbackup-s3-endpoint: https://127.0.0.1:1\nbackup-s3-endpoint-ca: DIR/no-ca", "no-ca"),
            ("auth-token: jwt,sign-method=HS256,priv-key=DIR/missing", "--auth-token"),
            ("[", "runtime.yaml"),
        ] {
            let output = try_reload(&single, &format!("log-level: debug\n{line}")).await;
            let message = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && message.contains(reason), "{line}: {message}");
            assert_eq!(setting(&single, "log-level").await, json!(["info", "flag"]));
        }
        assert!(old_logs.iter().all(|path| path.exists()));
        assert_eq!(single.metric("retcd_config_last_reload_successful"), Some(0.0));
        assert!(run(&single.url, "config show name").await.contains("The last reload failed"));

        let has_debug_lines = || {
            std::fs::read_to_string(single.member.options().log_path())
                .unwrap()
                .contains(r#""level":"debug""#)
        };
        assert!(!has_debug_lines());
        write(&single, "log-level: debug");
        let pid = Pid::from_raw(single.member.pid().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::HUP).unwrap();
        until_metric(&single, "retcd_config_last_reload_successful", |value| value > 0.0).await;
        eventually(async || {
            put(&single.api, "key", 1).await.unwrap();
            if has_debug_lines() { Ok(()) } else { Err(single.member.log_tail()) }
        })
        .await;
        write(&single, "log-level: loud");
        kill_process(pid, Signal::USR2).unwrap();
        until_metric(&single, "retcd_config_last_reload_successful", |value| value < 1.0).await;
    });
}

#[test]
fn jwt_key_rotation_refuses_no_valid_token_and_config_show_has_no_secrets() {
    common::runtime().block_on(async {
        let folder = tempfile::tempdir().unwrap();
        for name in ["old", "new"] {
            std::fs::write(folder.path().join(name), format!("{name}-secret")).unwrap();
        }
        let options = |name: &str| format!("jwt,sign-method=HS256,priv-key=DIR/{name}");
        let flags = [
            FILE,
            &format!("--auth-token={}", options("old")),
            "--discovery-password=discovery-secret",
        ];
        let single = Single::start_in(folder, &flags);
        enable_auth(&single.url).await;
        let (old, _) = log_in(&single.api, "alice").await;
        reload(
            &single,
            &format!("auth-token: {}\nauth-token-fallback: {}", options("new"), options("old")),
        )
        .await;
        let (new, _) = log_in(&single.api, "alice").await;
        let accepted =
            async || [put(&old, "/app/k", 1).await.is_ok(), put(&new, "/app/k", 1).await.is_ok()];
        assert_eq!(accepted().await, [true, true]);
        reload(&single, &format!("auth-token: {}", options("new"))).await;
        assert_eq!(accepted().await, [false, true]);

        let shown = run(&single.url, &format!("{ROOT} config show")).await;
        assert!(shown.contains("discovery-password") && !shown.contains("-secret"), "{shown}");
    });
}

#[test]
fn reload_of_unusable_jwt_options_keeps_logins_working() {
    common::runtime().block_on(async {
        const PUBLIC: &str = "jwt,sign-method=ES256,pub-key=DIR/jwt.pem";
        const BLANK: &str = "jwt,sign-method=HS256,priv-key=DIR/blank";
        let folder = tempfile::tempdir().unwrap();
        common::certificate(folder.path(), "jwt", 2200);
        std::fs::write(folder.path().join("blank"), "\n").unwrap();
        let both = format!("{PUBLIC},priv-key=DIR/jwt.key");
        let single = Single::start_in(folder, &[FILE, &format!("--auth-token={both}")]);
        enable_auth(&single.url).await;
        let refuse = async |content: &str, reason: &str| {
            let output = try_reload(&single, content).await;
            let message = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && message.contains(reason), "{content}: {message}");
            let (alice, _) = log_in(&single.api, "alice").await;
            put(&alice, "/app/k", 1).await.unwrap();
        };
        refuse(&format!("auth-token: {PUBLIC},priv-key="), "no private key").await;
        refuse(&format!("auth-token: {PUBLIC},privkey=DIR/jwt.key"), "no private key").await;
        refuse(&format!("auth-token: {both},ttl=0s"), "expire at once").await;
        refuse(&format!("auth-token: {BLANK}"), "only white space").await;
        refuse(&format!("auth-token-fallback: {BLANK}"), "only white space").await;
        std::fs::write(single.path("jwt.key"), "").unwrap();
        refuse("", "no private key").await;
        // A member can still be told to only verify tokens.
        reload(&single, &format!("auth-token: {PUBLIC}")).await;
    });
}

#[test]
fn reload_logs_the_warnings_that_a_start_would() {
    common::runtime().block_on(async {
        let single = Single::start(&[FILE]);
        reload(&single, "backup-url: 'DIR/backups '").await;
        eventually(async || {
            let log = std::fs::read_to_string(single.member.options().log_path()).unwrap();
            if log.contains("quotes or spaces") { Ok(()) } else { Err(log) }
        })
        .await;
    });
}

#[test]
fn unusable_settings_of_the_start_do_not_block_other_changes() {
    common::runtime().block_on(async {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("blank"), "\n").unwrap();
        let token = "--auth-token=jwt,sign-method=HS256,priv-key=DIR/blank";
        let single = Single::start_in(folder, &[FILE, token, "--backup-url=DIR/blank/backups"]);
        reload(&single, "quota-backend-bytes: 100000000\nbackup-retention: 9").await;
    });
}

#[test]
fn reload_changes_the_names_of_peers_but_does_not_remove_their_list() {
    common::runtime().block_on(async {
        let single = Single::start(&[FILE]);
        assert!(!try_reload(&single, "peer-cert-allowed-cn: a").await.status.success());
        let single = Single::start(&[FILE, "--peer-cert-allowed-cn=a"]);
        reload(&single, "peer-cert-allowed-cn: a,b").await;
        let refused = try_reload(&single, "peer-cert-allowed-cn: ''").await;
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("needs a restart"),
            "{refused:?}"
        );
    });
}
