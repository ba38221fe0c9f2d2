//! Declares every setting of a member: the flags of etcd 3.5 to 3.7, and retcd's own.
//!
//! A line of `flags` gives the flag, its variable, its key in the configuration file, its help and its row in the manual. The methods
//! of [`Flag`] say whether it reloads, whether it is secret, and whether members should agree on it. With `=> field: Type`, the line also
//! gives the field of [`Config`], with its default, its parser and its reload.
//!
//! `derived` has the fields that combine several flags, or follow a rule of etcd's. The crate `config-reader` computes them.

mod expand;

use std::path::PathBuf;
use std::time::Duration;

use crate::flag::Kind::{self, Bool, List, OneOf, Signed, Text, Unsigned, Urls};
use crate::flag::{Flag, Repeat, Secret};
use crate::value::Value;
use crate::{
    AddressRateLimit, AuditLog, AutoCompaction, AutoDefrag, AutoJoin, Backup, BackupOptions,
    ClusterState, Feature, PeerTimeouts, RateLimit, Reloader, Setting, Tracing, Url, V2Api,
    Version, shared,
};

expand::settings! {
    flags {
        // Member.
        flag("name", Text, "default", "Name of this member; members of one cluster have different names.").per_member() => name: String;
        flag("data-dir", Text, "", "Data directory (default NAME.etcd in the working directory).").path();
        flag("wal-dir", Text, "", "Directory of the WAL (default: inside the data directory).").path();
        flag("snapshot-count", Unsigned(64), "100000",
            "Most applied entries between two raft snapshots (from 3.6 on the default is 10000).")
            .may_differ();
        flag("snapshot-catchup-entries", Unsigned(64), "5000", "Raft entries kept in memory behind a snapshot for slow followers.")
            .since(6).may_differ() => snapshot_catchup_entries: u64;
        flag("heartbeat-interval", Unsigned(64), "100", "Milliseconds between two heartbeats of the leader.")
            .compared_as(|config| config.heartbeat.as_millis().to_string());
        flag("election-timeout", Unsigned(64), "1000", "Milliseconds without a leader after which a member campaigns.")
            .compared_as(|config| config.election.as_millis().to_string());
        flag("initial-election-tick-advance", Bool, "true", "Start the first election early instead of after a whole timeout.")
            .may_differ() => initial_election_tick_advance: bool;
        flag("listen-peer-urls", Urls, "http://localhost:2380", "URLs to listen on for other members.")
            .compared_as(|config| shared::exposure(config.listen_peer_urls.iter()));
        flag("listen-client-urls", Urls, "http://localhost:2379", "URLs to listen on for clients.")
            .compared_as(|config| shared::exposure(config.listen_client_urls.iter().chain(&config.listen_client_http_urls)));
        flag("listen-client-http-urls", Urls, "", "URLs that serve only HTTP to clients.").per_member();
        flag("listen-metrics-urls", Urls, "", "URLs that serve only metrics and health.").per_member();
        flag("max-snapshots", Unsigned(64), "5", "Raft snapshot files to keep (0: all).").may_differ() => max_snapshots: usize;
        flag("max-wals", Unsigned(64), "5", "WAL files to keep, if there is disk space (0: all).").may_differ() => max_wals: usize;
        flag("quota-backend-bytes", Signed, "0", "Size of the database that raises the NOSPACE alarm (0: 2 GiB, negative: none).")
            .reloads().compared_as(|config| config.quota_bytes().unwrap_or(0).show()) => quota_backend_bytes: i64;
        flag("memory-limit", Text, "auto",
            "Memory limit that sizes the member's buffers, such as 512MiB (auto: the cgroup's limit, else the machine's memory).")
            .retcd_only().takes_number().per_member();
        flag("backend-batch-interval", Kind::Duration, "0", "Maximum time between two backend commits (0: 100ms, and 1s under steady light load).").may_differ();
        flag("backend-batch-limit", Signed, "0", "Maximum number of operations in one backend commit (0: 10000).").may_differ();
        flag("backend-bbolt-freelist-type", Text, "map", "Type of bbolt's freelist; retcd has only one.").ignored();
        flag("max-txn-ops", Unsigned(64), "128", "Maximum number of operations in one transaction.") => max_txn_ops: u32;
        flag("max-request-bytes", Unsigned(64), "1572864", "Maximum request size, in bytes.")
            .compared_as(|config| config.max_request_bytes.show());
        flag("max-concurrent-streams", Unsigned(32), "4294967295", "Maximum number of concurrent streams on one client connection.")
            .may_differ() => max_concurrent_streams: u32;
        flag("grpc-keepalive-min-time", Kind::Duration, "5s", "Minimum interval between a client's keepalive pings.")
            .may_differ() => keepalive_min_time: Duration;
        flag("grpc-keepalive-interval", Kind::Duration, "2h", "Idle time after which a client is pinged (0: never).")
            .may_differ() => keepalive_interval: Duration;
        flag("grpc-keepalive-timeout", Kind::Duration, "20s", "Timeout for a client's response to a keepalive ping.")
            .may_differ() => keepalive_timeout: Duration;
        flag("socket-reuse-port", Bool, "false", "Set SO_REUSEPORT on listeners.")
            .key("socket-options.reuse-port").may_differ() => socket_reuse_port: bool;
        flag("socket-reuse-address", Bool, "false", "Set SO_REUSEADDR on listeners.").key("socket-options.reuse-address").may_differ();
        flag("raft-read-timeout", Kind::Duration, "5s", "Read timeout of connections between members.").no_key().may_differ();
        flag("raft-write-timeout", Kind::Duration, "5s", "Write timeout of connections between members.").no_key().may_differ();
        flag("memory-mlock", Bool, "false", "Lock all memory of the process.").since(6).may_differ();
        flag("bootstrap-defrag-threshold-megabytes", Unsigned(64), "0",
            "Defragment at start if that frees at least this many megabytes (0: never).")
            .since(6).may_differ();
        flag("enable-grpc-gateway", Bool, "true", "Serve the JSON gateway under /v3/.") => enable_grpc_gateway: bool;

        // Clustering.
        flag("initial-advertise-peer-urls", Urls, "http://localhost:2380", "Peer URLs that this member advertises to the cluster.")
            .per_member();
        flag("initial-cluster", Text, "default=http://localhost:2380", "The members that bootstrap the cluster: NAME=URL,NAME=URL.")
            .per_member();
        flag("initial-cluster-state", OneOf(&["new", "existing"]), "new", "Whether to bootstrap a new cluster or join an existing one.")
            .per_member();
        flag("initial-cluster-token", Text, "etcd-cluster", "Token that gives clusters with the same URLs different IDs.")
            .per_member() => initial_cluster_token: String;
        flag("advertise-client-urls", Urls, "http://localhost:2379", "Client URLs that this member advertises to the cluster.")
            .per_member();
        flag("discovery", Text, "", "URL of v2 discovery: the cluster's directory in a v2 keys API.")
            .until(6).secret(Secret::Token).per_member();
        flag("discovery-fallback", OneOf(&["exit", "proxy"]), "proxy",
            "Action if v2 discovery finds the cluster full: exit, or run as a v2 proxy (up to 3.5).")
            .key_until(5).per_member();
        flag("discovery-proxy", Text, "", "HTTP proxy for v2 discovery.").until(6).per_member();
        flag("discovery-srv", Text, "", "Domain whose SRV records name the members.").per_member();
        flag("discovery-srv-name", Text, "", "Suffix of the SRV service name.").per_member();
        flag("discovery-token", Text, "", "Token of v3 discovery.")
            .key("discovery-config.token").since(6).secret(Secret::Token).per_member();
        flag("discovery-endpoints", List, "", "Endpoints of v3 discovery.").key("discovery-config.client.endpoints").since(6).per_member();
        flag("discovery-dial-timeout", Kind::Duration, "2s", "Dial timeout of v3 discovery.")
            .key("discovery-config.client.dial-timeout").since(6).per_member();
        flag("discovery-request-timeout", Kind::Duration, "5s", "Request timeout of v3 discovery.")
            .key("discovery-config.client.request-timeout").since(6).per_member();
        flag("discovery-keepalive-time", Kind::Duration, "2s", "Keep-alive time of v3 discovery.")
            .key("discovery-config.client.keepalive-time").since(6).per_member();
        flag("discovery-keepalive-timeout", Kind::Duration, "6s", "Keep-alive timeout of v3 discovery.")
            .key("discovery-config.client.keepalive-timeout").since(6).per_member();
        flag("discovery-insecure-transport", Bool, "true", "No TLS for v3 discovery.")
            .key("discovery-config.client.secure.insecure-transport").since(6).per_member();
        flag("discovery-insecure-skip-tls-verify", Bool, "false", "No certificate checks for v3 discovery.")
            .key("discovery-config.client.secure.insecure-skip-tls-verify").since(6).per_member();
        flag("discovery-cert", Text, "", "Client certificate for v3 discovery.").key("discovery-config.client.secure.cert").since(6).path();
        flag("discovery-key", Text, "", "Key of the client certificate for v3 discovery.")
            .key("discovery-config.client.secure.key").since(6).path();
        flag("discovery-cacert", Text, "", "CA for v3 discovery.").key("discovery-config.client.secure.cacert").since(6).path();
        flag("discovery-user", Text, "", "User for v3 discovery.")
            .key("discovery-config.client.auth.username").since(6).secret(Secret::Login).per_member();
        flag("discovery-password", Text, "", "Password for v3 discovery.")
            .key("discovery-config.client.auth.password").since(6).secret(Secret::Password).per_member();
        flag("strict-reconfig-check", Bool, "true", "Refuse membership changes that would lose the quorum.") => strict_reconfig_check: bool;
        flag("pre-vote", Bool, "true", "Run raft's pre-vote phase before an election.") => pre_vote: bool;
        flag("auto-compaction-mode", Text, "periodic", "Unit of auto-compaction-retention: periodic (time) or revision.")
            .reloads().compared_elsewhere();
        flag("auto-compaction-retention", Text, "0",
            "History to keep: hours or a duration, or a number of revisions (0: no auto-compaction).")
            .reloads().takes_number().compared_as(shared::retention);
        flag("force-new-cluster", Bool, "false", "Start as a single-member cluster, and remove the other members.")
            => force_new_cluster: bool;
        flag("max-learners", Signed, "1", "Maximum number of learners in the cluster, from 3.6 on.")
            .since(6).compared_as(|config| config.max_learners.show());
        flag("learner-serve-reads", Bool, "false",
            "As a learner, serve linearizable reads and watches, and stay a learner until promoted by hand.")
            .retcd_only().per_member() => learner_serve_reads: bool;
        flag("leader-priority", Unsigned(32), "0",
            "The leader transfers leadership to a healthy voter with a higher priority. Elections are not affected.")
            .retcd_only().per_member() => leader_priority: u32;
        flag("replication-batch-interval", Kind::Duration, "3ms",
            "Under steady load, maximum time for which the leader batches entries for followers that a commit does not need (0: send at once).")
            .retcd_only().may_differ() => replication_batch_interval: Duration;
        flag("emulated-version", Text, "", "etcd version to emulate: 3.5, 3.6 or 3.7. Default: the cluster's.").retcd_only().per_member();
        flag("initial-cluster-version", Text, "3.5",
            "etcd version of a new cluster: 3.5, 3.6 or 3.7. A member that has data, restores a backup or joins a cluster ignores it.")
            .retcd_only().per_member();
        flag("auto-join", Bool, "false",
            "Without data, join the running cluster of --initial-cluster as a learner under a new ID, and then become a voter.")
            .retcd_only().safeguard().may_differ();
        flag("auto-join-bootstrap", Bool, "true",
            "Let the first member of --initial-cluster bootstrap a cluster when all its members report that they have no data.")
            .retcd_only().needs("auto-join").safeguard().may_differ();
        flag("auto-join-after-removal", Bool, "false",
            "After a removal from the cluster, move the data aside at the next start and join again.")
            .retcd_only().needs("auto-join").safeguard().may_differ();
        flag("auto-join-replace-interval", Text, "1m",
            "Time for which a member that has replaced itself counts against the limit of half of the voters (0: no limit).")
            .retcd_only().needs("auto-join").takes_number().may_differ() => auto_join_replace_interval: Option<Duration>;
        flag("auto-join-only", List, "", "Names of the members that may add themselves. Default: all.")
            .retcd_only().needs("auto-join").may_differ();
        flag("auto-join-user", Text, "root", "User for --auto-join, if it has a password.")
            .retcd_only().needs("auto-join").secret(Secret::Login).per_member();
        flag("auto-join-password-file", Text, "", "File with the password for --auto-join.").retcd_only().needs("auto-join").path();
        flag("auto-join-password", Text, "", "Password for --auto-join. Prefer the file: other processes can read a command line.")
            .retcd_only().needs("auto-join").secret(Secret::Password).per_member();
        flag("auto-join-cert-file", Text, "", "Client certificate for --auto-join. Default: --client-cert-file, or --cert-file.")
            .retcd_only().needs("auto-join").path();
        flag("auto-join-key-file", Text, "", "Key of --auto-join-cert-file.").retcd_only().needs("auto-join").path();
        flag("auto-join-trusted-ca-file", Text, "", "CA file for the client URLs of the other members. Default: --trusted-ca-file.")
            .retcd_only().needs("auto-join").path();
        flag("auto-defrag", Bool, "false",
            "Defragment the database in the background when half of it stays free, or when that avoids the quota.")
            .retcd_only().may_differ();
        flag("auto-defrag-min-bytes", Text, "100MiB", "Minimum free space in the database for --auto-defrag.")
            .retcd_only().needs("auto-defrag").takes_number().may_differ();
        flag("auto-disalarm", Bool, "false",
            "Clear this member's NOSPACE alarm when its database is below 90% of the quota again, and its volume has room.")
            .retcd_only().may_differ() => auto_disalarm: bool;
        flag("backup-url", Text, "", "Directory or s3://bucket/prefix for scheduled backups. S3 credentials come from the AWS_* variables.")
            .retcd_only().reloads().secret(Secret::StoreUrl).compared_as(shared::store);
        flag("backup-interval", Text, "12h", "Time between two full backups.")
            .retcd_only().needs("backup-url").reloads().compared_as(|config| config.backup.as_ref().map(|backup| backup.interval).show());
        flag("backup-retention", Text, "5", "Number of full backups to keep.").retcd_only().needs("backup-url").reloads().takes_number();
        flag("backup-keep-daily", Text, "0", "Also keep the last full backup of this many days.")
            .retcd_only().needs("backup-url").reloads().takes_number().compared_as(|config| config.backup_options.keep_daily.show());
        flag("backup-keep-weekly", Text, "0", "Also keep the last full backup of this many weeks.")
            .retcd_only().needs("backup-url").reloads().takes_number().compared_as(|config| config.backup_options.keep_weekly.show());
        flag("backup-compress", Bool, "false", "Compress backups with zstd.")
            .retcd_only().needs("backup-url").reloads().safeguard().may_differ();
        flag("backup-recipient", List, "", "Compress backups, and encrypt them for these public keys of age. Can be repeated. none turns encryption off.")
            .retcd_only().needs("backup-url").reloads().repeat(Repeat::Adds).compared_as(shared::recipients);
        flag("backup-log", Bool, "false", "Also archive applied entries, for point-in-time restore.")
            .retcd_only().needs("backup-url").reloads().safeguard();
        flag("backup-log-interval", Text, "10s", "Time between two uploads of --backup-log.")
            .retcd_only().needs("backup-url").reloads().may_differ();
        flag("backup-s3-endpoint", Text, "", "URL of an S3-compatible server. Default: AWS.")
            .retcd_only().needs("backup-url").reloads().secret(Secret::StoreUrl);
        flag("backup-s3-endpoint-ca", Text, "", "CA file for --backup-s3-endpoint.").retcd_only().needs("backup-url").reloads().path();
        flag("backup-s3-addressing-style", Text, "auto", "Where requests name the S3 bucket: path, virtual (in the host name) or auto.")
            .retcd_only().needs("backup-url").reloads().may_differ();
        flag("backup-s3-region", Text, "", "Region of the S3 bucket.").retcd_only().needs("backup-url").reloads().may_differ();
        flag("backup-s3-instance-credentials", Bool, "false",
            "Get S3 credentials from the cloud's metadata service or a web identity token.")
            .retcd_only().needs("backup-url").reloads().safeguard().may_differ();
        flag("scrub-interval", Text, "0",
            "Time between two background checks of the database and the WAL for damage, such as 24h (0: never).")
            .retcd_only().takes_number().may_differ() => scrub_interval: Option<Duration>;
        flag("auto-repair", Bool, "true",
            "Replace a database that fails its checksums with a copy from the leader. If set explicitly, also one whose data differs from that of the majority.")
            .retcd_only().safeguard().may_differ().compared_as(shared::repair);
        flag("enable-status-page", Bool, "false", "Serve a read-only status page at /retcd/ui/ on the client URLs.")
            .retcd_only().may_differ() => enable_status_page: bool;
        flag("audit-log-outputs", List, "", "Outputs of the audit log: any of stderr, stdout and files. Empty: no audit log.")
            .retcd_only().reloads().compared_as(|config| config.audit.as_ref().map_or("", |_| "set").to_owned());
        flag("audit-log-reads", Bool, "false", "Also record reads and new watches in the audit log.")
            .retcd_only().needs("audit-log-outputs").reloads();
        flag("audit-log-rotation-config-json", Text, r#"{"maxsize": 100, "maxbackups": 10}"#,
            "Rotation of audit log files, like --log-rotation-config-json. Empty: none.")
            .retcd_only().needs("audit-log-outputs").reloads().may_differ();
        flag("rate-limits", List, "",
            "Requests a second that this member accepts: user:NAME=N, user:*=N, prefix:PREFIX=N, address:IP_OR_CIDR=N or address:*=N. Can be repeated.")
            .retcd_only().reloads().repeat(Repeat::AddsOrClears).secret(Secret::Names);
        flag("runtime-config-file", Text, "",
            "YAML file with settings that override all others, and that SIGHUP or etcdctl config reload reads again.")
            .retcd_only().path();
        flag("enable-v2", Bool, "false", "Serve the v2 API, up to 3.5.").until(5);
        flag("experimental-enable-v2v3", Text, "", "Keep v2 keys in v3, below this prefix.").until(5).secret(Secret::Names);
        flag("v2-deprecation", OneOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "not-yet",
            "Stage of the v2 API's removal. From write-only on, a member does not start with v2 keys.")
            .may_differ();

        // Security.
        flag("cert-file", Text, "", "Certificate of the client listeners.").key("client-transport-security.cert-file").path();
        flag("key-file", Text, "", "Key of the client listeners' certificate.").key("client-transport-security.key-file").path();
        flag("client-cert-file", Text, "", "Certificate for this member's own client calls.")
            .key("client-transport-security.client-cert-file").path();
        flag("client-key-file", Text, "", "Key for this member's own client calls.")
            .key("client-transport-security.client-key-file").path();
        flag("client-cert-auth", Bool, "false", "Require client certificates.").key("client-transport-security.client-cert-auth");
        flag("client-crl-file", Text, "", "Certificate revocation list (CRL) for clients.").key("clienttlsinfo.crlfile").path();
        flag("client-cert-allowed-cn", List, "",
            "Common names that client certificates may carry. etcd has this only in the configuration file.")
            .key("client-transport-security.allowed-cn").retcd_only().secret(Secret::Names);
        flag("client-cert-allowed-hostname", List, "", "Host names that client certificates may carry.")
            .key("client-transport-security.allowed-hostname").secret(Secret::Names);
        flag("trusted-ca-file", Text, "", "CA that client certificates are checked against.")
            .key("client-transport-security.trusted-ca-file").path();
        flag("auto-tls", Bool, "false", "Generate a self-signed certificate for the client listeners.")
            .key("client-transport-security.auto-tls").may_differ() => client_auto_tls: bool;
        flag("peer-cert-file", Text, "", "Certificate of the peer listeners.").key("peer-transport-security.cert-file").path();
        flag("peer-key-file", Text, "", "Key of the peer listeners' certificate.").key("peer-transport-security.key-file").path();
        flag("peer-client-cert-file", Text, "", "Certificate for calls to other members.")
            .key("peer-transport-security.client-cert-file").path();
        flag("peer-client-key-file", Text, "", "Key for calls to other members.").key("peer-transport-security.client-key-file").path();
        flag("peer-client-cert-auth", Bool, "false", "Require peer certificates.").key("peer-transport-security.client-cert-auth");
        flag("peer-trusted-ca-file", Text, "", "CA that other members' certificates are checked against.")
            .key("peer-transport-security.trusted-ca-file").path();
        flag("peer-auto-tls", Bool, "false", "Generate a self-signed certificate for the peer listeners.")
            .key("peer-transport-security.auto-tls").may_differ() => peer_auto_tls: bool;
        flag("peer-crl-file", Text, "", "Certificate revocation list (CRL) for peers.").key("peertlsinfo.crlfile").path();
        flag("peer-cert-allowed-cn", List, "", "Common names that peer certificates may carry.")
            .key("peer-transport-security.allowed-cn").secret(Secret::Names).reloads();
        flag("peer-cert-allowed-hostname", List, "", "Host names that peer certificates may carry.")
            .key("peer-transport-security.allowed-hostname").secret(Secret::Names);
        flag("peer-skip-client-san-verification", Bool, "false", "Skip the SAN check of the caller's address in peer certificates.")
            .key("peer-transport-security.skip-client-san-verification").since(6);
        flag("self-signed-cert-validity", Unsigned(64), "1", "Validity of self-signed certificates, in years.")
            .may_differ() => self_signed_years: u32;
        flag("cipher-suites", List, "", "Allowed TLS 1.2 cipher suites.");
        flag("tls-min-version", Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3.");
        flag("tls-max-version", Text, "", "Maximum TLS version: TLS1.2 or TLS1.3.").compared_as(shared::tls_max_version);
        flag("cors", Text, "*", "Allowed CORS origins.") => cors: Vec<String>;
        flag("host-whitelist", Text, "*", "Accepted host names of requests.").compared_as(shared::hosts) => host_whitelist: Vec<String>;
        flag("auth-token", Text, "simple", "Type of auth token: simple, or jwt with options.")
            .reloads().compared_as(|config| config.auth_token.split(',').take(1).collect()) => auth_token: String;
        flag("auth-token-fallback", Text, "", "JWT options of a second key whose tokens are accepted too, for key rotation.")
            .retcd_only().reloads().compared_elsewhere() => auth_token_fallback: String;
        flag("bcrypt-cost", Unsigned(64), "10", "bcrypt cost of password hashes.").may_differ() => bcrypt_cost: u32;
        flag("auth-token-ttl", Unsigned(64), "300", "TTL of a simple token, in seconds.");

        // Logs, metrics, tracing.
        flag("logger", Text, "zap", "Logger; only zap is available.").per_member();
        flag("log-outputs", List, "default", "Log outputs: any of default, stderr, stdout and files; or systemd/journal alone.")
            .per_member();
        flag("log-level", Text, "info", "Log level: debug, info, warn, error, dpanic, panic or fatal.").reloads().may_differ();
        flag("log-format", Text, "json", "Log format: json or console.").since(6).may_differ();
        flag("enable-log-rotation", Bool, "false", "Rotate the log file.").may_differ();
        flag("log-rotation-config-json", Text, LOG_ROTATION, "Settings of the log rotation, as JSON.").may_differ();
        flag("enable-pprof", Bool, "false", "Serve profiles at /debug/pprof/ on the client URLs.").may_differ();
        flag("metrics", Text, "basic", "Detail of the metrics: basic, or extensive to add latency histograms of gRPC calls.").may_differ();
        flag("warning-apply-duration", Kind::Duration, "100ms", "Log a warning if applying a request takes longer.")
            .since(6).may_differ() => warning_apply_duration: Duration;
        flag("warning-unary-request-duration", Kind::Duration, "300ms", "Log a warning if a unary request takes longer.").since(6).may_differ();
        flag("enable-distributed-tracing", Bool, "false", "Export traces of gRPC calls to an OpenTelemetry collector.")
            .since(6).may_differ();
        flag("distributed-tracing-address", Text, "localhost:4317", "Address of the OpenTelemetry collector.")
            .since(6).needs("enable-distributed-tracing").per_member();
        flag("distributed-tracing-service-name", Text, "etcd", "OpenTelemetry service name.")
            .since(6).needs("enable-distributed-tracing").may_differ();
        flag("distributed-tracing-instance-id", Text, "", "OpenTelemetry service instance ID.")
            .since(6).needs("enable-distributed-tracing").per_member();
        flag("distributed-tracing-sampling-rate", Signed, "0", "Sampled traces per million requests.")
            .since(6).needs("enable-distributed-tracing").may_differ();

        // Features and maintenance.
        flag("corrupt-check-time", Kind::Duration, "0",
            "Interval of the periodic corruption check, which compares the members' hashes (0: never).")
            .since(6).may_differ() => corrupt_check_time: Duration;
        flag("compact-hash-check-time", Kind::Duration, "1m", "Interval of the check of compaction hashes (feature gate CompactHashCheck).")
            .since(6).may_differ() => compact_hash_check_time: Duration;
        flag("compaction-batch-limit", Signed, "0", "Maximum number of revisions in one compaction batch (0: 1000).").since(6).may_differ();
        flag("compaction-sleep-interval", Kind::Duration, "0", "Interval between two compaction batches (0: 10ms).").since(6).may_differ();
        flag("watch-progress-notify-interval", Kind::Duration, "0", "Interval of progress notifications on an idle watch (0: 10m).")
            .since(6).may_differ();
        flag("downgrade-check-time", Kind::Duration, "5s", "Interval at which the leader checks whether a downgrade is complete (0: never).")
            .since(6).may_differ() => downgrade_check_interval: Duration;
        flag("experimental-initial-corrupt-check", Bool, "false", "An old name of the feature gate InitialCorruptCheck.")
            .until(6).compared_elsewhere();
        flag("experimental-compact-hash-check-enabled", Bool, "false", "An old name of the feature gate CompactHashCheck.")
            .until(6).compared_elsewhere();
        flag("experimental-enable-lease-checkpoint", Bool, "false", "An old name of the feature gate LeaseCheckpoint.")
            .until(6).compared_as(shared::lease_checkpoints);
        flag("experimental-enable-lease-checkpoint-persist", Bool, "false", "An old name of the feature gate LeaseCheckpointPersist.")
            .until(6).compared_elsewhere();
        flag("experimental-txn-mode-write-with-shared-buffer", Bool, "true",
            "An old name of the feature gate TxnModeWriteWithSharedBuffer.")
            .until(6).compared_elsewhere();
        flag("experimental-stop-grpc-service-on-defrag", Bool, "false", "An old name of the feature gate StopGRPCServiceOnDefrag.")
            .until(6).compared_elsewhere();

        // The v2 proxy, which was removed together with the v2 API.
        flag("proxy", OneOf(&["off", "readonly", "on"]), "off", "Run as a v2 proxy.").until(5).per_member();
        flag("proxy-failure-wait", Unsigned(64), "5000", "Time for which the v2 proxy skips a failed member (ms).").until(5).per_member();
        flag("proxy-refresh-interval", Unsigned(64), "30000", "Interval at which the v2 proxy refreshes the member list (ms).")
            .until(5).per_member();
        flag("proxy-dial-timeout", Unsigned(64), "1000", "Dial timeout of the v2 proxy (ms).").until(5).per_member();
        flag("proxy-write-timeout", Unsigned(64), "5000", "Write timeout of the v2 proxy.").until(5).ignored();
        flag("proxy-read-timeout", Unsigned(64), "0", "Read timeout of the v2 proxy.").until(5).ignored();
        flag("auto-promote-learners", Bool, "false",
            "Another name of the feature gate AutoPromoteLearners. etcd ignores its variable and its key.")
            .retcd_only().compared_elsewhere();
        flag("feature-gates", Text, "", "Feature gates to enable or disable: A=true,B=false.")
            .since(6).may_differ().compared_as(shared::gates);
        flag("unsafe-no-fsync", Bool, "false", "Disable fsync; a power failure then loses data.") => unsafe_no_fsync: bool;
        flag("config-file", Text, "", "Configuration file. Other flags and variables are then ignored.").no_key().path();
        flag("version", Bool, "false", "Print the version and exit.").no_key().per_member();
    }

    derived {
        /// Directory that contains `member/`.
        data_dir: PathBuf = PathBuf::new();
        /// Directory of the write-ahead log, if it is not in the data directory.
        wal_dir: Option<PathBuf> = None;
        /// URLs to listen on for other members.
        listen_peer_urls: Vec<Url> = default_urls("listen-peer-urls");
        /// URLs to listen on for clients.
        listen_client_urls: Vec<Url> = default_urls("listen-client-urls");
        /// URLs to listen on for HTTP clients. If there are any, `listen_client_urls` serve only gRPC.
        listen_client_http_urls: Vec<Url> = Vec::new();
        /// URLs to listen on for health and metrics, in addition to the client URLs.
        listen_metrics_urls: Vec<Url> = Vec::new();
        /// Peer URLs that this member advertises to the other members.
        initial_advertise_peer_urls: Vec<Url> = default_urls("listen-peer-urls");
        /// Client URLs that this member advertises.
        advertise_client_urls: Vec<Url> = default_urls("listen-client-urls");
        /// The founding members of the cluster and their peer URLs, by name.
        initial_cluster: Vec<(String, Vec<Url>)> = vec![("default".to_owned(), default_urls("listen-peer-urls"))];
        /// Whether the cluster is new.
        initial_cluster_state: ClusterState = ClusterState::New;
        /// Whether a member without data joins the running cluster by itself; `None` if it does not.
        auto_join: Option<AutoJoin> = None;
        /// The etcd version to emulate; `None` for that of the cluster.
        emulated_version: Option<Version> = None;
        /// The etcd version of a new cluster, unless [`Config::emulated_version`] is set.
        initial_cluster_version: Version = crate::version::NEW_CLUSTER;
        /// Maximum number of learners, since 3.6.
        max_learners: usize = 1;
        /// Applied entries between two raft snapshots; `None` for the default of the emulated version.
        snapshot_count: Option<u64> = None;
        /// Interval of the leader's heartbeats; one tick of the raft core.
        heartbeat: Duration = Duration::from_millis(100);
        /// Time without a leader after which a member campaigns.
        election: Duration = Duration::from_millis(1000);
        /// Interval at which a leader checkpoints the remaining time of long leases; `None` for never.
        lease_checkpoint_interval: Option<Duration> = None;
        /// Whether these checkpoints survive a restart before 3.6 as well.
        lease_checkpoint_persist: bool = false;
        /// The v2 API, which only members of 3.5 have.
        v2: V2Api = V2Api::Kept;
        /// Whether the member starts without the v2 API if its cluster's version has none. etcd 3.6 refuses the flag
        /// `--enable-v2`, but ignores the variable and the key.
        v2_is_optional: bool = false;
        /// Prefix of the keys of v3 that the v2 API serves; `None` if it has keys of its own.
        v2_over_v3: Option<String> = None;
        /// Whether a member compares its data with the other members' before it starts.
        initial_corrupt_check: bool = false;
        /// Whether a leader compares the hashes that the members computed during compactions.
        compact_hash_check_enabled: bool = false;
        /// When the history is compacted automatically.
        auto_compaction: AutoCompaction = AutoCompaction::Off;
        /// Maximum size of a request, as encoded for the raft log.
        max_request_bytes: u64 = 1_572_864;
        /// Limit of the member's anonymous memory in bytes. All caps on queues and buffers are derived from it.
        memory_limit: u64 = memory::detect();
        /// Maximum time that a change waits for a commit of the database.
        backend_batch_interval: Duration = crate::BACKEND_BATCH_INTERVAL;
        /// Maximum number of operations that wait for a commit of the database.
        backend_batch_limit: usize = 10_000;
        /// Revisions that are removed in one batch of a compaction.
        compaction_batch_limit: usize = 1_000;
        /// Pause between two batches of a compaction.
        compaction_sleep: Duration = Duration::from_millis(10);
        /// Interval of progress notifications to idle watchers.
        watch_progress_interval: Duration = Duration::from_secs(600);
        /// TLS settings of client connections.
        client_tls: tls::Settings = tls::Settings::default();
        /// TLS settings of connections between members.
        peer_tls: tls::Settings = tls::Settings { check_origin: true, ..tls::Settings::default() };
        /// Lifetime of a simple token that is not used; zero for etcd's 5 minutes.
        auth_token_ttl: Duration = Duration::from_secs(300);
        /// Whether the metrics include the times of calls.
        metrics_extensive: bool = false;
        /// Tracing of calls; `None` if it is off.
        tracing: Option<Tracing> = None;
        /// Whether runtime profiles are served to HTTP clients.
        enable_pprof: bool = false;
        /// Read and write timeouts of connections between members.
        peer_timeouts: PeerTimeouts = PeerTimeouts::DEFAULT;
        /// Time to answer a call above which it is logged as slow.
        warning_unary_request_duration: Duration = Duration::from_millis(300);
        /// At start, the database is defragmented if this frees at least this many MiB; zero for never.
        bootstrap_defrag_threshold_mib: u64 = 0;
        /// Whether the health service reports NOT_SERVING while the database is defragmented.
        stops_grpc_on_defrag: bool = false;
        /// Whether this member, as the leader, promotes learners that have caught up.
        auto_promote_learners: bool = false;
        /// Whether lease revocations are still proposed when the state machine is too far behind the log for other requests
        /// (3.7).
        prioritizes_revocations: bool = false;
        /// Whether connections to other members use the advertised address as their local address.
        binds_advertised_address: bool = false;
        /// Automatic defragmentation; `None` if it is off.
        auto_defrag: Option<AutoDefrag> = None;
        /// Scheduled backups; `None` if they are off.
        backup: Option<Backup> = None;
        /// Compression, encryption and long-term retention of those backups.
        backup_options: BackupOptions = BackupOptions::default();
        /// Whether a database is replaced with the leader's on any finding, including that a majority has other data: `--auto-repair=true`.
        auto_repair: bool = false;
        /// Whether a database that fails its checksums is replaced without `auto_repair`. Only `--auto-repair=false` turns it off.
        repairs_on_checksum: bool = true;
        /// The audit log; `None` if it is off.
        audit: Option<AuditLog> = None;
        /// Limits on the rate of requests.
        rate_limits: Vec<RateLimit> = Vec::new();
        /// Limits on the rate of requests, by client address.
        address_rate_limits: Vec<AddressRateLimit> = Vec::new();
        /// Reads `--runtime-config-file` again; `None` without one.
        reloader: Option<Reloader> = None;
        /// Reads the whole configuration as the next start would, for `etcdctl doctor`; `None` if no file is part of it.
        restart_check: Option<Reloader> = None;
        /// All flags with their sources, for `etcdctl config show`.
        settings: Vec<Setting> = Vec::new();
        /// The feature gates, for the log and the metrics.
        features: Vec<Feature> = Vec::new();
        /// The command line without passwords, as the debug endpoints show it.
        command_line: Vec<String> = Vec::new();
    }
}

/// etcd's default for the rotation of log files.
const LOG_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

/// Finds a flag by its current name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

fn default_urls(name: &str) -> Vec<Url> {
    find(name)
        .and_then(|flag| Url::parse_list(flag.default).ok())
        .expect("the default URLs are valid")
}
