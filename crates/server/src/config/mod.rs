//! Configuration of a member, already validated: names, URLs, directories, intervals and limits.
//!
//! The `etcd` binary turns its flags into a [`Config`]; the server itself reads no flags. Units are in the types: intervals
//! are [`Duration`]s, sizes are bytes.

mod auto_join;
mod defaults;
mod initial_cluster;
pub(crate) mod listeners;
mod operations;
mod rate_limit;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use address::{Url, UrlError, parse_initial_cluster};
pub use auto_join::{AutoJoin, JoinPassword};
pub use diagnosis::Setting;
pub use machine::Version;
pub use operations::{
    AuditLog, AuditOutput, AuditOutputs, AutoDefrag, Backup, BackupOptions, Reloaded, Reloader,
};
pub use otlp::PER_MILLION_MAX as TRACES_PER_MILLION_MAX;
pub use peer::Timeouts as PeerTimeouts;
pub(crate) use rate_limit::AnyRateLimit;
pub use rate_limit::{AddressRateLimit, RateLimit, RateLimitScope, parse_rate_limits};
pub use tls::{
    Ciphers as TlsCiphers, Error as TlsError, Names as TlsNames, Pair as TlsPair,
    Settings as TlsSettings, Version as TlsVersion, Versions as TlsVersions,
};

/// Interval at which a leader checkpoints the remaining time of long leases, as in etcd.
pub const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Default quota of the database, as in etcd: 2 GiB.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// Room for gRPC framing and metadata on top of the largest request.
pub const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;

/// Whether the member founds a cluster or joins one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    /// Founds a new cluster.
    New,
    /// Joins an existing cluster.
    Existing,
}

/// Where trace spans of calls are sent, and which calls are traced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tracing {
    /// `host:port` of a collector that takes OTLP over gRPC.
    pub address: String,
    /// Service name in the spans; the same for all members.
    pub service_name: String,
    /// Identifies this member in the spans; empty to leave it out.
    pub instance_id: String,
    /// How many out of a million traces that begin at this member are sampled. Traces that the caller samples are always
    /// recorded.
    pub rate_per_million: u32,
}

/// When the history is compacted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Never.
    Off,
    /// Keeps the revisions of this last period.
    Periodic(Duration),
    /// Keeps this many revisions.
    Revision(i64),
}

/// A feature gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    /// etcd's name of the gate.
    pub name: &'static str,
    /// etcd's maturity stage of the feature: `ALPHA` or `BETA`.
    pub stage: &'static str,
    /// Whether it is on.
    pub is_on: bool,
}

/// Treatment of the v2 API (`--enable-v2`, `--v2-deprecation`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum V2Api {
    /// Serves it.
    Served,
    /// Does not serve it, but keeps the keys of clients of other members.
    #[default]
    Kept,
    /// Like `Kept`, but 3.6 and later also start with such keys, and drop them.
    Unchecked,
    /// Does not start with such keys.
    Refused,
}

