//! The settings of a member: their declarations, and the [`Config`] that holds their validated values.
//!
//! [`table`] declares each setting once. The crate `config-reader` reads their values from the command line, the environment and files.
//!
//! The library exports most types of this crate. Their members that are only for the server are hidden from the documentation.

mod auto_join;
pub mod flag;
pub mod go;
mod initial_cluster;
pub mod listeners;
mod operations;
mod rate_limit;
pub mod shared;
pub mod table;
mod v2_proxy;
pub mod value;
pub mod version;
pub mod versions;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use ::versions::Version;
pub use address::{Url, UrlError, parse_initial_cluster};
pub use auto_join::{AutoJoin, JoinPassword};
pub use cmdline::Setting;
pub use dial::Timeouts as PeerTimeouts;
pub use operations::{
    AuditLog, AuditOutput, AuditOutputs, AutoDefrag, Backup, BackupOptions, Reloaded, Reloader,
};
pub use rate_limit::{
    AddressRateLimit, AnyRateLimit, RateLimit, RateLimitScope, parse_rate_limits,
};
pub use table::Config;
pub use v2_proxy::V2ProxyOptions;

/// Interval at which a leader checkpoints the remaining time of long leases, as in etcd.
pub const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The default of `--backend-batch-interval`. etcd has 100 ms, but the WAL already makes the writes durable.
pub const BACKEND_BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The sampling rate that records every trace.
pub const TRACES_PER_MILLION_MAX: u32 = 1_000_000;

/// A retention from which revision mode warns. It is what `1s` means there, and more revisions than a database holds.
pub const UNREACHABLE_RETENTION: i64 = 1_000_000_000;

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

impl Config {
    /// Returns the configuration that `etcd --data-dir` has without other flags: a new cluster of one member, on `localhost`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: data_dir.into(), ..Self::defaults() }
    }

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
        ids::founder_id(&urls, &self.initial_cluster_token)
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
