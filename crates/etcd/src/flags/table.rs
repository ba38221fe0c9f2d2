//! Every flag of etcd 3.5 to 3.7: its kind, its default, its key in the configuration file, the versions that have it, and
//! whether retcd supports it.
//!
//! Only this table lists all flags: the readers of the command line, the environment and the configuration file use it, and so
//! do `--help` and `docs/flags.md`. The meaning of each flag is in `config`.

use super::versions::Versions;

/// The versions that have the flags of the v2 API and its proxy.
pub(super) const V2_API: Versions = Versions::ALL.until(5);

/// The versions that have the old names of flags and feature gates, which begin with `experimental-`.
pub(super) const OLD_NAMES: Versions = Versions::ALL.until(6);

/// The type of a flag's value. It determines how the value is parsed, and the error for an invalid one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    /// Unsigned, at most this many bits.
    Unsigned(u32),
    Signed,
    /// Text as Go writes it on the command line, nanoseconds in the configuration file.
    Duration,
    /// A list of URLs, checked when read; in the configuration file it is one text with commas.
    Urls,
    /// A list of words: with commas on the command line, a sequence in the configuration file.
    List,
    /// Exactly one of these words.
    OneOf(&'static [&'static str]),
}

/// Whether retcd supports a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    /// Supported.
    Full,
    /// Without effect here: accepted, with a warning for any value but the default.
    Ignored,
}

/// A flag of the member.
#[derive(Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) default: &'static str,
    pub(super) support: Support,
    /// Its description in `--help` and in the manual.
    pub(super) help: &'static str,
    /// Its key in the configuration file, with a dot between a mapping and a key in it. `None` if the file cannot set it.
    pub(super) key: Option<&'static str>,
    /// The versions that have the flag. The command line accepts nearly all flags whatever version is emulated, since the
    /// cluster decides on the version.
    pub(super) versions: Versions,
    /// The last minor version that reads the key, if the flag itself lived longer.
    key_until: Option<u32>,
    /// No version of etcd has the flag.
    pub(super) is_retcd_only: bool,
}

impl Flag {
    const fn key(mut self, key: &'static str) -> Self {
        self.key = Some(key);
        self
    }

    const fn no_key(mut self) -> Self {
        self.key = None;
        self
    }

    const fn since(mut self, minor: u32) -> Self {
        self.versions = self.versions.since(minor);
        self
    }

    const fn until(mut self, minor: u32) -> Self {
        self.versions = self.versions.until(minor);
        self
    }

    const fn key_until(mut self, minor: u32) -> Self {
        self.key_until = Some(minor);
        self
    }

    const fn retcd_only(mut self) -> Self {
        self.is_retcd_only = true;
        self
    }

    /// Returns the versions that read the flag's key in the configuration file.
    pub(super) fn key_versions(&self) -> Versions {
        self.key_until.map_or(self.versions, |minor| self.versions.until(minor))
    }

    /// The Go type of the flag's field in etcd, for error texts.
    pub(super) fn go_type(&self) -> &'static str {
        match (self.kind, self.name) {
            (Text | Urls | OneOf(_), _) => "string",
            (Bool, _) => "bool",
            (List, _) => "[]string",
            (Duration, _) => "time.Duration",
            (Signed, "quota-backend-bytes") => "int64",
            (Signed, _) => "int",
            (Unsigned(_), "snapshot-count" | "snapshot-catchup-entries") => "uint64",
            (Unsigned(_), "max-concurrent-streams") => "uint32",
            (Unsigned(_), _) => "uint",
        }
    }
}

const fn flag(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
    help: &'static str,
) -> Flag {
    Flag {
        name,
        kind,
        default,
        support,
        help,
        key: Some(name),
        versions: Versions::ALL,
        key_until: None,
        is_retcd_only: false,
    }
}

/// An old name of a flag.
#[derive(Debug)]
pub(super) struct Alias {
    pub(super) old: &'static str,
    pub(super) new: &'static str,
    /// The versions that have the old name.
    pub(super) versions: Versions,
}

const fn alias(old: &'static str, new: &'static str, since: u32) -> Alias {
    Alias { old, new, versions: OLD_NAMES.since(since) }
}

use Kind::{Bool, Duration, List, OneOf, Signed, Text, Unsigned, Urls};
use Support::{Full, Ignored};