/// Configuration of a member.
#[derive(Debug, Clone)]
pub struct Config {
    /// The member's name.
    pub name: String,
    /// Directory that contains `member/`.
    pub data_dir: PathBuf,
    /// Directory of the write-ahead log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// URLs to listen on for other members.
    pub listen_peer_urls: Vec<Url>,
    /// URLs to listen on for clients.
    pub listen_client_urls: Vec<Url>,
    /// URLs to listen on for HTTP clients. If there are any, `listen_client_urls` serve only gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// URLs to listen on for health and metrics, in addition to the client URLs.
    pub listen_metrics_urls: Vec<Url>,
    /// Origins whose web pages may send requests (CORS), or `*`.
    pub cors: Vec<String>,
    /// Host names that are accepted in requests without TLS, or `*`.
    pub host_whitelist: Vec<String>,
    /// Peer URLs that this member advertises to the other members.
    pub initial_advertise_peer_urls: Vec<Url>,
    /// Client URLs that this member advertises.
    pub advertise_client_urls: Vec<Url>,
    /// The founding members of the cluster and their peer URLs, by name.
    pub initial_cluster: Vec<(String, Vec<Url>)>,
    /// Whether the cluster is new.
    pub initial_cluster_state: ClusterState,
    /// Token that is hashed into the IDs of the cluster and its founding members.
    pub initial_cluster_token: String,
    /// Whether a member without data joins the running cluster by itself; `None` if it does not.
    pub auto_join: Option<AutoJoin>,
    /// The etcd version to emulate; `None` for that of the cluster.
    pub emulated_version: Option<Version>,
    /// The etcd version of a new cluster, unless [`Config::emulated_version`] is set.
    pub initial_cluster_version: Version,
    /// Whether to continue as a cluster of one, without the other members.
    pub force_new_cluster: bool,
    /// Maximum number of learners, since 3.6.
    pub max_learners: usize,
    /// Applied entries between two raft snapshots; `None` for the default of the emulated version.
    pub snapshot_count: Option<u64>,
    /// Entries before a raft snapshot that stay in memory, for followers that are behind.
    pub snapshot_catchup_entries: u64,
    /// Snapshot files kept; 0 keeps all.
    pub max_snapshots: usize,
    /// Log segments kept; 0 keeps all.
    pub max_wals: usize,
    /// Interval of the leader's heartbeats; one tick of the raft core.
    pub heartbeat: Duration,
    /// Time without a leader after which a member campaigns.
    pub election: Duration,
    /// Whether the election timer is advanced at start, so that the first election comes early.
    pub initial_election_tick_advance: bool,
    /// Whether a member runs a pre-vote before it raises the term.
    pub pre_vote: bool,
    /// Whether membership changes that could cost the quorum are refused.
    pub strict_reconfig_check: bool,
    /// Interval at which a leader checkpoints the remaining time of long leases; `None` for never.
    pub lease_checkpoint_interval: Option<Duration>,
    /// Whether these checkpoints survive a restart before 3.6 as well.
    pub lease_checkpoint_persist: bool,
    /// The v2 API, which only members of 3.5 have.
    pub v2: V2Api,
    /// Whether the member starts without the v2 API if its cluster's version has none. etcd 3.6 refuses the flag
    /// `--enable-v2`, but ignores the variable and the key.
    pub v2_is_optional: bool,
    /// Prefix of the keys of v3 that the v2 API serves; `None` if it has keys of its own.
    pub v2_over_v3: Option<String>,
    /// Interval at which a leader checks whether a downgrade is complete; zero for never.
    pub downgrade_check_interval: Duration,
    /// Whether a member compares its data with the other members' before it starts.
    pub initial_corrupt_check: bool,
    /// Interval at which a leader compares the members' data; zero for never.
    pub corrupt_check_time: Duration,
    /// Whether a leader compares the hashes that the members computed during compactions.
    pub compact_hash_check_enabled: bool,
    /// Interval of that comparison.
    pub compact_hash_check_time: Duration,
    /// When the history is compacted automatically.
    pub auto_compaction: AutoCompaction,
    /// Maximum size of a request, as encoded for the raft log.
    pub max_request_bytes: u64,
    /// Maximum number of operations in a transaction.
    pub max_txn_ops: u32,
    /// Maximum number of streams on one client connection.
    pub max_concurrent_streams: u32,
    /// Size of the database at which writes stop; 0 for the default, negative for no limit.
    pub quota_backend_bytes: i64,
    /// Limit of the member's anonymous memory in bytes. All caps on queues and buffers are derived from it.
    pub memory_limit: u64,
    /// Maximum time that a change waits for a commit of the database.
    pub backend_batch_interval: Duration,
    /// Maximum number of operations that wait for a commit of the database.
    pub backend_batch_limit: usize,
    /// Revisions that are removed in one batch of a compaction.
    pub compaction_batch_limit: usize,
    /// Pause between two batches of a compaction.
    pub compaction_sleep: Duration,
    /// Interval of progress notifications to idle watchers.
    pub watch_progress_interval: Duration,
    /// Idle time after which a client connection is pinged; zero for never.
    pub keepalive_interval: Duration,
    /// Time that a client has to answer a ping.
    pub keepalive_timeout: Duration,
    /// TLS settings of client connections.
    pub client_tls: tls::Settings,
    /// TLS settings of connections between members.
    pub peer_tls: tls::Settings,
    /// Whether a certificate for client connections is generated if none is configured.
    pub client_auto_tls: bool,
    /// Whether a certificate for connections between members is generated if none is configured.
    pub peer_auto_tls: bool,
    /// Years for which a generated certificate is valid.
    pub self_signed_years: u32,
    /// Kind of auth tokens and its options, in the form of `--auth-token`.
    pub auth_token: String,
    /// JWT options of a second key, whose tokens are accepted too; empty for none.
    pub auth_token_fallback: String,
    /// Lifetime of a simple token that is not used; zero for etcd's 5 minutes.
    pub auth_token_ttl: Duration,
    /// bcrypt cost: hashing a password takes 2 to the power of this many rounds.
    pub bcrypt_cost: u32,
    /// Whether the JSON gateway is enabled.
    pub enable_grpc_gateway: bool,
    /// Whether the metrics include the times of calls.
    pub metrics_extensive: bool,
    /// Tracing of calls; `None` if it is off.
    pub tracing: Option<Tracing>,
    /// Whether runtime profiles are served to HTTP clients.
    pub enable_pprof: bool,
    /// Read and write timeouts of connections between members.
    pub peer_timeouts: PeerTimeouts,
    /// Minimum interval between two pings of a client.
    pub keepalive_min_time: Duration,
    /// Time to apply an entry above which it is logged as slow.
    pub warning_apply_duration: Duration,
    /// Time to answer a call above which it is logged as slow.
    pub warning_unary_request_duration: Duration,
    /// At start, the database is defragmented if this frees at least this many MiB; zero for never.
    pub bootstrap_defrag_threshold_mib: u64,
    /// Whether writes are left without fsync, so that a crash may lose them.
    pub unsafe_no_fsync: bool,
    /// Whether other processes may listen on the same ports.
    pub socket_reuse_port: bool,
    /// Whether the health service reports NOT_SERVING while the database is defragmented.
    pub stops_grpc_on_defrag: bool,
    /// Whether this member, as a learner, serves linearizable reads and watches, and is not promoted automatically.
    pub learner_serve_reads: bool,
    /// A leader transfers leadership to a healthy voter with a higher value.
    pub leader_priority: u32,
    /// How long this member, as the leader, may defer appends to followers outside the quorum; zero for not at all.
    pub replication_batch_interval: Duration,
    /// Whether this member, as the leader, promotes learners that have caught up.
    pub auto_promote_learners: bool,
    /// Whether lease revocations are still proposed when the state machine is too far behind the log for other requests
    /// (3.7).
    pub prioritizes_revocations: bool,
    /// Whether connections to other members use the advertised address as their local address.
    pub binds_advertised_address: bool,
    /// Automatic defragmentation; `None` if it is off.
    pub auto_defrag: Option<AutoDefrag>,
    /// Whether the member clears its own NOSPACE alarm when there is room again.
    pub auto_disalarm: bool,
    /// Scheduled backups; `None` if they are off.
    pub backup: Option<Backup>,
    /// Compression, encryption and long-term retention of those backups.
    pub backup_options: BackupOptions,
    /// Time between two scrubs of the database and the WAL; `None` if scrubbing is off.
    pub scrub_interval: Option<Duration>,
    /// Whether a database is replaced with the leader's on any finding, including that a majority has other data: `--auto-repair=true`.
    pub auto_repair: bool,
    /// Whether a database that fails its checksums is replaced without `auto_repair`. Only `--auto-repair=false` turns it off.
    pub repairs_on_checksum: bool,
    /// Time for which this member, after it has replaced itself, keeps further voters from doing so; `None` for no limit.
    pub auto_join_replace_interval: Option<Duration>,
    /// Whether the status page is served.
    pub enable_status_page: bool,
    /// The audit log; `None` if it is off.
    pub audit: Option<AuditLog>,
    /// Limits on the rate of requests.
    pub rate_limits: Vec<RateLimit>,
    /// Limits on the rate of requests, by client address.
    pub address_rate_limits: Vec<AddressRateLimit>,
    /// Reads `--runtime-config-file` again; `None` without one.
    pub reloader: Option<Reloader>,
    /// Reads the whole configuration as the next start would, for `etcdctl doctor`; `None` if no file is part of it.
    pub restart_check: Option<Reloader>,
    /// All flags with their sources, for `etcdctl config show`.
    pub settings: Vec<Setting>,
    /// The feature gates, for the log and the metrics.
    pub features: Vec<Feature>,
    /// The command line without passwords, as the debug endpoints show it.
    pub command_line: Vec<String>,
}

