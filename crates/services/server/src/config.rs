//! Configuration of a member, already validated: names, URLs, directories, intervals and limits.
//!
//! The server itself reads no flags. Units are in the types: intervals are [`Duration`](std::time::Duration)s, sizes are bytes.

pub use ::config::{
    AddressRateLimit, AuditLog, AuditOutput, AuditOutputs, AutoCompaction, AutoDefrag, AutoJoin,
    Backup, BackupOptions, ClusterState, Config, Feature, GRPC_OVERHEAD_BYTES, JoinPassword,
    LEASE_CHECKPOINT_INTERVAL, PeerTimeouts, QUOTA_DEFAULT_BYTES, RateLimit, RateLimitScope,
    Reloaded, Reloader, Setting, TRACES_PER_MILLION_MAX, Tracing, Url, UrlError, V2Api, Version,
    parse_initial_cluster, parse_rate_limits,
};
pub(crate) use ::config::{AnyRateLimit, listeners};
pub use tls::{
    Ciphers as TlsCiphers, Error as TlsError, Names as TlsNames, Pair as TlsPair,
    Settings as TlsSettings, Version as TlsVersion, Versions as TlsVersions,
};