/// The table, in the order of `--help`.
pub(super) const FLAGS: &[Flag] = &[
    // Member.
    flag(
        "name",
        Text,
        "default",
        Full,
        "Name of this member; members of one cluster have different names.",
    ),
    flag(
        "data-dir",
        Text,
        "",
        Full,
        "Data directory (default NAME.etcd in the working directory).",
    ),
    flag(
        "wal-dir",
        Text,
        "",
        Full,
        "Directory of the WAL (default: inside the data directory).",
    ),
    flag(
        "snapshot-count",
        Unsigned(64),
        "100000",
        Full,
        "Most applied entries between two raft snapshots (from 3.6 on the default is 10000).",
    ),
    flag(
        "snapshot-catchup-entries",
        Unsigned(64),
        "5000",
        Full,
        "Raft entries kept in memory behind a snapshot for slow followers.",
    )
    .since(6),
    flag(
        "heartbeat-interval",
        Unsigned(64),
        "100",
        Full,
        "Milliseconds between two heartbeats of the leader.",
    ),
    flag(
        "election-timeout",
        Unsigned(64),
        "1000",
        Full,
        "Milliseconds without a leader after which a member campaigns.",
    ),
    flag(
        "initial-election-tick-advance",
        Bool,
        "true",
        Full,
        "Start the first election early instead of after a whole timeout.",
    ),
    flag(
        "listen-peer-urls",
        Urls,
        "http://localhost:2380",
        Full,
        "URLs to listen on for other members.",
    ),
    flag(
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        Full,
        "URLs to listen on for clients.",
    ),
    flag("listen-client-http-urls", Urls, "", Full, "URLs that serve only HTTP to clients."),
    flag("listen-metrics-urls", Urls, "", Full, "URLs that serve only metrics and health."),
    flag("max-snapshots", Unsigned(64), "5", Full, "Raft snapshot files to keep (0: all)."),
    flag("max-wals", Unsigned(64), "5", Full, "WAL files to keep, if there is disk space (0: all)."),
    flag(
        "quota-backend-bytes",
        Signed,
        "0",
        Full,
        "Size of the database that raises the NOSPACE alarm (0: 2 GiB, negative: none).",
    ),
    flag(
        "memory-limit",
        Text,
        "auto",
        Full,
        "Memory limit that sizes the member's buffers, such as 512MiB (auto: the cgroup's limit, else the machine's memory).",
    )
    .retcd_only(),
    flag(
        "backend-batch-interval",
        Duration,
        "0",
        Full,
        "Maximum time between two backend commits (0: 100ms).",
    ),
    flag(
        "backend-batch-limit",
        Signed,
        "0",
        Full,
        "Maximum number of operations in one backend commit (0: 10000).",
    ),
    flag(
        "backend-bbolt-freelist-type",
        Text,
        "map",
        Ignored,
        "Type of bbolt's freelist; retcd has only one.",
    ),
    flag("max-txn-ops", Unsigned(64), "128", Full, "Maximum number of operations in one transaction."),
    flag(
        "max-request-bytes",
        Unsigned(64),
        "1572864",
        Full,
        "Maximum request size, in bytes.",
    ),
    flag(
        "max-concurrent-streams",
        Unsigned(32),
        "4294967295",
        Full,
        "Maximum number of concurrent streams on one client connection.",
    ),
    flag(
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        Full,
        "Minimum interval between a client's keepalive pings.",
    ),
    flag(
        "grpc-keepalive-interval",
        Duration,
        "2h",
        Full,
        "Idle time after which a client is pinged (0: never).",
    ),
    flag("grpc-keepalive-timeout", Duration, "20s", Full, "Timeout for a client's response to a keepalive ping."),
    flag("socket-reuse-port", Bool, "false", Full, "Set SO_REUSEPORT on listeners.")
        .key("socket-options.reuse-port"),
    flag("socket-reuse-address", Bool, "false", Full, "Set SO_REUSEADDR on listeners.")
        .key("socket-options.reuse-address"),
    flag("raft-read-timeout", Duration, "5s", Full, "Read timeout of connections between members.")
        .no_key(),
    flag(
        "raft-write-timeout",
        Duration,
        "5s",
        Full,
        "Write timeout of connections between members.",
    )
    .no_key(),
    flag("memory-mlock", Bool, "false", Full, "Lock all memory of the process.").since(6),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Unsigned(64),
        "0",
        Full,
        "Defragment at start if that frees at least this many megabytes (0: never).",
    )
    .since(6),
    flag("enable-grpc-gateway", Bool, "true", Full, "Serve the JSON gateway under /v3/."),
    // Clustering.
    flag(
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        Full,
        "Peer URLs that this member advertises to the cluster.",
    ),
    flag(
        "initial-cluster",
        Text,
        "default=http://localhost:2380",
        Full,
        "The members that bootstrap the cluster: NAME=URL,NAME=URL.",
    ),
    flag(
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        Full,
        "Whether to bootstrap a new cluster or join an existing one.",
    ),
    flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        Full,
        "Token that gives clusters with the same URLs different IDs.",
    ),
    flag(
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        Full,
        "Client URLs that this member advertises to the cluster.",
    ),
    flag(
        "discovery",
        Text,
        "",
        Full,
        "URL of v2 discovery: the cluster's directory in a v2 keys API.",
    )
    .until(6),
    flag(
        "discovery-fallback",
        OneOf(&["exit", "proxy"]),
        "proxy",
        Full,
        "Action if v2 discovery finds the cluster full: exit, or run as a v2 proxy (up to 3.5).",
    )
    .key_until(5),
    flag("discovery-proxy", Text, "", Full, "HTTP proxy for v2 discovery.").until(6),
    flag("discovery-srv", Text, "", Full, "Domain whose SRV records name the members."),
    flag("discovery-srv-name", Text, "", Full, "Suffix of the SRV service name."),
    flag("discovery-token", Text, "", Full, "Token of v3 discovery.")
        .key("discovery-config.token")
        .since(6),
    flag("discovery-endpoints", List, "", Full, "Endpoints of v3 discovery.")
        .key("discovery-config.client.endpoints")
        .since(6),
    flag("discovery-dial-timeout", Duration, "2s", Full, "Dial timeout of v3 discovery.")
        .key("discovery-config.client.dial-timeout")
        .since(6),
    flag("discovery-request-timeout", Duration, "5s", Full, "Request timeout of v3 discovery.")
        .key("discovery-config.client.request-timeout")
        .since(6),
    flag("discovery-keepalive-time", Duration, "2s", Full, "Keep-alive time of v3 discovery.")
        .key("discovery-config.client.keepalive-time")
        .since(6),
    flag(
        "discovery-keepalive-timeout",
        Duration,
        "6s",
        Full,
        "Keep-alive timeout of v3 discovery.",
    )
    .key("discovery-config.client.keepalive-timeout")
    .since(6),
    flag("discovery-insecure-transport", Bool, "true", Full, "No TLS for v3 discovery.")
        .key("discovery-config.client.secure.insecure-transport")
        .since(6),
    flag(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        Full,
        "No certificate checks for v3 discovery.",
    )
    .key("discovery-config.client.secure.insecure-skip-tls-verify")
    .since(6),
    flag("discovery-cert", Text, "", Full, "Client certificate for v3 discovery.")
        .key("discovery-config.client.secure.cert")
        .since(6),
    flag("discovery-key", Text, "", Full, "Key of the client certificate for v3 discovery.")
        .key("discovery-config.client.secure.key")
        .since(6),
    flag("discovery-cacert", Text, "", Full, "CA for v3 discovery.")
        .key("discovery-config.client.secure.cacert")
        .since(6),
    flag("discovery-user", Text, "", Full, "User for v3 discovery.")
        .key("discovery-config.client.auth.username")
        .since(6),
    flag("discovery-password", Text, "", Full, "Password for v3 discovery.")
        .key("discovery-config.client.auth.password")
        .since(6),
    flag(
        "strict-reconfig-check",
        Bool,
        "true",
        Full,
        "Refuse membership changes that would lose the quorum.",
    ),
    flag("pre-vote", Bool, "true", Full, "Run raft's pre-vote phase before an election."),
    flag(
        "auto-compaction-mode",
        Text,
        "periodic",
        Full,
        "Unit of auto-compaction-retention: periodic (time) or revision.",
    ),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        Full,
        "History to keep: hours or a duration, or a number of revisions (0: no auto-compaction).",
    ),
    flag(
        "force-new-cluster",
        Bool,
        "false",
        Full,
        "Start as a single-member cluster, and remove the other members.",
    ),
    flag("max-learners", Signed, "1", Full, "Maximum number of learners in the cluster, from 3.6 on.").since(6),
    flag("learner-serve-reads", Bool, "false", Full, "As a learner, serve linearizable reads and watches, and stay a learner until promoted by hand.").retcd_only(),
    flag("leader-priority", Unsigned(32), "0", Full, "The leader transfers leadership to a healthy voter with a higher priority. Elections are not affected.").retcd_only(),
    flag("replication-batch-interval", Duration, "3ms", Full, "Under steady load, maximum time for which the leader batches entries for followers that a commit does not need (0: send at once).").retcd_only(),
    flag(
        "emulated-version",
        Text,
        "",
        Full,
        "etcd version to emulate: 3.5, 3.6 or 3.7. Default: the cluster's.",
    )
    .retcd_only(),
    flag("initial-cluster-version", Text, "3.5", Full, "etcd version of a new cluster: 3.5, 3.6 or 3.7. A member that has data, restores a backup or joins a cluster ignores it.").retcd_only(),
    flag("auto-join", Bool, "false", Full, "Without data, join the running cluster of --initial-cluster as a learner under a new ID, and then become a voter.").retcd_only(),
    flag("auto-join-bootstrap", Bool, "true", Full, "Let the first member of --initial-cluster bootstrap a cluster when all its members report that they have no data.").retcd_only(),
    flag("auto-join-after-removal", Bool, "false", Full, "After a removal from the cluster, move the data aside at the next start and join again.").retcd_only(),
    flag("auto-join-replace-interval", Text, "1m", Full, "Time for which a member that has replaced itself counts against the limit of half of the voters (0: no limit).").retcd_only(),
    flag("auto-join-only", List, "", Full, "Names of the members that may add themselves. Default: all.").retcd_only(),
    flag("auto-join-user", Text, "root", Full, "User for --auto-join, if it has a password.").retcd_only(),
    flag("auto-join-password-file", Text, "", Full, "File with the password for --auto-join.").retcd_only(),
    flag("auto-join-password", Text, "", Full, "Password for --auto-join. Prefer the file: other processes can read a command line.").retcd_only(),
    flag("auto-join-cert-file", Text, "", Full, "Client certificate for --auto-join. Default: --client-cert-file, or --cert-file.").retcd_only(),
    flag("auto-join-key-file", Text, "", Full, "Key of --auto-join-cert-file.").retcd_only(),
    flag("auto-join-trusted-ca-file", Text, "", Full, "CA file for the client URLs of the other members. Default: --trusted-ca-file.").retcd_only(),
    flag("auto-defrag", Bool, "false", Full, "Defragment the database in the background when half of it stays free, or when that avoids the quota.").retcd_only(),
    flag("auto-defrag-min-bytes", Text, "100MiB", Full, "Minimum free space in the database for --auto-defrag.").retcd_only(),
    flag("auto-disalarm", Bool, "false", Full, "Clear this member's NOSPACE alarm when its database is below 90% of the quota again, and its volume has room.").retcd_only(),
    flag("backup-url", Text, "", Full, "Directory or s3://bucket/prefix for scheduled backups. S3 credentials come from the AWS_* variables.").retcd_only(),
    flag("backup-interval", Text, "12h", Full, "Time between two full backups.").retcd_only(),
    flag("backup-retention", Text, "5", Full, "Number of full backups to keep.").retcd_only(),
    flag("backup-keep-daily", Text, "0", Full, "Also keep the last full backup of this many days.").retcd_only(),
    flag("backup-keep-weekly", Text, "0", Full, "Also keep the last full backup of this many weeks.").retcd_only(),
    flag("backup-compress", Bool, "false", Full, "Compress backups with zstd. Releases before commit b10aa38 cannot restore them.").retcd_only(),
    flag("backup-recipient", List, "", Full, "Compress backups, and encrypt them for these public keys of age. Can be repeated.").retcd_only(),
    flag("backup-log", Bool, "false", Full, "Also archive applied entries, for point-in-time restore.").retcd_only(),
    flag("backup-log-interval", Text, "10s", Full, "Time between two uploads of --backup-log.").retcd_only(),
    flag("backup-s3-endpoint", Text, "", Full, "URL of an S3-compatible server. Default: AWS.").retcd_only(),
    flag("backup-s3-endpoint-ca", Text, "", Full, "CA file for --backup-s3-endpoint.").retcd_only(),
    flag("backup-s3-region", Text, "", Full, "Region of the S3 bucket.").retcd_only(),
    flag("backup-s3-instance-credentials", Bool, "false", Full, "Get S3 credentials from the cloud's metadata service or a web identity token.").retcd_only(),
    flag("scrub-interval", Text, "0", Full, "Time between two background checks of the database and the WAL for damage, such as 24h (0: never).").retcd_only(),
    flag("auto-repair", Bool, "true", Full, "Replace a database that fails its checksums with a copy from the leader. If set explicitly, also one whose data differs from that of the majority.").retcd_only(),
    flag("enable-status-page", Bool, "false", Full, "Serve a read-only status page at /retcd/ui/ on the client URLs.").retcd_only(),
    flag("audit-log-outputs", List, "", Full, "Outputs of the audit log: any of stderr, stdout and files. Empty: no audit log.").retcd_only(),
    flag("audit-log-reads", Bool, "false", Full, "Also record reads and new watches in the audit log.").retcd_only(),
    flag("audit-log-rotation-config-json", Text, r#"{"maxsize": 100, "maxbackups": 10}"#, Full, "Rotation of audit log files, like --log-rotation-config-json. Empty: none.").retcd_only(),
    flag("rate-limits", List, "", Full, "Requests a second that this member accepts: user:NAME=N, user:*=N, prefix:PREFIX=N, address:IP_OR_CIDR=N or address:*=N. Can be repeated.").retcd_only(),
    flag("runtime-config-file", Text, "", Full, "YAML file with settings that override all others, and that SIGHUP or etcdctl config reload reads again.").retcd_only(),
    flag("enable-v2", Bool, "false", Full, "Serve the v2 API, up to 3.5.").until(5),
    flag("experimental-enable-v2v3", Text, "", Full, "Keep v2 keys in v3, below this prefix.")
        .until(5),
    flag(
        "v2-deprecation",
        OneOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "not-yet",
        Full,
        "Stage of the v2 API's removal. From write-only on, a member does not start with v2 keys.",
    ),
    // Security.
    flag("cert-file", Text, "", Full, "Certificate of the client listeners.")
        .key("client-transport-security.cert-file"),
    flag("key-file", Text, "", Full, "Key of the client listeners' certificate.")
        .key("client-transport-security.key-file"),
    flag("client-cert-file", Text, "", Full, "Certificate for this member's own client calls.")
        .key("client-transport-security.client-cert-file"),
    flag("client-key-file", Text, "", Full, "Key for this member's own client calls.")
        .key("client-transport-security.client-key-file"),
    flag("client-cert-auth", Bool, "false", Full, "Require client certificates.")
        .key("client-transport-security.client-cert-auth"),
    flag("client-crl-file", Text, "", Full, "Certificate revocation list (CRL) for clients.")
        .key("clienttlsinfo.crlfile"),
    flag(
        "client-cert-allowed-cn",
        List,
        "",
        Full,
        "Common names that client certificates may carry. etcd has this only in the configuration file.",
    )
    .key("client-transport-security.allowed-cn")
    .retcd_only(),
    flag(
        "client-cert-allowed-hostname",
        List,
        "",
        Full,
        "Host names that client certificates may carry.",
    )
    .key("client-transport-security.allowed-hostname"),
    flag("trusted-ca-file", Text, "", Full, "CA that client certificates are checked against.")
        .key("client-transport-security.trusted-ca-file"),
    flag("auto-tls", Bool, "false", Full, "Generate a self-signed certificate for the client listeners.")
        .key("client-transport-security.auto-tls"),
    flag("peer-cert-file", Text, "", Full, "Certificate of the peer listeners.")
        .key("peer-transport-security.cert-file"),
    flag("peer-key-file", Text, "", Full, "Key of the peer listeners' certificate.")
        .key("peer-transport-security.key-file"),
    flag("peer-client-cert-file", Text, "", Full, "Certificate for calls to other members.")
        .key("peer-transport-security.client-cert-file"),
    flag("peer-client-key-file", Text, "", Full, "Key for calls to other members.")
        .key("peer-transport-security.client-key-file"),
    flag("peer-client-cert-auth", Bool, "false", Full, "Require peer certificates.")
        .key("peer-transport-security.client-cert-auth"),
    flag(
        "peer-trusted-ca-file",
        Text,
        "",
        Full,
        "CA that other members' certificates are checked against.",
    )
    .key("peer-transport-security.trusted-ca-file"),
    flag("peer-auto-tls", Bool, "false", Full, "Generate a self-signed certificate for the peer listeners.")
        .key("peer-transport-security.auto-tls"),
    flag("peer-crl-file", Text, "", Full, "Certificate revocation list (CRL) for peers.").key("peertlsinfo.crlfile"),
    flag("peer-cert-allowed-cn", List, "", Full, "Common names that peer certificates may carry.")
        .key("peer-transport-security.allowed-cn"),
    flag(
        "peer-cert-allowed-hostname",
        List,
        "",
        Full,
        "Host names that peer certificates may carry.",
    )
    .key("peer-transport-security.allowed-hostname"),
    flag(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        Full,
        "Skip the SAN check of the caller's address in peer certificates.",
    )
    .key("peer-transport-security.skip-client-san-verification")
    .since(6),
    flag(
        "self-signed-cert-validity",
        Unsigned(64),
        "1",
        Full,
        "Validity of self-signed certificates, in years.",
    ),
    flag("cipher-suites", List, "", Full, "Allowed TLS 1.2 cipher suites."),
    flag("tls-min-version", Text, "TLS1.2", Full, "Minimum TLS version: TLS1.2 or TLS1.3."),
    flag("tls-max-version", Text, "", Full, "Maximum TLS version: TLS1.2 or TLS1.3."),
    flag("cors", Text, "*", Full, "Allowed CORS origins."),
    flag("host-whitelist", Text, "*", Full, "Accepted host names of requests."),
    flag("auth-token", Text, "simple", Full, "Type of auth token: simple, or jwt with options."),
    flag("auth-token-fallback", Text, "", Full, "JWT options of a second key whose tokens are accepted too, for key rotation.").retcd_only(),
    flag("bcrypt-cost", Unsigned(64), "10", Full, "bcrypt cost of password hashes."),
    flag("auth-token-ttl", Unsigned(64), "300", Full, "TTL of a simple token, in seconds."),
    // Logs, metrics, tracing.
    flag("logger", Text, "zap", Full, "Logger; only zap is available."),
    flag(
        "log-outputs",
        List,
        "default",
        Full,
        "Log outputs: any of default, stderr, stdout and files; or systemd/journal alone.",
    ),
    flag("log-level", Text, "info", Full, "Log level: debug, info, warn, error, dpanic, panic or fatal."),
    flag("log-format", Text, "json", Full, "Log format: json or console.").since(6),
    flag("enable-log-rotation", Bool, "false", Full, "Rotate the log file."),
    flag("log-rotation-config-json", Text, LOG_ROTATION, Full, "Settings of the log rotation, as JSON."),
    flag("enable-pprof", Bool, "false", Full, "Serve profiles at /debug/pprof/ on the client URLs."),
    flag("metrics", Text, "basic", Full, "Detail of the metrics: basic, or extensive to add latency histograms of gRPC calls."),
    flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        Full,
        "Log a warning if applying a request takes longer.",
    )
    .since(6),
    flag(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        Full,
        "Log a warning if a unary request takes longer.",
    )
    .since(6),
    flag("enable-distributed-tracing", Bool, "false", Full, "Export traces of gRPC calls to an OpenTelemetry collector.").since(6),
    flag("distributed-tracing-address", Text, "localhost:4317", Full, "Address of the OpenTelemetry collector.")
        .since(6),
    flag("distributed-tracing-service-name", Text, "etcd", Full, "OpenTelemetry service name.")
        .since(6),
    flag("distributed-tracing-instance-id", Text, "", Full, "OpenTelemetry service instance ID.").since(6),
    flag("distributed-tracing-sampling-rate", Signed, "0", Full, "Sampled traces per million requests.")
        .since(6),
    // Features and maintenance.
    flag(
        "corrupt-check-time",
        Duration,
        "0",
        Full,
        "Interval of the periodic corruption check, which compares the members' hashes (0: never).",
    )
    .since(6),
    flag(
        "compact-hash-check-time",
        Duration,
        "1m",
        Full,
        "Interval of the check of compaction hashes (feature gate CompactHashCheck).",
    )
    .since(6),
    flag(
        "compaction-batch-limit",
        Signed,
        "0",
        Full,
        "Maximum number of revisions in one compaction batch (0: 1000).",
    )
    .since(6),
    flag(
        "compaction-sleep-interval",
        Duration,
        "0",
        Full,
        "Interval between two compaction batches (0: 10ms).",
    )
    .since(6),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "0",
        Full,
        "Interval of progress notifications on an idle watch (0: 10m).",
    )
    .since(6),
    flag(
        "downgrade-check-time",
        Duration,
        "5s",
        Full,
        "Interval at which the leader checks whether a downgrade is complete (0: never).",
    )
    .since(6),
    flag(
        "experimental-initial-corrupt-check",
        Bool,
        "false",
        Full,
        "An old name of the feature gate InitialCorruptCheck.",
    )
    .until(6),
    flag(
        "experimental-compact-hash-check-enabled",
        Bool,
        "false",
        Full,
        "An old name of the feature gate CompactHashCheck.",
    )
    .until(6),
    flag(
        "experimental-enable-lease-checkpoint",
        Bool,
        "false",
        Full,
        "An old name of the feature gate LeaseCheckpoint.",
    )
    .until(6),
    flag(
        "experimental-enable-lease-checkpoint-persist",
        Bool,
        "false",
        Full,
        "An old name of the feature gate LeaseCheckpointPersist.",
    )
    .until(6),
    flag(
        "experimental-txn-mode-write-with-shared-buffer",
        Bool,
        "true",
        Full,
        "An old name of the feature gate TxnModeWriteWithSharedBuffer.",
    )
    .until(6),
    flag(
        "experimental-stop-grpc-service-on-defrag",
        Bool,
        "false",
        Full,
        "An old name of the feature gate StopGRPCServiceOnDefrag.",
    )
    .until(6),
    // The v2 proxy, which was removed together with the v2 API.
    flag("proxy", OneOf(&["off", "readonly", "on"]), "off", Full, "Run as a v2 proxy.")
        .until(5),
    flag("proxy-failure-wait", Unsigned(64), "5000", Full, "Time for which the v2 proxy skips a failed member (ms).")
        .until(5),
    flag("proxy-refresh-interval", Unsigned(64), "30000", Full, "Interval at which the v2 proxy refreshes the member list (ms).")
        .until(5),
    flag("proxy-dial-timeout", Unsigned(64), "1000", Full, "Dial timeout of the v2 proxy (ms).").until(5),
    flag("proxy-write-timeout", Unsigned(64), "5000", Ignored, "Write timeout of the v2 proxy.").until(5),
    flag("proxy-read-timeout", Unsigned(64), "0", Ignored, "Read timeout of the v2 proxy.").until(5),
    flag("auto-promote-learners", Bool, "false", Full, "Another name of the feature gate AutoPromoteLearners. etcd ignores its variable and its key.").retcd_only(),
    flag("feature-gates", Text, "", Full, "Feature gates to enable or disable: A=true,B=false.").since(6),
    flag("unsafe-no-fsync", Bool, "false", Full, "Disable fsync; a power failure then loses data."),
    flag("config-file", Text, "", Full, "Configuration file. Other flags and variables are then ignored.").no_key(),
    flag("version", Bool, "false", Full, "Print the version and exit.").no_key(),
];

/// etcd's default for the rotation of log files.
const LOG_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

/// Old names of flags, from 3.5 and 3.6.
pub(super) const ALIASES: &[Alias] = &[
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
pub(super) const LEGACY: &[&str] = &[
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
pub(super) const KEY_ALIASES: &[(&str, &str)] = &[
    // etcd's own misspelling, in 3.5 and 3.6.
    ("experimental-snapshot-catch-up-entries", "experimental-snapshot-catchup-entries"),
    (
        "experimental-peer-skip-client-san-verification",
        "experimental-peer-skip-client-san-verification",
    ),
];

/// Finds a flag by its current name or an old one.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    let current = ALIASES.iter().find(|alias| alias.old == name).map_or(name, |alias| alias.new);
    FLAGS.iter().find(|flag| flag.name == current)
}

/// All names of all flags, including old ones.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|flag| flag.name).chain(ALIASES.iter().map(|alias| alias.old))
}
