//! Tests with flags, variables and files as operators write them, and the resulting configurations, warnings and errors.

use config::V2Api;

use super::*;

fn run(args: &[&str]) -> Result<Parsed, Stop> {
    run_with(args, &[])
}

fn run_with(args: &[&str], environment: &[(&str, &str)]) -> Result<Parsed, Stop> {
    let args: Vec<String> = args.iter().map(|a| (*a).to_owned()).collect();
    let environment: Vec<(String, String)> =
        environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    read(&args, &environment)
}

fn stop(args: &[&str]) -> Stop {
    run(args).map(|parsed| parsed.config).unwrap_err()
}

/// The error for these arguments, without the notices.
fn refused(args: &[&str]) -> String {
    let stop = stop(args);
    let Stop::Refused { why, .. } = stop else { panic!("{args:?}: {stop:?}") };
    why
}

/// A configuration file, as the only source.
fn file(text: &str) -> Result<Parsed, String> {
    read_file(text.as_bytes())
}

/// As with `--listen-client-urls=$URLS` and an unset variable. In etcd 3.5.16 an empty list of URLs is the flag's default.
#[test]
fn listen_client_urls_must_not_be_empty_and_other_empty_urls_are_the_defaults() {
    let told = refused(&["--listen-client-urls=", "--advertise-client-urls=http://a:1"]);
    assert!(told.starts_with("--listen-client-urls is empty"), "{told}");
    let flags =
        ["--listen-peer-urls=", "--initial-advertise-peer-urls=", "--advertise-client-urls="];
    let (given, left_out) = (run(&flags).unwrap().config, run(&[]).unwrap().config);
    assert_eq!(given.listen_peer_urls, left_out.listen_peer_urls);
    assert_eq!(given.initial_advertise_peer_urls, left_out.initial_advertise_peer_urls);
    assert_eq!(given.advertise_client_urls, left_out.advertise_client_urls);
    assert!(given.listen_peer_urls.len() == 1 && given.advertise_client_urls.len() == 1);
    let files = "listen-client-urls: ''\nlisten-peer-urls: ''\n";
    assert_eq!(file(files).unwrap().config.listen_client_urls, left_out.listen_client_urls);
}

#[test]
fn v2_deprecation_accepts_the_stages_of_the_emulated_version() {
    let stage = |version: &str, stage: &str| {
        run(&[&format!("--emulated-version={version}"), &format!("--v2-deprecation={stage}")])
    };
    assert!(stage("3.5", "not-yet").is_ok());
    let Parsed { notices, config, .. } = run(&["--enable-v2"]).unwrap();
    assert_eq!(config.v2, V2Api::Served);
    let told = "--enable-v2 is deprecated in 3.5 and will be decommissioned in 3.6.";
    assert!(notices.contains(&Notice::Warning(told.to_owned())), "{notices:?}");
    assert_eq!(
        refused(&["--enable-v2", "--v2-deprecation=write-only"]),
        "--enable-v2 and --v2-deprecation=write-only are mutually exclusive"
    );
    let kept = |stage: &str| run(&[&format!("--v2-deprecation={stage}")]).unwrap().config.v2;
    assert_eq!((kept("not-yet"), kept("gone")), (V2Api::Kept, V2Api::Refused));
    assert_eq!(kept("write-only-skip-check"), V2Api::Unchecked);
    assert!(
        refused(&["--enable-v2", "--emulated-version=3.6"]).contains("etcd 3.6.18 has no v2 API")
    );
    for version in ["3.6", "3.7"] {
        let why = "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"";
        assert_eq!(stage(version, "not-yet").unwrap_err(), Stop::Usage(why.to_owned()));
        let told = "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.";
        let notices = stage(version, "write-only").unwrap().notices;
        assert!(notices.contains(&Notice::Warning(told.to_owned())), "{notices:?}");
    }
}

/// The keys of the sample file in etcd 3.5's repository that concern the v2 API.
#[test]
fn config_file_sample_of_etcd_3_5_turns_the_v2_api_on() {
    let sample = "name: 'default'\ndata-dir:\ndiscovery-fallback: 'proxy'\ndiscovery-proxy:\nenable-v2: true\nproxy: 'off'\n\
                  proxy-failure-wait: 5000\nproxy-refresh-interval: 30000\nproxy-dial-timeout: 1000\nproxy-write-timeout: 5000\n\
                  proxy-read-timeout: 0\n";
    assert_eq!(file(sample).unwrap().config.v2, V2Api::Served);
}

#[test]
fn flag_with_its_only_name_or_an_effective_value_gets_no_warning() {
    let warnings = |version: &str, flag: &str| {
        let parsed = run(&[&format!("--emulated-version={version}"), flag]).unwrap();
        let is_warning =
            |notice: &&Notice| matches!(notice, Notice::Warning(text) if text.contains("--"));
        parsed.notices.iter().filter(is_warning).count()
    };
    // 3.5 has only these names.
    for flag in
        ["--experimental-compaction-batch-limit=10", "--experimental-initial-corrupt-check=true"]
    {
        assert_eq!((warnings("3.5", flag), warnings("3.6", flag)), (0, 1), "{flag}");
    }
    assert_eq!(warnings("3.7", "--backend-bbolt-freelist-type="), 0);
    assert_eq!(warnings("3.7", "--discovery-fallback=exit"), 0);
}

#[test]
fn flag_defaults_are_those_of_etcd() {
    let parsed = run(&[]).unwrap();
    let config = parsed.config;
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir.to_str(), Some("default.etcd"));
    assert_eq!(config.listen_client_urls[0].to_string(), "http://localhost:2379");
    assert_eq!(config.initial_cluster[0].0, "default");
    let counts = ["3.5", "3.6", "3.7"]
        .map(|text| config.snapshot_count(config::version::parse_emulated(text).unwrap()));
    assert_eq!(counts, [100_000, 10_000, 10_000]);
    assert_eq!(config.election_ticks(), 10);
    assert!(parsed.notices.contains(&Notice::DataDirDefault { path: "default.etcd".to_owned() }));
}

#[test]
fn emulated_version_is_one_of_three() {
    let parsed = run(&["--emulated-version=3.6", "--snapshot-count=7"]).unwrap();
    let version = parsed.config.emulated_version.unwrap();
    assert_eq!(version.to_string(), "3.6.18");
    assert_eq!(parsed.config.snapshot_count(version), 7);
    let parsed = run_with(&[], &[("ETCD_EMULATED_VERSION", "3.7")]).unwrap();
    assert_eq!(parsed.config.emulated_version.unwrap().to_string(), "3.7.5");
    for text in ["3.4", "3.8", "3.6.18", "v3.6", "3"] {
        let why = refused(&["--emulated-version", text]);
        assert!(why.contains("3.5, 3.6 and 3.7"), "{text}");
    }
}

