//! Builds a checked [`Config`] from the flags' values. Order and texts of the checks are etcd's.

use std::path::PathBuf;
use std::time::Duration;

use server::config::{
    AutoCompaction, ClusterState, Config, PeerTimeouts, TRACES_PER_MILLION_MAX, Tracing, Url,
    V2Api, parse_initial_cluster, parse_rate_limits,
};
use server::version::Version;

use super::gates::Gates;
use super::parse::{Source, Values};
use super::security::IsSecure;
use super::table::{Support, V2_API, find};
use super::{
    Notice, advertised_host, auto_join, discovery, go, logging, operations, paths, security,
};
use crate::discovery::{Discovery, V2Discovery};

/// The default of `--name`.
const DEFAULT_NAME: &str = "default";
/// etcd refuses a longer election timeout.
const ELECTION_TIMEOUT_MAX_MS: u64 = 50_000;
/// etcd warns about a larger limit.
const RECOMMENDED_REQUEST_BYTES_MAX: u64 = 10 * 1024 * 1024;

/// etcd raises a shorter interval to this.
const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);
/// The database cannot store a value of 2 GiB, so larger requests are refused whatever `--max-request-bytes` says.
const REQUEST_BYTES_MAX: u64 = 2047 * 1024 * 1024;
/// etcd raises shorter timeouts to this.
const RAFT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Start of etcd's error for invalid URLs in a configuration file. Unlike other errors about values, it goes to stderr and not
/// to the log.
pub(super) const URLS_ERROR_PREFIX: &str = "unexpected error setting up ";
/// etcd's error for a missing `--advertise-client-urls`.
pub(super) const ADVERTISE_MISSING: &str =
    "--advertise-client-urls is required when --listen-client-urls is set explicitly";
/// The error for a `--listen-client-urls` without a URL.
const LISTEN_CLIENT_EMPTY: &str = "--listen-client-urls is empty, perhaps because a variable is not set; give it a URL, or leave it \
                                   out to listen at its default";

/// Looks up the value of a flag: the one that was given, else the default.
pub(super) struct Lookup<'a> {
    pub(super) values: &'a Values,
}

impl Lookup<'_> {
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(super) fn text(&self, name: &str) -> String {
        match self.values.get(name) {
            Some(given) => given.value.clone(),
            None => find(name).map_or_else(String::new, |flag| flag.default.to_owned()),
        }
    }

    pub(super) fn boolean(&self, name: &str) -> Result<bool, String> {
        go::boolean(&self.text(name)).ok_or_else(|| unreadable(name))
    }

    pub(super) fn integer<T: TryFrom<i128>>(&self, name: &str) -> Result<T, String> {
        go::integer(&self.text(name))
            .and_then(|n| T::try_from(n).ok())
            .ok_or_else(|| unreadable(name))
    }

    /// Like [`Self::integer`], but a number above 32 bits is lowered to their maximum: no count gets that high.
    pub(super) fn count<T: TryFrom<i128>>(&self, name: &str) -> Result<T, String> {
        go::integer(&self.text(name))
            .and_then(|n| T::try_from(n.min(u32::MAX.into())).ok())
            .ok_or_else(|| unreadable(name))
    }

    fn nanoseconds(&self, name: &str) -> Result<i64, String> {
        go::nanoseconds(&self.text(name)).map_err(|_| unreadable(name))
    }

    /// A duration. A negative one counts as zero, as for etcd's timers.
    pub(super) fn duration(&self, name: &str) -> Result<Duration, String> {
        let nanos = self.nanoseconds(name)?;
        Ok(u64::try_from(nanos).map_or(Duration::ZERO, Duration::from_nanos))
    }

    /// A duration for which 0 means `default`.
    fn duration_or(&self, name: &str, default: Duration) -> Result<Duration, String> {
        match self.nanoseconds(name)? {
            0 => Ok(default),
            _ => self.duration(name),
        }
    }

    /// The items of a list with commas, without empty ones.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let text = self.text(name);
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Like [`Self::list`], but the items of a configuration file stay as they were written, as in etcd.
    pub(super) fn exact_list(&self, name: &str) -> Vec<String> {
        let items = self.values.get(name).and_then(|given| given.items.clone());
        items.unwrap_or_else(|| self.list(name))
    }

    /// A text; `None` if it is empty.
    pub(super) fn optional(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// A list of URLs. As in etcd, an empty value stands for the default.
    fn urls(&self, name: &str) -> Result<Vec<Url>, String> {
        let mut text = self.text(name);
        if text.is_empty() {
            text = find(name).map_or_else(String::new, |flag| flag.default.to_owned());
        }
        if text.is_empty() {
            return Ok(Vec::new());
        }
        Url::parse_list(&text).map_err(|error| format!("{URLS_ERROR_PREFIX}{name}: {error}"))
    }
}