impl Config {
    /// Returns the directory `member/`, which contains all files of the member, except perhaps the write-ahead log.
    #[must_use]
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// Returns the path of the database file.
    #[must_use]
    pub fn db_path(&self) -> PathBuf {
        self.member_dir().join("snap").join("db")
    }

    /// Returns the directory of the write-ahead log.
    #[must_use]
    pub fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member_dir().join("wal"))
    }

    /// Returns the file in which the v2 proxy keeps the peer URLs of the cluster.
    #[must_use]
    pub fn v2_proxy_cluster_file(&self) -> PathBuf {
        self.data_dir.join("proxy/cluster")
    }

    /// Returns the size of the database at which writes stop; `None` for no limit.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        match self.quota_backend_bytes {
            0 => Some(QUOTA_DEFAULT_BYTES),
            bytes => u64::try_from(bytes).ok(),
        }
    }

    /// Returns the number of applied entries between two raft snapshots, for a member of this version.
    #[must_use]
    pub fn snapshot_count(&self, version: Version) -> u64 {
        self.snapshot_count.unwrap_or(if version.has_low_snapshot_count() {
            10_000
        } else {
            100_000
        })
    }

    /// Returns the election timeout in ticks of the raft core.
    #[must_use]
    pub fn election_ticks(&self) -> u32 {
        let ticks = self.election.as_millis() / self.heartbeat.as_millis().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX).max(2)
    }

    /// Returns the local address for connections to other members, if they are to use the advertised one: the first IP
    /// address in the advertised URLs that is neither a loopback address nor unspecified.
    #[must_use]
    pub fn local_address(&self) -> Option<IpAddr> {
        if !self.binds_advertised_address {
            return None;
        }
        self.initial_advertise_peer_urls
            .iter()
            .filter_map(|url| url.host().parse::<IpAddr>().ok())
            .find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    /// Returns the timeout of a request: 5 seconds and two election timeouts, as in etcd.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }

    /// Returns the timeout for connecting to another member: 1 second and an election timeout, as in etcd.
    #[must_use]
    pub fn peer_dial_limit(&self) -> Duration {
        Duration::from_secs(1) + self.election
    }

    /// Returns true if the member has a write-ahead log, which means that it was started before. Creates no files.
    #[must_use]
    pub fn has_log(&self) -> bool {
        std::fs::read_dir(self.wal_path()).is_ok_and(|mut entries| {
            entries.any(|entry| {
                entry.is_ok_and(|entry| entry.path().extension().is_some_and(|e| e == "wal"))
            })
        })
    }

    /// Returns the ID that this member has if it founds a cluster.
    #[must_use]
    pub fn founder_id(&self) -> u64 {
        let urls: Vec<String> =
            self.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
        machine::ids::founder_id(&urls, &self.initial_cluster_token)
    }

    /// Returns true if a separate directory is configured for the write-ahead log. For messages.
    #[must_use]
    pub fn has_dedicated_wal_dir(&self) -> bool {
        self.wal_dir.as_deref().is_some_and(|path| path != Path::new(""))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_address_is_the_first_advertised_one_that_others_can_use() {
        let dir = Path::new("unused");
        let of = |is_on, urls: &[&str]| {
            let config = Config {
                binds_advertised_address: is_on,
                initial_advertise_peer_urls: urls.iter().map(|u| Url::parse(u).unwrap()).collect(),
                ..Config::new(dir)
            };
            config.local_address().map(|address| address.to_string())
        };
        let urls =
            ["http://localhost:1", "http://127.0.0.1:2", "http://0.0.0.0:3", "http://[::1]:4"];
        assert_eq!(of(true, &urls), None);
        let urls = [&urls[..], &["https://10.0.0.7:5", "http://[fd00::1]:6"]].concat();
        assert_eq!(of(true, &urls).as_deref(), Some("10.0.0.7"));
        assert_eq!(of(true, &["http://[fd00::1]:6"]).as_deref(), Some("fd00::1"));
        assert_eq!(of(false, &urls), None);
    }
}