#[test]
fn flags_are_parsed_like_gos_flag_package() {
    let parsed = run(&[
        "-name",
        "a",
        "--pre-vote=false",
        "--max-txn-ops=0x10",
        "--name=b",
        "--data-dir",
        "d",
    ])
    .unwrap();
    assert_eq!(parsed.config.name, "b");
    assert!(!parsed.config.pre_vote);
    assert_eq!(parsed.config.max_txn_ops, 16);
}

#[test]
fn flag_syntax_errors_are_those_of_etcd() {
    for (args, want) in [
        (&["--nosuch"][..], "flag provided but not defined: -nosuch"),
        (
            &["--heartbeat-interval=abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        ),
        (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        (
            &["--listen-client-urls=bad"],
            "invalid value \"bad\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: bad",
        ),
        (
            &["--initial-cluster-state=bad"],
            "invalid value \"bad\" for flag -initial-cluster-state: invalid value",
        ),
        (&["--name"], "flag needs an argument: -name"),
        (
            &["--feature-gates=Nosuch=true"],
            "invalid value \"Nosuch=true\" for flag -feature-gates: unrecognized feature gate: Nosuch",
        ),
        (
            &["--feature-gates=CompactHashCheck"],
            "invalid value \"CompactHashCheck\" for flag -feature-gates: missing bool value for CompactHashCheck",
        ),
        (
            &["--feature-gates=PriorityRequest=true", "--emulated-version=3.6"],
            "invalid value \"PriorityRequest=true\" for flag -feature-gates: unrecognized feature gate: PriorityRequest",
        ),
        (
            &["--log-level=abc"],
            "unrecognized level: \"abc\"; it is one of debug, info, warn, error, dpanic, panic, fatal",
        ),
        (
            &["--cors="],
            "invalid value \"\" for flag -cors: URL scheme must be http, https, unix, or unixs: ",
        ),
        (
            &["--max-concurrent-streams=99999999999"],
            "invalid value \"99999999999\" for flag -max-concurrent-streams: value out of range",
        ),
        (
            &["--v2-deprecation=a,b"],
            "invalid value \"a,b\" for flag -v2-deprecation: invalid value \"a\"",
        ),
    ] {
        assert_eq!(stop(args), Stop::Usage(want.to_owned()), "{args:?}");
    }
}

#[test]
fn flag_value_errors_are_those_of_etcd() {
    for (args, want) in [
        (&["version"][..], "'version' is not a valid flag"),
        (&["--emulated-version=3.7", "version"], "\"version\" is not a valid flag"),
        (&["--emulated-version", "3.6", "version"], "\"version\" is not a valid flag"),
        (&["--compact-hash-check-time=-1s"], "--compact-hash-check-time must be >0 (set to -1s)"),
        (
            &["--listen-client-urls=http://127.0.0.1:99999", "--advertise-client-urls=http://a:1"],
            "listen tcp: address 99999: invalid port",
        ),
        (
            &[
                "--listen-client-urls=http://127.0.0.1:1",
                "--listen-client-http-urls=http://127.0.0.1:1",
            ],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url http://127.0.0.1:1",
        ),
        (
            &["--advertise-client-urls=unix://sock", "--emulated-version=3.5"],
            "--advertise-client-urls \"unix://sock\" must be \"host:port\" (address sock: missing port in address)",
        ),
        (
            &["--advertise-client-urls=http://:1", "--emulated-version=3.7"],
            "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \"unix:/path/to/socket\" or \
             \"unixs:/path/to/socket\" (unexpected empty host (http://:1))",
        ),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (&["--log-outputs="], "open sink \"\": open : no such file or directory"),
        (&["--log-outputs=stdout,"], "open sink \"\": open : no such file or directory"),
        (
            &["--discovery-endpoints="],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (&["--max-learners=-1"], "membership: too many learner members in cluster"),
        (&["--pre-vote", "false"], "'false' is not a valid flag"),
        (
            &["--listen-client-urls=http://foo.com:1234"],
            "expected IP in URL for binding (http://foo.com:1234)",
        ),
        (
            &["--listen-client-urls", "http://127.0.0.1:62379"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--heartbeat-interval=300"],
            "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--auto-compaction-mode=x"], "unknown auto-compaction-mode \"x\""),
        (&["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (&["--logger=x"], "unknown logger option \"x\""),
        (&["--log-outputs=default,stdout"], "multi logoutput for \"default\" is not supported yet"),
        (
            &["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            &["--initial-cluster=a=http://1:1", "--discovery-srv=y"],
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \"discovery-srv\"",
        ),
        (&["--discovery-token=x"], "both --discovery-token and --discovery-endpoints must be set"),
        (
            &["--discovery-token=x", "--discovery-endpoints=a,,b"],
            "--discovery-endpoints must not contain empty endpoints",
        ),
        (
            &["--experimental-compact-hash-check-time=0s"],
            "--experimental-compact-hash-check-time must be >0 (set to 0s)",
        ),
        (
            &["--experimental-memory-mlock", "--memory-mlock"],
            "cannot set --experimental-memory-mlock and --memory-mlock at the same time, please use --memory-mlock only",
        ),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (
            &["--feature-gates=LeaseCheckpoint=true", "--experimental-enable-lease-checkpoint"],
            "cannot specify both flags: --experimental-enable-lease-checkpoint=true and --feature-gates=LeaseCheckpoint=true \
             at the same time, please just use --feature-gates=LeaseCheckpoint=true",
        ),
        (&["--config-file=/nope"], "open /nope: no such file or directory"),
    ] {
        assert_eq!(refused(args), want, "{args:?}");
    }
}

#[test]
fn version_and_help_flags_override_other_errors() {
    assert_eq!(stop(&["--log-level=bogus", "--version"]), Stop::Version);
    assert_eq!(stop(&["-h"]), Stop::Help);
}

#[test]
fn flags_take_gos_spellings_of_values() {
    assert!(
        run(&["--client-cert-auth=false", "--cert-file=", "--metrics=basic", "--cors=*"]).is_ok()
    );
    assert!(
        run(&["--experimental-compaction-batch-limit=10"]).unwrap().config.compaction_batch_limit
            == 10
    );
    assert!(run(&["--snapshot"]).is_ok());
}

#[test]
fn discovery_v2_flags_depend_on_the_emulated_version() {
    let given = |args: &[&str]| run(args).unwrap().discovery;
    let found = given(&["--discovery=http://h/t", "--discovery-proxy=p:1"]);
    let Some(Discovery::Keys(service)) = found else { panic!("{found:?}") };
    assert_eq!((&*service.url, &*service.proxy), ("http://h/t", "p:1"));
    assert!(service.falls_back_to_proxy && !service.is_deprecated);
    let found =
        given(&["--discovery=http://h/t", "--discovery-fallback=exit", "--emulated-version=3.6"]);
    let Some(Discovery::Keys(service)) = found else { panic!("{found:?}") };
    assert!(!service.falls_back_to_proxy && service.is_deprecated);
    // A member that may become a v2 proxy needs no advertised client URLs.
    assert!(run(&["--discovery=http://h/t", "--listen-client-urls=http://127.0.0.1:1"]).is_ok());

    let static_too = ["--discovery=http://h/t", "--initial-cluster=a=http://h:1"];
    let of = |version: &str, args: &[&str]| {
        let version = format!("--emulated-version={version}");
        refused(&args.iter().copied().chain([version.as_str()]).collect::<Vec<_>>())
    };
    let conflict =
        |ways: &str| format!("multiple discovery or bootstrap flags are set. Choose one of {ways}");
    assert_eq!(
        of("3.5", &static_too),
        conflict(r#""initial-cluster", "discovery" or "discovery-srv""#)
    );
    assert_eq!(
        of("3.6", &static_too),
        conflict(r#""initial-cluster", "discovery", "discovery-endpoints" or "discovery-srv""#)
    );
    let both = ["--discovery-proxy=p:1", "--discovery-token=t", "--discovery-endpoints=h:1"];
    assert!(
        of("3.6", &both).starts_with("both v2 discovery settings (discovery, discovery-proxy)")
    );
    let proxy = "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"";
    assert_eq!(of("3.6", &["--discovery-fallback=proxy"]), proxy);
    assert!(run(&["--discovery-fallback=proxy"]).is_ok());

    // 3.7 does not have v2 discovery.
    assert_eq!(
        stop(&["--emulated-version=3.7", "--discovery=http://h/t"]),
        Stop::Usage("flag provided but not defined: -discovery".to_owned())
    );
    let environment = [("ETCD_DISCOVERY", "http://h/t"), ("ETCD_EMULATED_VERSION", "3.7")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let parsed = read(&[], &environment).unwrap();
    assert!(parsed.discovery.is_none());
    let name = "ETCD_DISCOVERY".to_owned();
    assert!(parsed.notices.contains(&Notice::EnvironmentUnknown { name }));
}

#[test]
fn distributed_tracing_flags_are_checked_only_if_it_is_enabled() {
    let tracing = |args: &[&str]| run(args).unwrap().config.tracing;
    assert_eq!(tracing(&["--distributed-tracing-sampling-rate=-5"]), None);
    let found = tracing(&["--enable-distributed-tracing"]).unwrap();
    assert_eq!(
        (&*found.address, &*found.service_name, &*found.instance_id),
        ("localhost:4317", "etcd", "")
    );
    assert_eq!(found.rate_per_million, 0);
    let found = tracing(&[
        "--experimental-enable-distributed-tracing",
        "--experimental-distributed-tracing-address=collector:1",
        "--experimental-distributed-tracing-service-name=s",
        "--experimental-distributed-tracing-instance-id=i",
        "--experimental-distributed-tracing-sampling-rate=1000000",
    ])
    .unwrap();
    assert_eq!(
        (&*found.address, &*found.service_name, &*found.instance_id),
        ("collector:1", "s", "i")
    );
    assert_eq!(found.rate_per_million, 1_000_000);
    for (rate, what) in [("-1", "positive"), ("1000001", "less than 1000000")] {
        let why = refused(&[
            "--enable-distributed-tracing",
            &format!("--distributed-tracing-sampling-rate={rate}"),
        ]);
        assert_eq!(
            why,
            format!(
                "distributed tracing configurition is not valid: (tracing sampling rate must be {what})"
            )
        );
    }
    let file = b"enable-distributed-tracing: true\ndistributed-tracing-sampling-rate: 7\n";
    assert_eq!(read_file(file).unwrap().config.tracing.unwrap().rate_per_million, 7);
}

#[test]
fn tls_flags_of_clients_and_peers_are_read() {
    let parsed = run(&[
        "--cert-file=c",
        "--key-file=k",
        "--client-cert-auth",
        "--trusted-ca-file=ca",
        "--client-crl-file=crl",
        "--peer-cert-file=pc",
        "--peer-key-file=pk",
        "--peer-client-cert-file=pcc",
        "--peer-client-key-file=pck",
        "--peer-cert-allowed-cn=a,b",
        "--peer-skip-client-san-verification",
        "--auto-tls",
    ])
    .unwrap();
    let config = parsed.config;
    assert_eq!(
        config.client_tls.summary(),
        "cert = c, key = k, client-cert=, client-key=, trusted-ca = ca, client-cert-auth = true, crl-file = crl"
    );
    assert!(!config.client_tls.check_origin, "clients come from anywhere");
    assert_eq!(
        config.peer_tls.summary(),
        "cert = pc, key = pk, client-cert=pcc, client-key=pck, trusted-ca = , client-cert-auth = false, crl-file = "
    );
    assert_eq!(config.peer_tls.names, tls::Names::Common(vec!["a".to_owned(), "b".to_owned()]));
    assert!(!config.peer_tls.check_origin);
    assert!(config.client_auto_tls && !config.peer_auto_tls);
    assert!(run(&[]).unwrap().config.peer_tls.check_origin);

    for (args, why) in [
        (&["--peer-cert-file=c"][..], "KeyFile and CertFile must both be present[key: , cert: c]"),
        (&["--cipher-suites=BAD"], "unexpected TLS cipher suite \"BAD\""),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--peer-auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
    ] {
        assert_eq!(refused(args), why, "{args:?}");
    }
}

#[test]
fn initial_cluster_defaults_to_this_member_alone() {
    let founder = |args: &[&str]| {
        let config = run(args).unwrap().config;
        (config.initial_cluster.clone(), config.check_initial_cluster().is_ok())
    };
    let alone =
        |name: &str, url: &str| vec![(name.to_owned(), config::Url::parse_list(url).unwrap())];
    let own = "http://127.0.0.1:9";
    let told = format!("--initial-advertise-peer-urls={own}");
    assert_eq!(founder(&["--name=a", &told]), (alone("a", own), true));
    let default = "--initial-cluster=default=http://localhost:2380";
    assert_eq!(founder(&["--name=a", &told, default]), (alone("a", own), true));
    assert_eq!(founder(&[]), (alone("default", "http://localhost:2380"), true));
    // With the default name, the advertised URLs are not used. With an empty name, the member does not find itself.
    assert_eq!(founder(&[&told]), (alone("default", "http://localhost:2380"), false));
    assert!(!founder(&["--name="]).1);
    // A member that listens everywhere uses the address that it advertises.
    let parsed = run(&["--name=a", "--listen-peer-urls=http://0.0.0.0:7"]).unwrap().config;
    assert_eq!(parsed.initial_cluster, [("a".to_owned(), parsed.initial_advertise_peer_urls)]);
}

#[test]
fn initial_cluster_is_ignored_if_the_member_has_a_wal() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = format!("--data-dir={}", dir.path().display());
    let args = ["--name=a", "--initial-cluster=a=not a url", data_dir.as_str()];
    assert!(matches!(run(&args), Err(Stop::Refused { .. })));
    let wal = dir.path().join("member/wal");
    std::fs::create_dir_all(&wal).unwrap();
    std::fs::write(wal.join("0000000000000000-0000000000000000.wal"), "").unwrap();
    let parsed = run(&args).unwrap();
    assert_eq!(parsed.config.initial_cluster, []);
    let told = |notice: &Notice| matches!(notice, Notice::Warning(text) if text.contains("--initial-cluster is ignored"));
    assert!(parsed.notices.iter().any(told));
}

#[test]
fn tls_certificate_without_key_is_refused_only_if_needed() {
    let warned = |args: &[&str]| {
        let parsed = run(args).unwrap();
        let config = parsed.config;
        assert!(config.client_tls.pair.is_none() && config.peer_tls.client_pair.is_none());
        parsed
            .notices
            .iter()
            .filter(|n| matches!(n, Notice::Warning(text) if text.contains("ignoring")))
            .count()
    };
    for flag in [
        "--cert-file=abc",
        "--key-file=abc",
        "--client-cert-file=abc",
        "--client-key-file=abc",
        "--peer-client-cert-file=abc",
        "--peer-client-key-file=abc",
    ] {
        assert_eq!(warned(&[flag]), 1, "{flag}");
    }
    let https =
        ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1"];
    let half = "KeyFile and CertFile must both be present[key: , cert: abc]";
    assert_eq!(refused(&[&https[..], &["--cert-file=abc"]].concat()), half);
    assert_eq!(refused(&["--listen-metrics-urls=https://127.0.0.1:1", "--cert-file=abc"]), half);
    assert_eq!(refused(&["--peer-cert-file=abc"]), half);
    let pair = ["--cert-file=c", "--key-file=k", "--client-cert-file=abc"];
    assert_eq!(
        refused(&[&https[..], &pair].concat()),
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: , cert: abc]"
    );
}

#[test]
fn tls_cipher_suites_are_accepted_even_if_not_supported() {
    for names in ["TLS_RSA_WITH_AES_128_CBC_SHA", "TLS_AES_128_GCM_SHA256"] {
        let parsed = run(&[&format!("--cipher-suites={names}")]).unwrap();
        assert_eq!(parsed.config.client_tls.ciphers.left_out, [names]);
    }
    for names in ["", ","] {
        let why = refused(&[&format!("--cipher-suites={names}")]);
        assert_eq!(why, "unexpected TLS cipher suite \"\"");
    }
    assert!(file("cipher-suites: []").is_ok());
}

#[test]
fn environment_variable_sets_a_flag_and_conflicts_with_an_argument() {
    let parsed =
        run_with(&[], &[("ETCD_NAME", "e1"), ("ETCD_DATA_DIR", "x"), ("ETCD_NOSUCH", "1")])
            .unwrap();
    assert_eq!(parsed.config.name, "e1");
    let name = "ETCD_NOSUCH".to_owned();
    assert!(parsed.notices.contains(&Notice::EnvironmentUnknown { name }));
    let Err(Stop::Shadowed { variable }) = run_with(&["--name=a"], &[("ETCD_NAME", "a")]) else {
        panic!("not refused")
    };
    assert_eq!(variable, "ETCD_NAME");
    // An empty variable conflicts with the flag too, although it sets nothing by itself.
    assert!(matches!(run_with(&["--name=a"], &[("ETCD_NAME", "")]), Err(Stop::Shadowed { .. })));
    assert_eq!(run_with(&[], &[("ETCD_NAME", "")]).unwrap().config.name, "default");
    let Err(Stop::Refused { why, .. }) = run_with(&[], &[("ETCD_HEARTBEAT_INTERVAL", "abc")])
    else {
        panic!("not refused")
    };
    assert_eq!(why, "invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: parse error");
    let parsed = run_with(&[], &[("ETCD_VERSION", "1")]).unwrap();
    assert!(parsed.notices.contains(&Notice::EnvironmentSpecial {
        key: "ETCD_VERSION".to_owned(),
        value: "1".to_owned()
    }));
}

/// Docker's `--env-file` and lists of arguments in YAML keep quotes as a part of the value.
#[test]
fn flag_value_in_quotes_gets_a_message_with_the_right_form() {
    let why = |name, value| {
        let stop = run_with(&[], &[(name, value)]).unwrap_err();
        let Stop::Refused { why, .. } = stop else { panic!("{stop:?}") };
        why
    };
    assert_eq!(
        why("ETCD_QUOTA_BACKEND_BYTES", "8G"),
        "invalid value \"8G\" for ETCD_QUOTA_BACKEND_BYTES: parse error; write 8589934592"
    );
    assert_eq!(
        why("ETCD_MAX_WALS", "\"7\""),
        r#"invalid value "\"7\"" for ETCD_MAX_WALS: parse error; write 7 without quotes"#
    );
    assert_eq!(
        why("ETCD_CONFIG_FILE", "\"/nope\""),
        "open \"/nope\": no such file or directory; write /nope without quotes"
    );
    assert_eq!(
        stop(&["--max-wals='7'"]),
        Stop::Usage(
            "invalid value \"'7'\" for flag -max-wals: parse error; write 7 without quotes"
                .to_owned()
        )
    );
    // As in etcd, the quotes are a part of a text.
    let warnings = |args: &[&str], environment: &[(&str, &str)]| {
        let parsed = run_with(args, environment).unwrap();
        let texts = parsed.notices.into_iter().filter_map(|notice| {
            let Notice::Warning(text) = notice else { return None };
            text.starts_with("the value of").then_some(text)
        });
        (parsed.config.name, texts.collect::<Vec<_>>())
    };
    let told = |name: &str, value: &str| {
        format!(
            "the value of {name} is {value:?}, with the quotes or spaces around it; if they are not meant, write {name}=a"
        )
    };
    for value in ["\"a\"", "'a'", "a\r", "\"a\" "] {
        let expected = (value.to_owned(), vec![told("ETCD_NAME", value)]);
        assert_eq!(warnings(&[], &[("ETCD_NAME", value)]), expected);
        let expected = (value.to_owned(), vec![told("--name", value)]);
        assert_eq!(warnings(&[&format!("--name={value}")], &[]), expected);
    }
    let secret =
        [("ETCD_DISCOVERY_PASSWORD", "\"secret\""), ("ETCD_INITIAL_CLUSTER", " a=http://a:1\n")];
    assert_eq!(warnings(&["--name=a"], &secret).1, Vec::<String>::new());
}

#[test]
fn operator_features_are_off_by_default_and_take_readable_values() {
    let off = run(&[]).unwrap().config;
    assert_eq!((off.auto_defrag, off.backup, off.scrub_interval), (None, None, None));
    let on = file(
        "backup-url: /backups\nbackup-interval: 1h\nbackup-retention: 3\nbackup-log: true\n\
         auto-defrag: true\nauto-defrag-min-bytes: 1GiB\nscrub-interval: 24h",
    );
    let on = on.unwrap().config;
    let backup = on.backup.unwrap();
    assert_eq!((backup.interval.as_secs(), backup.retention), (3600, 3));
    assert_eq!(backup.log_interval, Some(Duration::from_secs(10)));
    assert_eq!(on.auto_defrag.unwrap().min_bytes, 1 << 30);
    assert_eq!(on.scrub_interval, Some(Duration::from_secs(86_400)));
    assert!(refused(&["--auto-join-replace-interval=1d"]).contains("such as 30s"));
    assert!(refused(&["--backup-log"]).contains("--backup-log needs --backup-url"));
    assert!(refused(&["--backup-url=/b", "--backup-retention=0"]).contains("at least 1"));
    assert!(refused(&["--backup-url=/b", "--backup-interval=12"]).contains("such as 30s"));
}

#[test]
fn variables_of_a_backup_script_do_not_stop_the_member() {
    let variables = [("ETCD_BACKUP_LOG", "/var/log/backup.log"), ("ETCD_BACKUP_RETENTION", "7d")];
    assert_eq!(run_with(&[], &variables).unwrap().config.backup, None);
}

#[test]
fn invalid_backup_setting_stops_the_start() {
    assert!(refused(&["--backup-url=gs://bucket"]).contains("expected s3://BUCKET/PREFIX"));
    assert!(file("backup-url: gs://bucket").is_err());
    let endpoint = refused(&["--backup-url=s3://b", "--backup-s3-endpoint=http://u:secret@h"]);
    assert!(endpoint.contains("--backup-s3-endpoint") && !endpoint.contains("secret"));

    for variable in [
        ("ETCD_BACKUP_URL", "s3://key:sec/ret@bucket"),
        ("ETCD_BACKUP_RETENTION", "7d"),
        ("ETCD_BACKUP_INTERVAL", "daily"),
        ("ETCD_BACKUP_LOG", "yes"),
        ("ETCD_BACKUP_COMPRESS", "zstd"),
        ("ETCD_BACKUP_KEEP_DAILY", "-1"),
        ("ETCD_BACKUP_RECIPIENTS", "age1"),
        ("ETCD_BACKUP_RECIPIENT", "AGE-SECRET-KEY-1sec/ret"),
    ] {
        let stop = run_with(&[], &[variable, ("ETCD_BACKUP_URL", "/backups")]).unwrap_err();
        assert!(
            matches!(stop, Stop::Refused { .. }) && !format!("{stop:?}").contains("sec/ret"),
            "{stop:?}"
        );
    }
}

#[test]
fn invalid_variable_of_a_safeguard_stops_the_start() {
    for variable in [("ETCD_AUTO_REPAIR", "yes"), ("ETCD_SCRUB_INTERVAL", "daily")] {
        assert!(matches!(run_with(&[], &[variable]), Err(Stop::Refused { .. })), "{variable:?}");
    }
    let stop = run_with(&[], &[("ETCD_AUTO_JOIN", "true"), ("ETCD_AUTO_JOIN_BOOTSTRAP", "no")]);
    assert!(matches!(stop, Err(Stop::Refused { why, .. }) if why.ends_with("write false")));
}

#[test]
fn repeated_rate_limits_add_up() {
    let count = |parsed: Parsed| parsed.config.rate_limits.len();
    assert_eq!(count(run(&["--rate-limits=user:a=1", "--rate-limits=user:b=1"]).unwrap()), 2);
    assert_eq!(count(run(&["--rate-limits=user:a=1", "--rate-limits="]).unwrap()), 0);
    assert_eq!(count(file("rate-limits: ['user:a=1']\nrate-limits: ['user:b=1']").unwrap()), 2);
}

#[test]
fn memory_limit_is_a_size_or_detected() {
    let limit = |text: &str| run(&[&format!("--memory-limit={text}")]).unwrap().config.memory_limit;
    assert_eq!(["512MiB", "512Mi", "536870912"].map(limit), [512 << 20; 3]);
    assert_eq!(limit("auto"), memory::detect());
    assert_eq!(run(&[]).unwrap().config.memory_limit, memory::detect());
    assert_eq!(file("memory-limit: 536870912").unwrap().config.memory_limit, 512 << 20);
    assert_eq!(file("memory-limit: 2GiB").unwrap().config.memory_limit, 2 << 30);
    assert!(refused(&["--memory-limit=512"]).contains("the minimum is 128MiB"));
    let foreign = run_with(&[], &[("ETCD_MEMORY_LIMIT", "0.5g")]).unwrap();
    assert_eq!(foreign.config.memory_limit, memory::detect());
    assert!(format!("{:?}", foreign.notices).contains("ETCD_MEMORY_LIMIT is ignored"));
    assert!(refused(&["--memory-limit=1.5G"]).contains("such as 1536MiB"));
}

#[test]
fn suggested_retention_fits_the_compaction_mode() {
    assert!(refused(&["--auto-compaction-retention=1.5"]).contains("write 1.5h"));
    assert!(refused(&["--auto-compaction-retention=1d"]).contains("write 24h"));
    let by_revision = ["--auto-compaction-retention=1d", "--auto-compaction-mode=revision"];
    assert!(refused(&by_revision).contains("a number of revisions"));
}

#[test]
fn log_files_are_private_from_3_6_on() {
    let is_private = |version: &str| {
        let flags = ["--log-outputs=/tmp/unused", "--enable-log-rotation", version];
        run(&flags).unwrap().log.rotation.unwrap().is_private
    };
    let versions = [
        "--emulated-version=",
        "--emulated-version=3.5",
        "--emulated-version=3.6",
        "--emulated-version=3.7",
    ];
    assert_eq!(versions.map(is_private), [false, false, true, true]);
}

#[test]
fn config_file_has_a_typed_key_for_each_flag() {
    let parsed = file(
        "name: m1\n\
         heartbeat-interval: 50\n\
         pre-vote: no\n\
         auto-compaction-retention: '1'\n\
         experimental-compaction-sleep-interval: 20000000\n\
         listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
         Quota-Backend-Bytes: 1_000\n\
         log-outputs: [stdout]\n\
         initial-cluster-state: ''\n\
         initial-cluster-token: null\n\
         feature-gates: LeaseCheckpoint=true,LeaseCheckpointPersist=true\n\
         client-transport-security: &tls\n  cert-file: c\n  key-file: k\n\
         peer-transport-security:\n  <<: *tls\n  key-file: pk\n  allowed-cn: [a, b]\n\
         experimental-snapshot-catch-up-entries: 7\n\
         nosuch: {a: 1}\n",
    )
    .unwrap();
    let config = parsed.config;
    assert_eq!((config.name.as_str(), config.heartbeat.as_millis()), ("m1", 50));
    assert!(!config.pre_vote && config.lease_checkpoint_persist);
    assert_eq!(config.auto_compaction, config::AutoCompaction::Periodic(Duration::from_secs(3600)));
    assert_eq!(config.compaction_sleep.as_millis(), 20);
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.quota_backend_bytes, 1000);
    assert_eq!(config.initial_cluster_token, "etcd-cluster");
    assert_eq!(config.snapshot_catchup_entries, 7);
    assert_eq!(config.peer_tls.names, tls::Names::Common(vec!["a".to_owned(), "b".to_owned()]));
    assert!(config.peer_tls.summary().starts_with("cert = c, key = pk,"));
    assert_eq!(parsed.log.outputs, [log::Output::Stdout]);
    assert!(parsed.notices.contains(&Notice::KeyUnknown { key: "nosuch".to_owned() }));
    // JSON works too, and so does an empty file.
    assert_eq!(file("{\"name\": \"j\", \"max-txn-ops\": 9}").unwrap().config.max_txn_ops, 9);
    assert_eq!(file("").unwrap().config.name, "default");
}

#[test]
fn config_file_errors_are_those_of_etcd() {
    for (text, want) in [
        (
            "heartbeat-interval: 'abc'",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             configYAML.Config.heartbeat-interval of type uint",
        ),
        (
            "experimental-warning-apply-duration: 10m",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             configYAML.Config.experimental-warning-apply-duration of type time.Duration; write \
             experimental-warning-apply-duration: 600000000000 in place of \"10m\"",
        ),
        (
            "log-outputs: stdout",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             configYAML.Config.log-outputs of type []string; write log-outputs: [stdout] in place of \"stdout\"",
        ),
        (
            "pre-vote: \"yes\"",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             configYAML.Config.pre-vote of type bool; write pre-vote: true in place of \"yes\"",
        ),
        (
            "listen-client-urls: bad",
            "unexpected error setting up listen-client-urls: URL scheme must be http, https, unix, or unixs: bad",
        ),
        (
            "name: 5",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal number into Go struct field \
             configYAML.Config.name of type string; write name: \"5\" in place of \"5\"",
        ),
        (
            "quota-backend-bytes: 8G",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             configYAML.Config.quota-backend-bytes of type int64; write quota-backend-bytes: 8589934592 in place of \"8G\"",
        ),
        (
            "listen-client-urls: [http://a:1, http://a:2]",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal array into Go struct field \
             configYAML.configJSON.listen-client-urls of type string; write listen-client-urls: \"http://a:1,http://a:2\" in \
             place of \"http://a:1,http://a:2\"",
        ),
        (
            "discovery-config: {client: {auth: {password: 12345}}}",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal number into Go struct field \
             configYAML.Config.discovery-config.client.auth.password of type string; write password: \"***\" in place of \
             \"***\"",
        ),
        (
            "peer-transport-security: {allowed-cn: x}",
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go struct field \
             securityConfig.configJSON.peer-transport-security.allowed-cn of type []string; write allowed-cn: [x] in place of \
             \"x\"",
        ),
        ("initial-cluster-state: maybe", "unexpected clusterState \"maybe\""),
        ("auto-compaction-mode: 'x'", "unknown auto-compaction-mode \"x\""),
        ("heartbeat-interval: 0", "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            "discovery-config: {token: t}",
            "both --discovery-token and --discovery-endpoints must be set",
        ),
    ] {
        assert_eq!(file(text).map(|parsed| parsed.notices).unwrap_err(), want, "{text}");
    }
    for text in ["a: [", "- a", "a: &x [*x, *x]", "&a [&b [*a]]"] {
        assert!(file(text).is_err(), "{text:?}");
    }
}

#[test]
fn config_file_takes_numbers_for_the_retention() {
    use config::AutoCompaction::{Periodic, Revision};
    let hour = Periodic(Duration::from_secs(3600));
    for (text, want) in [
        ("auto-compaction-retention: 1", hour),
        ("auto-compaction-retention: '1'", hour),
        ("auto-compaction-retention: 60m", hour),
        ("auto-compaction-mode: revision\nauto-compaction-retention: 1_000", Revision(1000)),
    ] {
        assert_eq!(file(text).unwrap().config.auto_compaction, want, "{text}");
    }
}

#[test]
fn config_file_in_an_unreadable_encoding_is_refused() {
    let refused = |bytes: &[u8]| {
        let why = read_file(bytes).map(|parsed| parsed.notices).unwrap_err();
        why.replace("error converting YAML to JSON: yaml: ", "")
    };
    let latin = "line 2: the text is not valid UTF-8; save the file as UTF-8";
    assert_eq!(refused(b"max-wals: 7\nname: caf\xe9\n"), latin);
    let zeros = "control characters are not allowed; save the file as UTF-8";
    assert_eq!(refused(b"n\0a\0m\0e\0:\0 \0a\0"), zeros);
    let half = "the text begins as UTF-16, but is not valid";
    assert_eq!(refused(b"\xff\xfen\0a"), half);
    assert_eq!(refused(b"\xfe\xff\xd8\0\0a"), half);
}

#[test]
fn config_file_keys_of_other_versions_are_unknown_if_they_conflict() {
    let as_version =
        |version: &str, text: &str| file(&format!("emulated-version: {version}\n{text}"));
    let gate = |parsed: &Parsed| parsed.config.initial_corrupt_check;
    for (version, text, unknown) in [
        ("3.7", "proxy: off", "proxy"),
        ("3.6", "enable-v2: true", "enable-v2"),
        ("3.6", "discovery-fallback: proxy", "discovery-fallback"),
        (
            "3.7",
            "experimental-compaction-batch-limit: 5\ncompaction-batch-limit: 6",
            "experimental-compaction-batch-limit",
        ),
        (
            "3.7",
            "compaction-batch-limit: 6\nexperimental-compaction-batch-limit: 5",
            "experimental-compaction-batch-limit",
        ),
        ("3.5", "feature-gates: X=true", "feature-gates"),
        ("3.5", "feature-gates: {LeaseCheckpoint: true}", "feature-gates"),
        ("3.5", "corrupt-check-time: 1s", "corrupt-check-time"),
        ("3.5", "discovery-config: {token: t}", "discovery-config.token"),
    ] {
        let parsed = as_version(version, text).unwrap();
        let told = Notice::KeyUnknown { key: unknown.to_owned() };
        assert!(parsed.notices.contains(&told), "{version} {text}: {:?}", parsed.notices);
        if text.contains("limit") {
            assert_eq!(parsed.config.compaction_batch_limit, 6);
        }
    }
    for order in [
        "feature-gates: InitialCorruptCheck=true\nexperimental-initial-corrupt-check: false",
        "experimental-initial-corrupt-check: false\nfeature-gates: InitialCorruptCheck=true",
    ] {
        assert!(gate(&as_version("3.7", order).unwrap()), "{order}");
        assert!(as_version("3.6", order).is_err(), "{order}");
    }
    // An old key alone still takes effect.
    assert!(gate(&as_version("3.7", "experimental-initial-corrupt-check: true").unwrap()));
    assert!(as_version("3.7", "v2-deprecation: foo").is_ok());
    // Half of a certificate pair, set by a YAML merge.
    let merged = "x: &d {cert-file: a}\nclient-transport-security:\n  <<: *d\n";
    assert!(file(merged).unwrap().config.client_tls.pair.is_none());
}

#[test]
fn emulated_version_variable_works_next_to_a_config_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("etcd.yml");
    let run = |text: &str| {
        std::fs::write(&path, text).unwrap();
        let environment = [("ETCD_EMULATED_VERSION", "3.6"), ("ETCD_MAX_WALS", "9")];
        run_with(&["--config-file", path.to_str().unwrap()], &environment)
    };
    let version = |text| run(text).unwrap().config.emulated_version.unwrap().to_string();
    assert_eq!(version("name: a"), "3.6.18");
    assert_eq!(version("emulated-version: 3.7"), "3.7.5");
    let notices = run("name: a").unwrap().notices;
    assert!(notices.contains(&Notice::Sources {
        command_line: Vec::new(),
        environment: vec!["emulated-version".to_owned()],
        file: vec!["name".to_owned()],
        ignored: vec!["ETCD_MAX_WALS".to_owned()],
    }));
}

#[test]
fn raft_timeouts_are_used_and_raised_to_five_seconds() {
    let seconds = |flags: &[&str]| {
        let timeouts = run(flags).unwrap().config.peer_timeouts;
        (timeouts.read.as_secs(), timeouts.write.as_secs())
    };
    assert_eq!(seconds(&[]), (5, 5));
    assert_eq!(seconds(&["--raft-read-timeout=20s", "--raft-write-timeout=1s"]), (20, 5));
    assert_eq!(seconds(&["--raft-read-timeout=0s", "--raft-write-timeout=1m"]), (5, 60));
}

#[test]
fn flag_values_accepted_by_go_are_accepted() {
    let negative = run(&[
        "--backend-batch-interval=-1s",
        "--compaction-sleep-interval=-1s",
        "--grpc-keepalive-interval=-1s",
        "--warning-unary-request-duration=-1s",
        "--watch-progress-notify-interval=-1s",
        "--raft-read-timeout=-1s",
    ])
    .unwrap()
    .config;
    let zero = Duration::ZERO;
    assert_eq!((negative.compaction_sleep, negative.keepalive_interval), (zero, zero));
    assert_eq!(negative.warning_unary_request_duration, zero);
    assert_eq!(negative.watch_progress_interval.as_millis(), 100);
    let large = run(&[
        "--auth-token-ttl=99999999999",
        "--bcrypt-cost=99999999999",
        "--max-txn-ops=99999999999",
        "--max-request-bytes=99999999999",
        "--max-wals=99999999999",
        "--self-signed-cert-validity=99999999999",
    ]);
    let large = large.unwrap().config;
    assert_eq!((large.max_txn_ops, large.max_request_bytes), (u32::MAX, 2047 << 20));
    assert!(!run(&["--metrics=abc"]).unwrap().config.metrics_extensive);
    assert_eq!(run(&["--max-learners=0"]).unwrap().config.max_learners, 0);
    let told = run(&["--advertise-client-urls=http://127.0.0.1:99999"]).unwrap().config;
    assert_eq!(told.advertise_client_urls[0].to_string(), "http://127.0.0.1:99999");
    assert!(run(&["--advertise-client-urls=unix://sock"]).is_ok());
}

#[test]
fn config_file_overrides_flags_and_variables_with_a_notice() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("etcd.yml");
    std::fs::write(&path, "name: f\n").unwrap();
    let path = path.to_str().unwrap();
    let parsed = run_with(
        &["--config-file", path, "--max-wals=7"],
        &[("ETCD_NAME", "e"), ("ETCD_MAX_WALS", "8")],
    )
    .unwrap();
    assert_eq!((parsed.config.name.as_str(), parsed.config.max_wals), ("f", 5));
    let ignored = ["--max-wals", "ETCD_NAME", "ETCD_MAX_WALS"].map(str::to_owned).to_vec();
    assert!(parsed.notices.contains(&Notice::Sources {
        command_line: Vec::new(),
        environment: Vec::new(),
        file: vec!["name".to_owned()],
        ignored,
    }));
    let parsed = run_with(&[], &[("ETCD_CONFIG_FILE", path)]).unwrap();
    assert_eq!(parsed.config.name, "f");
}

#[test]
fn config_file_fuzz_corpus_passes() {
    let corpus =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus/config_file");
    let mut seeds = 0;
    for seed in std::fs::read_dir(corpus).unwrap() {
        let bytes = std::fs::read(seed.unwrap().path()).unwrap();
        seeds += 1;
        fuzz::config_file(&bytes);
        // A seed that is cut anywhere must be handled too.
        for end in 0..bytes.len() {
            fuzz::config_file(&bytes[..end]);
        }
    }
    assert!(seeds >= 5, "the corpus is nearly empty");
}

#[test]
fn automatic_promotion_is_enabled_only_by_name_and_in_every_version() {
    for version in ["3.5", "3.6", "3.7"] {
        let version = format!("--emulated-version={version}");
        let is_on = |flag| run(&[&version, flag]).unwrap().config.auto_promote_learners;
        assert!(is_on("--feature-gates=AutoPromoteLearners=true"), "{version}");
        assert!(is_on("--auto-promote-learners"), "{version}");
        assert!(!is_on("--feature-gates=AllAlpha=true"), "{version}");
        let variable = [("ETCD_AUTO_PROMOTE_LEARNERS", "true")];
        let parsed = run_with(&[&version], &variable).unwrap();
        assert!(parsed.config.auto_promote_learners, "{version}");
        assert!(!format!("{:?}", parsed.notices).contains("deprecated"), "{version}");
    }
    let keys = "emulated-version: '3.7'\nfeature-gates: AllBeta=true\nauto-promote-learners: true";
    assert!(file(keys).unwrap().config.auto_promote_learners);
}

#[test]
fn feature_gates_are_set_by_name_by_stage_and_by_old_flags() {
    let of = |args: &[&str]| run(args).unwrap().config;
    assert!(of(&["--feature-gates=LeaseCheckpoint=true"]).lease_checkpoint_interval.is_some());
    let bulk =
        of(&["--feature-gates=AllAlpha=true,InitialCorruptCheck=false,CompactHashCheck=false"]);
    assert!(bulk.lease_checkpoint_persist && bulk.prioritizes_revocations);
    assert!(bulk.stops_grpc_on_defrag && bulk.binds_advertised_address);
    assert!(!bulk.initial_corrupt_check && !bulk.compact_hash_check_enabled);
    let is_on = |config: &config::Config, name| {
        config.features.iter().find(|f| f.name == name).unwrap().is_on
    };
    assert!(is_on(&bulk, "AllAlpha") && !is_on(&bulk, "AllBeta"));
    assert!(of(&["--experimental-stop-grpc-service-on-defrag"]).stops_grpc_on_defrag);
    assert!(of(&["--experimental-enable-lease-checkpoint"]).lease_checkpoint_interval.is_some());
    assert!(!is_on(
        &of(&["--experimental-txn-mode-write-with-shared-buffer=false"]),
        "TxnModeWriteWithSharedBuffer"
    ));
}

#[test]
fn auto_compaction_retention_is_hours_a_duration_or_revisions() {
    use config::AutoCompaction::{Off, Periodic, Revision};
    use std::time::Duration;
    for (args, want) in [
        (&["--auto-compaction-retention=1"][..], Periodic(Duration::from_secs(3600))),
        (&["--auto-compaction-retention=30m"], Periodic(Duration::from_secs(1800))),
        (&["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"], Revision(1000)),
        (&["--auto-compaction-mode=revision"], Off),
        // Like etcd, takes the nanoseconds for revisions.
        (&["--auto-compaction-mode=revision", "--auto-compaction-retention=1us"], Revision(1000)),
        (&["--auto-compaction-retention="], Off),
        (&["--auto-compaction-mode="], Off),
        (&[], Off),
    ] {
        assert_eq!(run(args).unwrap().config.auto_compaction, want, "{args:?}");
    }
    assert_eq!(file("auto-compaction-retention: ''").unwrap().config.auto_compaction, Off);
    for (args, want) in [
        (
            &["--auto-compaction-retention=0x10"][..],
            "error parsing CompactionRetention: time: unknown unit \"x\" in duration \"0x10\"",
        ),
        (
            &["--auto-compaction-mode=", "--auto-compaction-retention=1"],
            "unsupported compaction mode ",
        ),
        (&["--auto-compaction-mode=", "--emulated-version=3.6"], "undefined auto-compaction-mode"),
    ] {
        assert_eq!(refused(args), want, "{args:?}");
    }
}

/// GHSA-pm3m-32r3-7mfh (TOB-011): a compaction in the future made etcd loop for ever.
#[test]
fn ghsa_pm3m_32r3_7mfh_negative_retention_compacts_nothing() {
    for mode in ["--auto-compaction-mode=revision", "--auto-compaction-mode=periodic"] {
        let off = run(&[mode, "--auto-compaction-retention=-5m"]).unwrap();
        assert_eq!(off.config.auto_compaction, config::AutoCompaction::Off);
        for retention in ["-1", "99999999999999999999"] {
            let why = refused(&[mode, &format!("--auto-compaction-retention={retention}")]);
            assert!(why.contains("CompactionRetention"), "{retention}: {why}");
        }
    }
}

#[test]
fn v2_proxy_has_the_defaults_of_etcd() {
    assert_eq!(run(&[]).unwrap().v2_proxy, None);
    let on = run(&["--proxy=on", "--listen-client-urls=http://127.0.0.1:1"]).unwrap().v2_proxy;
    assert_eq!(on, Some(V2ProxyOptions::default()));
    let read_only = run(&["--proxy=readonly", "--proxy-dial-timeout=7"]).unwrap().v2_proxy.unwrap();
    assert!(read_only.is_read_only && read_only.dial_limit == Duration::from_millis(7));
    let why = refused(&["--proxy=on", "--emulated-version=3.6"]);
    assert!(why.contains("etcd 3.6 has no proxy of the v2 API"), "{why}");
    let why = refused(&["--proxy=on", "--discovery-token=t", "--discovery-endpoints=http://a:1"]);
    assert!(why.contains("a proxy cannot register"), "{why}");
}

#[test]
fn variable_of_another_version_is_unknown_if_it_would_stop_the_member() {
    let as_version = |version, variables: &[(&str, &str)]| {
        run_with(&[], &[variables, &[("ETCD_EMULATED_VERSION", version)]].concat())
    };
    let old_limit = ("ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "5");
    // The first variable is the unknown one.
    for (version, variables) in [
        ("3.6", &[("ETCD_ENABLE_V2", "true")][..]),
        ("3.7", &[("ETCD_ENABLE_V2", "maybe")]),
        ("3.6", &[("ETCD_PROXY", "on"), ("ETCD_ENABLE_V2", "true")]),
        ("3.6", &[("ETCD_PROXY_DIAL_TIMEOUT", "1s")]),
        ("3.7", &[old_limit, ("ETCD_COMPACTION_BATCH_LIMIT", "6")]),
        ("3.7", &[("ETCD_EXPERIMENTAL_ENABLE_LEASE_CHECKPOINT_PERSIST", "true")]),
        ("3.5", &[("ETCD_COMPACTION_BATCH_LIMIT", "6"), old_limit]),
        ("3.5", &[("ETCD_FEATURE_GATES", "Nosuch=true")]),
        ("3.5", &[("ETCD_DISCOVERY_TOKEN", "t")]),
    ] {
        let parsed = as_version(version, variables).unwrap();
        let unknown = Notice::EnvironmentUnknown { name: variables[0].0.to_owned() };
        assert!(parsed.notices.contains(&unknown), "{version} {variables:?}");
        assert!(parsed.config.v2 == V2Api::Kept && parsed.v2_proxy.is_none());
    }
    // Other old variables still take effect, and other errors still stop the member.
    let v2 = ("ETCD_ENABLE_V2", "true");
    assert_eq!(as_version("3.7", &[v2, old_limit]).unwrap().config.compaction_batch_limit, 5);
    assert!(as_version("3.6", &[v2, ("ETCD_MAX_WALS", "x")]).is_err());
    assert!(as_version("3.5", &[("ETCD_ENABLE_V2", "maybe")]).is_err());
    assert!(as_version("3.6", &[old_limit, ("ETCD_COMPACTION_BATCH_LIMIT", "6")]).is_err());
}

#[test]
fn old_and_new_name_conflict_only_if_their_values_differ() {
    for table::Alias { old, new, .. } in table::ALIASES {
        let kind = find(new).unwrap().kind;
        let [value, equal, different] = if kind == table::Kind::Bool {
            ["false", "0", "true"]
        } else if kind == table::Kind::Duration {
            ["1m", "60s", "2m"]
        } else {
            ["7", "7", "8"]
        };
        for (other, starts) in [(equal, true), (different, false)] {
            let variables = [(&*variable(old), value), (&*variable(new), other)];
            assert_eq!(run_with(&[], &variables).is_ok(), starts, "{variables:?}");
            let argument = format!("--{old}={value}");
            assert_eq!(run_with(&[&argument], &variables[1..]).is_ok(), starts, "{argument}");
        }
    }
    for value in [true, false] {
        let old = ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", &*value.to_string());
        let gate = ("ETCD_FEATURE_GATES", "InitialCorruptCheck=true");
        assert_eq!(run_with(&[], &[old, gate]).is_ok(), value);
    }
    file("experimental-compaction-batch-limit: 7\ncompaction-batch-limit: 7").unwrap();
}