fn unreadable(name: &str) -> String {
    format!("--{name} has a value that cannot be read")
}

/// Builds the configuration of the member, and the settings of discovery if it is asked for.
pub(super) fn build(
    values: &Values,
    notices: &mut Vec<Notice>,
) -> Result<(Config, Option<Discovery>), String> {
    let get = Lookup { values };
    refuse_old_and_new_name(values)?;
    let emulated_version = match get.text("emulated-version").as_str() {
        "" => None,
        text => Some(server::version::parse_emulated(text)?),
    };
    let initial_cluster_version = get
        .optional("initial-cluster-version")
        .map_or(Ok(server::version::NEW_CLUSTER), |text| server::version::parse_emulated(&text))
        .map_err(|error| error.replacen("--emulated-version", "--initial-cluster-version", 1))?;
    warn_about_deprecated_flags(values, emulated_version, notices);
    let gates = Gates::of(&get)?;
    let (rate_limits, address_rate_limits) = parse_rate_limits(&get.exact_list("rate-limits"))?;

    let name = get.text("name");
    let data_dir = match get.text("data-dir") {
        path if path.is_empty() => {
            let path = paths::correct("data-dir", &format!("{name}.etcd"), notices);
            notices.push(Notice::DataDirDefault { path: path.clone() });
            PathBuf::from(path)
        }
        path => PathBuf::from(path),
    };
    // etcd listens to its own machine then, and the operator has to find out why no client can connect.
    if values.get("listen-client-urls").is_some_and(|given| given.value.is_empty()) {
        return Err(LISTEN_CLIENT_EMPTY.to_owned());
    }
    let listen_peer_urls = get.urls("listen-peer-urls")?;
    let listen_client_urls = get.urls("listen-client-urls")?;
    let listen_client_http_urls = get.urls("listen-client-http-urls")?;
    let listen_metrics_urls = get.urls("listen-metrics-urls")?;
    let advertised = |name: &str, listened: &[Url]| -> Result<Vec<Url>, String> {
        let urls = get.urls(name)?;
        Ok(advertised_host::replace_default(&urls, find(name), listened).unwrap_or(urls))
    };
    let initial_advertise_peer_urls = advertised("initial-advertise-peer-urls", &listen_peer_urls)?;
    let advertise_client_urls = advertised("advertise-client-urls", &listen_client_urls)?;
    let listened = || {
        listen_peer_urls
            .iter()
            .chain(&listen_client_urls)
            .chain(&listen_client_http_urls)
            .chain(&listen_metrics_urls)
    };
    for url in listened() {
        url.check_bindable().map_err(|error| error.to_string())?;
    }
    if let Some(url) = listen_client_urls.iter().find(|url| listen_client_http_urls.contains(url)) {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    if listen_client_http_urls.is_empty() {
        notices.push(Notice::Warning(
            "Running http and grpc server on single port. This is not recommended for production."
                .to_owned(),
        ));
    }
    check_hosts("initial-advertise-peer-urls", &initial_advertise_peer_urls, emulated_version)?;
    check_hosts("advertise-client-urls", &advertise_client_urls, emulated_version)?;
    // In etcd, an empty list on the command line has one empty endpoint.
    if get.is_given("discovery-endpoints") && get.text("discovery-endpoints").is_empty() {
        return Err(match get.text("discovery-token").is_empty() {
            true => "both --discovery-token and --discovery-endpoints must be set",
            false => "--discovery-endpoints must not contain empty endpoints",
        }
        .to_owned());
    }
    let discovery = discovery::build(&get, emulated_version)?;

    let heartbeat_ms = get.integer::<u64>("heartbeat-interval")?;
    let election_ms = get.integer::<u64>("election-timeout")?;
    check_intervals(heartbeat_ms, election_ms)?;
    // A configuration file may set the listen URLs and leave the advertised ones at their default.
    let is_asked_for = |name: &str| {
        values
            .get(name)
            .is_some_and(|given| given.source != Source::File && !given.value.is_empty())
    };
    // A v2 proxy has no client URLs of its own. If it becomes a member after all, the default is advertised.
    let may_be_proxy = get.text("proxy") != "off"
        || matches!(
            &discovery,
            Some(Discovery::Keys(V2Discovery { falls_back_to_proxy: true, .. }))
        );
    if is_asked_for("listen-client-urls") && !get.is_given("advertise-client-urls") && !may_be_proxy
    {
        return Err(ADVERTISE_MISSING.to_owned());
    }
    let mode = get.text("auto-compaction-mode");
    match mode.as_str() {
        "periodic" | "revision" => {}
        // 3.5 needs a mode only if there is a retention, which `auto_compaction` checks.
        "" if !emulated_version.is_some_and(Version::requires_compaction_mode) => {}
        "" => return Err("undefined auto-compaction-mode".to_owned()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    }
    let compact_hash_check_time = get.duration("compact-hash-check-time")?;
    if compact_hash_check_time.is_zero() {
        let (name, value) = match values.get("compact-hash-check-time") {
            Some(given) => (given.as_name.as_str(), given.value.as_str()),
            None => ("compact-hash-check-time", ""),
        };
        let value = if value.starts_with('-') { value } else { "0s" };
        return Err(format!("--{name} must be >0 (set to {value})"));
    }
    if name == DEFAULT_NAME {
        notices.push(Notice::DefaultName);
    }

    let max_request_bytes = get.count::<u64>("max-request-bytes")?;
    if max_request_bytes > RECOMMENDED_REQUEST_BYTES_MAX {
        notices.push(Notice::Warning(format!(
            "exceeded recommended request limit: --max-request-bytes is {max_request_bytes}, recommended are at most \
             {RECOMMENDED_REQUEST_BYTES_MAX}"
        )));
    }

    let founders = match discovery {
        None => initial_cluster(&get, &name, &initial_advertise_peer_urls),
        // Discovery finds the members later.
        Some(_) => Ok(vec![(name.clone(), initial_advertise_peer_urls.clone())]),
    };
    let (initial_cluster, unreadable) = match founders {
        Ok(members) => (members, None),
        Err(why) => (Vec::new(), Some(why)),
    };

    let any_secure = |urls: &[Url]| urls.iter().any(Url::is_secure);
    let is_secure = IsSecure {
        clients: [&listen_client_urls, &listen_client_http_urls, &listen_metrics_urls]
            .into_iter()
            .any(|urls| any_secure(urls)),
        peers: any_secure(&listen_peer_urls) || any_secure(&initial_advertise_peer_urls),
    };
    let security = security::build(&get, &is_secure, notices)?;
    let has_checkpoints = gates.is_on("LeaseCheckpoint");
    let keeps_checkpoints = gates.is_on("LeaseCheckpointPersist");
    if has_checkpoints && !keeps_checkpoints {
        notices.push(Notice::Warning(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate \
             LeaseCheckpointPersist"
                .to_owned(),
        ));
    }
    let progress = get.duration_or("watch-progress-notify-interval", Duration::from_secs(600))?;

    let config = Config {
        client_tls: security.client_tls,
        peer_tls: security.peer_tls,
        client_auto_tls: security.client_auto_tls,
        peer_auto_tls: security.peer_auto_tls,
        self_signed_years: security.self_signed_years,
        wal_dir: Some(get.text("wal-dir")).filter(|path| !path.is_empty()).map(PathBuf::from),
        data_dir,
        listen_peer_urls,
        listen_client_urls,
        listen_client_http_urls,
        listen_metrics_urls,
        cors: get.list("cors"),
        host_whitelist: get.list("host-whitelist"),
        initial_advertise_peer_urls,
        advertise_client_urls,
        initial_cluster,
        initial_cluster_state: match get.text("initial-cluster-state").as_str() {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        initial_cluster_token: get.text("initial-cluster-token"),
        auto_join: auto_join::build(&get, discovery.is_some())?,
        emulated_version,
        initial_cluster_version,
        force_new_cluster: get.boolean("force-new-cluster")?,
        max_learners: usize::try_from(get.integer::<i64>("max-learners")?)
            .map_err(|_| "membership: too many learner members in cluster".to_owned())?,
        // If not given, or 0, etcd's default for the emulated version applies.
        snapshot_count: Some(get.integer::<u64>("snapshot-count")?)
            .filter(|count| get.is_given("snapshot-count") && *count > 0),
        snapshot_catchup_entries: get.integer("snapshot-catchup-entries")?,
        max_snapshots: get.count("max-snapshots")?,
        max_wals: get.count("max-wals")?,
        heartbeat: Duration::from_millis(heartbeat_ms),
        election: Duration::from_millis(election_ms),
        initial_election_tick_advance: get.boolean("initial-election-tick-advance")?,
        pre_vote: get.boolean("pre-vote")?,
        strict_reconfig_check: get.boolean("strict-reconfig-check")?,
        lease_checkpoint_interval: has_checkpoints
            .then_some(server::config::LEASE_CHECKPOINT_INTERVAL),
        lease_checkpoint_persist: keeps_checkpoints,
        v2: v2_api(&get)?,
        v2_is_optional: values
            .get("enable-v2")
            .is_some_and(|given| given.source != Source::CommandLine),
        v2_over_v3: Some(get.text("experimental-enable-v2v3")).filter(|prefix| !prefix.is_empty()),
        downgrade_check_interval: get.duration("downgrade-check-time")?,
        auto_compaction: auto_compaction(&mode, &get.text("auto-compaction-retention"))?,
        max_request_bytes: max_request_bytes.min(REQUEST_BYTES_MAX),
        auth_token: get.text("auth-token"),
        auth_token_ttl: Duration::from_secs(get.count("auth-token-ttl")?),
        bcrypt_cost: get.count("bcrypt-cost")?,
        max_txn_ops: get.count("max-txn-ops")?,
        max_concurrent_streams: get.integer("max-concurrent-streams")?,
        quota_backend_bytes: get.integer("quota-backend-bytes")?,
        memory_limit: memory_limit(&get, notices)?,
        backend_batch_interval: get
            .duration_or("backend-batch-interval", Duration::from_millis(100))?,
        backend_batch_limit: match get.integer::<i64>("backend-batch-limit")? {
            limit if limit > 0 => usize::try_from(limit).unwrap_or(usize::MAX),
            _ => 10_000,
        },
        compaction_batch_limit: match get.integer::<i64>("compaction-batch-limit")? {
            limit if limit > 0 => usize::try_from(limit).unwrap_or(usize::MAX),
            _ => 1_000,
        },
        compaction_sleep: get
            .duration_or("compaction-sleep-interval", Duration::from_millis(10))?,
        watch_progress_interval: progress.max(WATCH_PROGRESS_MIN),
        keepalive_interval: get.duration("grpc-keepalive-interval")?,
        keepalive_timeout: get.duration("grpc-keepalive-timeout")?,
        enable_grpc_gateway: get.boolean("enable-grpc-gateway")?,
        tracing: tracing(&get)?,
        // Anything else is basic, as in etcd.
        metrics_extensive: get.text("metrics") == "extensive",
        // Log level debug serves profiles too.
        enable_pprof: get.boolean("enable-pprof")? || get.text("log-level") == "debug",
        peer_timeouts: PeerTimeouts {
            read: get.duration("raft-read-timeout")?.max(RAFT_TIMEOUT_MIN),
            write: get.duration("raft-write-timeout")?.max(RAFT_TIMEOUT_MIN),
        },
        keepalive_min_time: get.duration("grpc-keepalive-min-time")?,
        initial_corrupt_check: gates.is_on("InitialCorruptCheck"),
        corrupt_check_time: get.duration("corrupt-check-time")?,
        compact_hash_check_enabled: gates.is_on("CompactHashCheck"),
        compact_hash_check_time,
        warning_apply_duration: get.duration("warning-apply-duration")?,
        warning_unary_request_duration: get
            .duration_or("warning-unary-request-duration", Duration::from_millis(300))?,
        bootstrap_defrag_threshold_mib: get.count("bootstrap-defrag-threshold-megabytes")?,
        unsafe_no_fsync: get.boolean("unsafe-no-fsync")?,
        socket_reuse_port: get.boolean("socket-reuse-port")?,
        stops_grpc_on_defrag: gates.is_on("StopGRPCServiceOnDefrag"),
        learner_serve_reads: get.boolean("learner-serve-reads")?,
        leader_priority: get.integer("leader-priority")?,
        replication_batch_interval: get.duration("replication-batch-interval")?,
        auto_promote_learners: gates.is_on("AutoPromoteLearners"),
        prioritizes_revocations: gates.is_on("PriorityRequest"),
        binds_advertised_address: gates.is_on("SetMemberLocalAddr"),
        features: gates.into_features(),
        // Set by the program: these flags are only a part of it.
        auto_defrag: operations::auto_defrag(&get)?,
        auto_disalarm: get.boolean("auto-disalarm")?,
        backup: operations::backup(&get, notices)?,
        backup_options: operations::backup_options(&get)?,
        scrub_interval: operations::optional_interval(&get, "scrub-interval")?,
        auto_repair: get.is_given("auto-repair") && get.boolean("auto-repair")?,
        repairs_on_checksum: get.boolean("auto-repair")?,
        auto_join_replace_interval: operations::optional_interval(
            &get,
            "auto-join-replace-interval",
        )?,
        auth_token_fallback: get.text("auth-token-fallback"),
        enable_status_page: get.boolean("enable-status-page")?,
        audit: logging::audit(&get)?,
        rate_limits,
        address_rate_limits,
        restart_check: None,
        reloader: None,
        settings: Vec::new(),
        command_line: Vec::new(),
        name,
    };
    if progress < WATCH_PROGRESS_MIN {
        notices.push(Notice::Warning(format!(
            "the watch progress notify interval is raised from {progress:?} to {WATCH_PROGRESS_MIN:?}"
        )));
    }
    for name in ["raft-read-timeout", "raft-write-timeout"] {
        if get.is_given(name) && get.duration(name)? < RAFT_TIMEOUT_MIN {
            notices.push(Notice::Information(format!(
                "{name} increased to minimum value: {RAFT_TIMEOUT_MIN:?}"
            )));
        }
    }
    if get.is_given("discovery-srv-name") && discovery.is_none() {
        notices.push(Notice::Warning(
            "--discovery-srv-name has no effect without --discovery-srv".to_owned(),
        ));
    }
    if let Some(why) = unreadable {
        // As in etcd: a member with a log knows its cluster, and does not need `--initial-cluster`.
        if !config.has_log() {
            return Err(why);
        }
        notices.push(Notice::Warning(format!(
            "--initial-cluster is ignored since this member has a WAL; it could not be read: {why}"
        )));
    }
    Ok((config, discovery))
}

/// Returns the founding members. If `--initial-cluster` is missing or has its default, a member with a name of its own is
/// alone, with the URLs that it advertises. With the default name, the default of `--initial-cluster` applies as it is, as in
/// etcd.
fn initial_cluster(
    get: &Lookup<'_>,
    name: &str,
    advertised: &[Url],
) -> Result<Vec<(String, Vec<Url>)>, String> {
    let text = get.text("initial-cluster");
    let is_default = find("initial-cluster").is_some_and(|flag| flag.default == text);
    match is_default && name != DEFAULT_NAME {
        true => {
            let name = if name.is_empty() { DEFAULT_NAME } else { name };
            Ok(vec![(name.to_owned(), advertised.to_vec())])
        }
        false => parse_initial_cluster(&text),
    }
}

/// Checks that the URLs can be advertised. Unix sockets are allowed for 3.7, and if no version is given.
fn check_hosts(name: &str, urls: &[Url], version: Option<Version>) -> Result<(), String> {
    let allows_sockets = version.is_none_or(Version::advertises_unix_sockets);
    let wrong = urls.iter().find_map(|url| match url.socket_path() {
        Some(_) if allows_sockets => None,
        Some(path) => {
            let place = path.display().to_string();
            let place = place.split('/').next().unwrap_or_default();
            match place.rsplit_once(':') {
                Some(("", _)) => Some(format!("unexpected empty host ({url})")),
                Some(_) => None,
                None if place.is_empty() => Some("missing port in address".to_owned()),
                None => Some(format!("address {place}: missing port in address")),
            }
        }
        None => url.host().is_empty().then(|| format!("unexpected empty host ({url})")),
    });
    let Some(why) = wrong else { return Ok(()) };
    let form = match name {
        "advertise-client-urls" if version.is_some_and(Version::advertises_unix_sockets) => {
            "in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\""
        }
        _ => "\"host:port\"",
    };
    let list = urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
    Err(format!("--{name} {list:?} must be {form} ({why})"))
}

/// Refuses a flag that is given under its old and its current name.
fn refuse_old_and_new_name(values: &Values) -> Result<(), String> {
    for (name, given) in values {
        if let Some(other) = &given.other {
            let old = if given.as_name == *name { other } else { &given.as_name };
            if *name == "warning-unary-request-duration" {
                return Err(format!("both --{old} and --{name} flags are set. Use only --{name}"));
            }
            return Err(format!(
                "cannot set --{old} and --{name} at the same time, please use --{name} only"
            ));
        }
    }
    Ok(())
}

/// Values of ignored flags that need no warning, since they ask for what happens anyway.
const VALUES_WITHOUT_WARNING: &[(&str, &str)] =
    &[("discovery-fallback", "exit"), ("backend-bbolt-freelist-type", "")];

/// Adds warnings about deprecated flags and names, and about flags without effect.
fn warn_about_deprecated_flags(
    values: &Values,
    version: Option<Version>,
    notices: &mut Vec<Notice>,
) {
    // 3.5 still has the flags of the v2 API and its proxy.
    let has_v2 = version.is_none_or(Version::has_v2);
    for (name, given) in values {
        let old = &given.as_name;
        if has_v2 && find(name).is_some_and(|flag| flag.versions == V2_API) {
            notices.push(Notice::Warning(format!(
                "--{old} is deprecated in 3.5 and will be decommissioned in 3.6."
            )));
        }
        // 3.5 has only the old name.
        let has_new_name = version.is_none_or(Version::has_feature_gates);
        if let Some(gate) = super::gates::of_flag(name).filter(|_| has_new_name) {
            notices.push(Notice::Warning(format!(
                "--{old} is deprecated in v3.6 and will be decommissioned in v3.7. Use '--feature-gates={gate}=true' instead."
            )));
        } else if old != name && has_new_name {
            notices.push(Notice::Warning(format!(
                "--{old} is deprecated in v3.6 and will be decommissioned in v3.7. Use '--{name}' instead."
            )));
        } else if *name == "v2-deprecation" && !has_v2 {
            notices.push(Notice::Warning(
                "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input."
                    .to_owned(),
            ));
        } else if *name == "max-snapshots" {
            notices.push(Notice::Warning(
                "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."
                    .to_owned(),
            ));
        } else if let Some(flag) = find(name)
            && flag.support == Support::Ignored
            && given.value != flag.default
            && !VALUES_WITHOUT_WARNING.contains(&(*name, given.value.as_str()))
        {
            notices.push(Notice::Warning(format!(
                "--{name}={} is accepted and has no effect",
                given.value
            )));
        }
    }
}

/// Returns the bytes that `--memory-limit` stands for.
///
/// An invalid variable only gives a warning: etcd ignores `ETCD_MEMORY_LIMIT`, so deployments may have one for another purpose.
fn memory_limit(get: &Lookup<'_>, notices: &mut Vec<Notice>) -> Result<u64, String> {
    let source = get.values.get("memory-limit").map(|given| &given.source);
    match parse_memory_limit(&get.text("memory-limit")) {
        Err(why) if matches!(source, Some(Source::Environment)) => {
            notices.push(Notice::Warning(format!("ETCD_MEMORY_LIMIT is ignored: {why}")));
            Ok(memory::detect())
        }
        parsed => parsed,
    }
}

fn parse_memory_limit(text: &str) -> Result<u64, String> {
    if text.is_empty() || text == "auto" {
        return Ok(memory::detect());
    }
    let size = gotext::parse_size(text);
    // A variable with a fraction has always been ignored, so it must not begin to limit a member.
    if let Some(bytes) = size.filter(|_| text.contains('.')) {
        return Err(format!(
            "invalid value {text:?} for --memory-limit: use a whole number, such as {}MiB",
            bytes >> 20
        ));
    }
    match text.parse().ok().or(size) {
        Some(bytes) if bytes >= memory::LIMIT_MIN_BYTES => Ok(bytes),
        Some(_) => Err(format!(
            "--memory-limit={text} is too low: the minimum is {}MiB",
            memory::LIMIT_MIN_BYTES >> 20
        )),
        None => Err(format!(
            "invalid value {text:?} for --memory-limit: use auto, a number of bytes, or a size such as 512MiB or 2GiB"
        )),
    }
}

/// Returns what the member does with the v2 API. A version that is not given is known when the data directory is open.
fn v2_api(get: &Lookup<'_>) -> Result<V2Api, String> {
    let stage = get.text("v2-deprecation");
    let version = server::version::parse_emulated(&get.text("emulated-version")).ok();
    let is_served = get.boolean("enable-v2")?;
    if is_served && let Some(version) = version.filter(|version| !version.has_v2()) {
        return Err(server::StartError::NoV2(version).to_string());
    }
    match (is_served, stage.as_str()) {
        (true, "not-yet") => Ok(V2Api::Served),
        (true, _) => {
            Err(format!("--enable-v2 and --v2-deprecation={stage} are mutually exclusive"))
        }
        (false, "write-only-skip-check") => Ok(V2Api::Unchecked),
        // Later versions refuse v2 keys all the same.
        (false, "not-yet") => Ok(V2Api::Kept),
        (false, _) => Ok(V2Api::Refused),
    }
}

/// Settings of distributed tracing. They are checked only if tracing is enabled.
fn tracing(get: &Lookup<'_>) -> Result<Option<Tracing>, String> {
    if !get.boolean("enable-distributed-tracing")? {
        return Ok(None);
    }
    let rate: i64 = get.integer("distributed-tracing-sampling-rate")?;
    let wrong_rate = |what: String| {
        // The misspelling is etcd's.
        format!(
            "distributed tracing configurition is not valid: (tracing sampling rate must be {what})"
        )
    };
    if rate < 0 {
        return Err(wrong_rate("positive".to_owned()));
    }
    let rate_per_million = u32::try_from(rate)
        .ok()
        .filter(|rate| *rate <= TRACES_PER_MILLION_MAX)
        .ok_or_else(|| wrong_rate(format!("less than {TRACES_PER_MILLION_MAX}")))?;
    Ok(Some(Tracing {
        address: get.text("distributed-tracing-address"),
        service_name: get.text("distributed-tracing-service-name"),
        instance_id: get.text("distributed-tracing-instance-id"),
        rate_per_million,
    }))
}

fn check_intervals(heartbeat_ms: u64, election_ms: u64) -> Result<(), String> {
    if heartbeat_ms == 0 {
        return Err(format!("--heartbeat-interval must be >0 (set to {heartbeat_ms}ms)"));
    }
    if election_ms == 0 {
        return Err(format!("--election-timeout must be >0 (set to {election_ms}ms)"));
    }
    if heartbeat_ms.saturating_mul(5) > election_ms {
        return Err(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        ));
    }
    if election_ms > ELECTION_TIMEOUT_MAX_MS {
        return Err(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_TIMEOUT_MAX_MS}ms"
        ));
    }
    Ok(())
}

