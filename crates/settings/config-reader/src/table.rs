//! Finds flags by name: those of [`config::table`], and the names that earlier versions of etcd had.

pub(crate) use config::flag::{Flag, Kind, Support};
pub(crate) use config::table::FLAGS;
use config::versions::Versions;

/// The versions that have the flags of the v2 API and its proxy.
pub(crate) const V2_API: Versions = Versions::ALL.until(5);

/// The versions that have the old names of flags and feature gates, which begin with `experimental-`.
pub(crate) const OLD_NAMES: Versions = Versions::ALL.until(6);

/// An old name of a flag.
#[derive(Debug)]
pub(crate) struct Alias {
    pub(crate) old: &'static str,
    pub(crate) new: &'static str,
    /// The versions that have the old name.
    pub(crate) versions: Versions,
}

const fn alias(old: &'static str, new: &'static str, since: u32) -> Alias {
    Alias { old, new, versions: OLD_NAMES.since(since) }
}

/// Old names of flags, from 3.5 and 3.6.
pub(crate) const ALIASES: &[Alias] = &[
    alias("experimental-compact-hash-check-time", "compact-hash-check-time", 5),
    alias("experimental-compaction-batch-limit", "compaction-batch-limit", 5),
    alias("experimental-compaction-sleep-interval", "compaction-sleep-interval", 5),
    alias("experimental-corrupt-check-time", "corrupt-check-time", 5),
    alias("experimental-downgrade-check-time", "downgrade-check-time", 5),
    alias("experimental-memory-mlock", "memory-mlock", 5),
    alias(
        "experimental-bootstrap-defrag-threshold-megabytes",
        "bootstrap-defrag-threshold-megabytes",
        5,
    ),
    alias("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification", 5),
    alias("experimental-snapshot-catchup-entries", "snapshot-catchup-entries", 5),
    alias("experimental-warning-apply-duration", "warning-apply-duration", 5),
    alias("experimental-warning-unary-request-duration", "warning-unary-request-duration", 6),
    alias("experimental-watch-progress-notify-interval", "watch-progress-notify-interval", 5),
    alias("experimental-enable-distributed-tracing", "enable-distributed-tracing", 5),
    alias("experimental-distributed-tracing-address", "distributed-tracing-address", 5),
    alias("experimental-distributed-tracing-service-name", "distributed-tracing-service-name", 5),
    alias("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id", 5),
    alias("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate", 5),
];

/// Flags of the first etcd versions, which every later one accepts and ignores. They never take the next argument as their
/// value.
pub(crate) const LEGACY: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// Keys of the configuration file that are not in [`FLAGS`], with the flag name that each stands for.
pub(crate) const KEY_ALIASES: &[(&str, &str)] = &[
    // etcd's own misspelling, in 3.5 and 3.6.
    ("experimental-snapshot-catch-up-entries", "experimental-snapshot-catchup-entries"),
    (
        "experimental-peer-skip-client-san-verification",
        "experimental-peer-skip-client-san-verification",
    ),
];

/// Finds a flag by its current name or an old one.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    let current = ALIASES.iter().find(|alias| alias.old == name).map_or(name, |alias| alias.new);
    config::table::find(current)
}

/// All names of all flags, including old ones.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|flag| flag.name).chain(ALIASES.iter().map(|alias| alias.old))
}
