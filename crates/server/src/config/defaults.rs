//! The default configuration. A test of the `etcd` binary compares it with the defaults of the flags.

use std::path::PathBuf;
use std::time::Duration;

use super::{AutoCompaction, ClusterState, Config, Url, V2Api};

impl Config {
    /// Returns the configuration that `etcd --data-dir` has without other flags: a new cluster of one member, on `localhost`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let url = |text| Url::parse(text).expect("the default URLs are valid");
        let peer_urls = vec![url("http://localhost:2380")];
        let client_urls = vec![url("http://localhost:2379")];
        Self {
            name: "default".to_owned(),
            data_dir: data_dir.into(),
            wal_dir: None,
            listen_peer_urls: peer_urls.clone(),
            listen_client_urls: client_urls.clone(),
            listen_client_http_urls: Vec::new(),
            listen_metrics_urls: Vec::new(),
            cors: vec!["*".to_owned()],
            host_whitelist: vec!["*".to_owned()],
            initial_advertise_peer_urls: peer_urls.clone(),
            advertise_client_urls: client_urls,
            initial_cluster: vec![("default".to_owned(), peer_urls)],
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".to_owned(),
            emulated_version: None,
            force_new_cluster: false,
            max_learners: 1,
            snapshot_count: None,
            snapshot_catchup_entries: 5_000,
            max_snapshots: 5,
            max_wals: 5,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(1000),
            initial_election_tick_advance: true,
            strict_reconfig_check: true,
            pre_vote: true,
            lease_checkpoint_interval: None,
            lease_checkpoint_persist: false,
            v2: V2Api::Kept,
            v2_is_optional: false,
            v2_over_v3: None,
            downgrade_check_interval: Duration::from_secs(5),
            initial_corrupt_check: false,
            corrupt_check_time: Duration::ZERO,
            compact_hash_check_enabled: false,
            compact_hash_check_time: Duration::from_secs(60),
            auto_compaction: AutoCompaction::Off,
            max_request_bytes: 1_572_864,
            max_txn_ops: 128,
            max_concurrent_streams: u32::MAX,
            memory_limit: memory::detect(),
            quota_backend_bytes: 0,
            backend_batch_interval: Duration::from_millis(100),
            backend_batch_limit: 10_000,
            compaction_batch_limit: 1_000,
            compaction_sleep: Duration::from_millis(10),
            watch_progress_interval: Duration::from_secs(600),
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            client_tls: tls::Settings::default(),
            peer_tls: tls::Settings { check_origin: true, ..tls::Settings::default() },
            client_auto_tls: false,
            peer_auto_tls: false,
            self_signed_years: 1,
            auth_token: "simple".to_owned(),
            auth_token_ttl: Duration::from_secs(300),
            bcrypt_cost: 10,
            enable_grpc_gateway: true,
            metrics_extensive: false,
            tracing: None,
            enable_pprof: false,
            command_line: Vec::new(),
            peer_timeouts: peer::Timeouts::DEFAULT,
            keepalive_min_time: Duration::from_secs(5),
            warning_apply_duration: Duration::from_millis(100),
            warning_unary_request_duration: Duration::from_millis(300),
            bootstrap_defrag_threshold_mib: 0,
            unsafe_no_fsync: false,
            socket_reuse_port: false,
            stops_grpc_on_defrag: false,
            prioritizes_revocations: false,
            binds_advertised_address: false,
            features: Vec::new(),
        }
    }
}