/// Combines the two auto-compaction flags. A negative retention turns auto-compaction off; etcd would compact in an endless
/// loop.
fn auto_compaction(mode: &str, retention: &str) -> Result<AutoCompaction, String> {
    let unreadable = |why: String| format!("error parsing CompactionRetention: {why}");
    // A bare number is a number of revisions or hours. A duration is accepted in both modes: for revisions, etcd takes its
    // nanoseconds as their number.
    let (count, unit) = match go::decimal(retention) {
        None if retention.is_empty() => (0, 1),
        Some(count) if count >= 0 => (count, 3_600_000_000_000),
        Some(_) | None => {
            let advice = match gotext::suggest_duration(retention, "h") {
                Some(_) if mode == "revision" => {
                    "; write a number of revisions, or use --auto-compaction-mode=periodic"
                        .to_owned()
                }
                meant => meant.map(|meant| format!("; write {meant}")).unwrap_or_default(),
            };
            let with_suggestion = |why| unreadable(why + advice.as_str());
            (go::nanoseconds(retention).map_err(with_suggestion)?, 1)
        }
    };
    match mode {
        _ if count <= 0 => Ok(AutoCompaction::Off),
        "periodic" => {
            let nanos = u64::try_from(count).ok().and_then(|count| count.checked_mul(unit));
            let nanos = nanos.filter(|nanos| i64::try_from(*nanos).is_ok());
            let too_long = || unreadable(format!("{retention:?} is too long"));
            Ok(AutoCompaction::Periodic(Duration::from_nanos(nanos.ok_or_else(too_long)?)))
        }
        "revision" => Ok(AutoCompaction::Revision(count)),
        other => Err(format!("unsupported compaction mode {other}")),
    }
}
