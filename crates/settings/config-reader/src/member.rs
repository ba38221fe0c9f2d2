//! Builds a checked [`Config`] from the flags' values. Order and texts of the checks are etcd's.

use std::path::PathBuf;
use std::time::Duration;

use config::version::Version;
use config::{
    AutoCompaction, ClusterState, Config, PeerTimeouts, TRACES_PER_MILLION_MAX, Tracing, Url,
    V2Api, parse_initial_cluster, parse_rate_limits,
};

use super::gates::Gates;
use super::lookup::Lookup;
use super::parse::{Source, Values};
use super::table::{Support, V2_API, find};
use super::{
    Notice, Stop, advertised_host, auto_join, discovery, go, logs, operations, paths, security,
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
/// etcd's error for a missing `--advertise-client-urls`.
const ADVERTISE_MISSING: &str =
    "--advertise-client-urls is required when --listen-client-urls is set explicitly";
/// The error for a `--listen-client-urls` without a URL.
const LISTEN_CLIENT_EMPTY: &str = "--listen-client-urls is empty, perhaps because a variable is not set; give it a URL, or leave it \
                                   out to listen at its default";

/// Builds the configuration of the member, and the settings of discovery if it is asked for.
pub(crate) fn build(
    values: &Values,
    notices: &mut Vec<Notice>,
) -> Result<(Config, Option<Discovery>), Stop> {
    let get = &Lookup { values };
    refuse_old_and_new_name(values)?;
    let mut config = config::table::read_fields(&|name| get.text(name))?;
    read_versions(get, &mut config)?;
    warn_about_deprecated_flags(values, config.emulated_version, notices);
    let gates = Gates::of(get)?;
    read_directories(get, &mut config, notices);
    read_urls(get, &mut config, notices)?;
    let discovery = discovery::build(get, config.emulated_version)?;
    let (heartbeat_ms, election_ms) =
        (get.value("heartbeat-interval")?, get.value("election-timeout")?);
    check_intervals(heartbeat_ms, election_ms)?;
    (config.heartbeat, config.election) =
        (Duration::from_millis(heartbeat_ms), Duration::from_millis(election_ms));
    check_client_urls_are_advertised(get, discovery.as_ref())?;
    check_compaction(get, &config)?;
    if config.name == DEFAULT_NAME {
        notices.push(Notice::DefaultName);
    }
    read_requests(get, &mut config, notices)?;
    security::read(get, &mut config, notices)?;
    apply_gates(gates, &mut config, notices);
    config.auto_join = auto_join::build(get, discovery.is_some())?;
    read_consensus(get, &mut config, notices)?;
    read_storage(get, &mut config, notices)?;
    read_operations(get, &mut config, notices)?;
    read_founders(get, &mut config, discovery.is_some(), notices)?;
    Ok((config, discovery))
}

fn read_versions(get: &Lookup<'_>, config: &mut Config) -> Result<(), String> {
    config.emulated_version = match get.text("emulated-version").as_str() {
        "" => None,
        text => Some(config::version::parse_emulated(text)?),
    };
    config.initial_cluster_version = get
        .optional("initial-cluster-version")
        .map_or(Ok(config::version::NEW_CLUSTER), |text| config::version::parse_emulated(&text))
        .map_err(|error| error.replacen("--emulated-version", "--initial-cluster-version", 1))?;
    Ok(())
}

fn read_directories(get: &Lookup<'_>, config: &mut Config, notices: &mut Vec<Notice>) {
    config.data_dir = match get.text("data-dir") {
        path if path.is_empty() => {
            let path = paths::correct("data-dir", &format!("{}.etcd", config.name), notices);
            notices.push(Notice::DataDirDefault { path: path.clone() });
            PathBuf::from(path)
        }
        path => PathBuf::from(path),
    };
    config.wal_dir = get.optional("wal-dir").map(PathBuf::from);
}

fn read_urls(get: &Lookup<'_>, config: &mut Config, notices: &mut Vec<Notice>) -> Result<(), Stop> {
    // etcd listens to its own machine then, and the operator has to find out why no client can connect.
    if get.values.get("listen-client-urls").is_some_and(|given| given.value.is_empty()) {
        return Err(LISTEN_CLIENT_EMPTY.to_owned().into());
    }
    config.listen_peer_urls = get.urls("listen-peer-urls")?;
    config.listen_client_urls = get.urls("listen-client-urls")?;
    config.listen_client_http_urls = get.urls("listen-client-http-urls")?;
    config.listen_metrics_urls = get.urls("listen-metrics-urls")?;
    let advertised = |name: &str, listened: &[Url]| -> Result<Vec<Url>, Stop> {
        let urls = get.urls(name)?;
        Ok(advertised_host::replace_default(&urls, find(name), listened).unwrap_or(urls))
    };
    config.initial_advertise_peer_urls =
        advertised("initial-advertise-peer-urls", &config.listen_peer_urls)?;
    config.advertise_client_urls = advertised("advertise-client-urls", &config.listen_client_urls)?;
    let listened = || {
        config
            .listen_peer_urls
            .iter()
            .chain(&config.listen_client_urls)
            .chain(&config.listen_client_http_urls)
            .chain(&config.listen_metrics_urls)
    };
    for url in listened() {
        url.check_bindable().map_err(|error| error.to_string())?;
    }
    if let Some(url) =
        config.listen_client_urls.iter().find(|url| config.listen_client_http_urls.contains(url))
    {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ).into());
    }
    if config.listen_client_http_urls.is_empty() {
        notices.push(Notice::Warning(
            "Running http and grpc server on single port. This is not recommended for production."
                .to_owned(),
        ));
    }
    check_hosts(
        "initial-advertise-peer-urls",
        &config.initial_advertise_peer_urls,
        config.emulated_version,
    )?;
    check_hosts("advertise-client-urls", &config.advertise_client_urls, config.emulated_version)?;
    Ok(())
}

fn check_client_urls_are_advertised(
    get: &Lookup<'_>,
    discovery: Option<&Discovery>,
) -> Result<(), Stop> {
    // A configuration file may set the listen URLs and leave the advertised ones at their default.
    let is_asked_for = |name: &str| {
        get.values
            .get(name)
            .is_some_and(|given| given.source != Source::File && !given.value.is_empty())
    };
    // A v2 proxy has no client URLs of its own. If it becomes a member after all, the default is advertised.
    let may_be_proxy = get.text("proxy") != "off"
        || matches!(
            discovery,
            Some(Discovery::Keys(V2Discovery { falls_back_to_proxy: true, .. }))
        );
    if is_asked_for("listen-client-urls") && !get.is_given("advertise-client-urls") && !may_be_proxy
    {
        let why = ADVERTISE_MISSING.to_owned();
        return Err(Stop::Refused { notices: Vec::new(), why, lacks_client_urls: true });
    }
    Ok(())
}

fn check_compaction(get: &Lookup<'_>, config: &Config) -> Result<(), String> {
    let mode = get.text("auto-compaction-mode");
    match mode.as_str() {
        "periodic" | "revision" => {}
        // 3.5 needs a mode only if there is a retention, which `auto_compaction` checks.
        "" if !config.emulated_version.is_some_and(Version::requires_compaction_mode) => {}
        "" => return Err("undefined auto-compaction-mode".to_owned()),
        other => return Err(format!("unknown auto-compaction-mode {other:?}")),
    }
    if config.compact_hash_check_time.is_zero() {
        let (name, value) = match get.values.get("compact-hash-check-time") {
            Some(given) => (given.as_name.as_str(), given.value.as_str()),
            None => ("compact-hash-check-time", ""),
        };
        let value = if value.starts_with('-') { value } else { "0s" };
        return Err(format!("--{name} must be >0 (set to {value})"));
    }
    Ok(())
}

fn read_requests(
    get: &Lookup<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    let max_request_bytes = u64::from(get.value::<u32>("max-request-bytes")?);
    if max_request_bytes > RECOMMENDED_REQUEST_BYTES_MAX {
        notices.push(Notice::Warning(format!(
            "exceeded recommended request limit: --max-request-bytes is {max_request_bytes}, recommended are at most \
             {RECOMMENDED_REQUEST_BYTES_MAX}"
        )));
    }
    config.max_request_bytes = max_request_bytes.min(REQUEST_BYTES_MAX);
    (config.rate_limits, config.address_rate_limits) =
        parse_rate_limits(&get.exact_list("rate-limits"))?;
    config.auth_token_ttl = Duration::from_secs(get.value::<u32>("auth-token-ttl")?.into());
    let progress =
        get.duration_or("watch-progress-notify-interval", config.watch_progress_interval)?;
    if progress < WATCH_PROGRESS_MIN {
        notices.push(Notice::Warning(format!(
            "the watch progress notify interval is raised from {progress:?} to {WATCH_PROGRESS_MIN:?}"
        )));
    }
    config.watch_progress_interval = progress.max(WATCH_PROGRESS_MIN);
    Ok(())
}

fn apply_gates(gates: Gates, config: &mut Config, notices: &mut Vec<Notice>) {
    let has_checkpoints = gates.is_on("LeaseCheckpoint");
    let keeps_checkpoints = gates.is_on("LeaseCheckpointPersist");
    if has_checkpoints && !keeps_checkpoints {
        notices.push(Notice::Warning(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate \
             LeaseCheckpointPersist"
                .to_owned(),
        ));
    }
    config.lease_checkpoint_interval = has_checkpoints.then_some(config::LEASE_CHECKPOINT_INTERVAL);
    config.lease_checkpoint_persist = keeps_checkpoints;
    config.initial_corrupt_check = gates.is_on("InitialCorruptCheck");
    config.compact_hash_check_enabled = gates.is_on("CompactHashCheck");
    config.stops_grpc_on_defrag = gates.is_on("StopGRPCServiceOnDefrag");
    config.auto_promote_learners = gates.is_on("AutoPromoteLearners");
    config.prioritizes_revocations = gates.is_on("PriorityRequest");
    config.binds_advertised_address = gates.is_on("SetMemberLocalAddr");
    config.features = gates.into_features();
}

fn read_consensus(
    get: &Lookup<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    if get.text("initial-cluster-state") == "existing" {
        config.initial_cluster_state = ClusterState::Existing;
    }
    config.max_learners = usize::try_from(get.value::<i64>("max-learners")?)
        .map_err(|_| "membership: too many learner members in cluster")?;
    // If not given, or 0, etcd's default for the emulated version applies.
    config.snapshot_count = Some(get.value("snapshot-count")?)
        .filter(|count| get.is_given("snapshot-count") && *count > 0);
    let PeerTimeouts { read, write } = &mut config.peer_timeouts;
    for (name, timeout) in [("raft-read-timeout", read), ("raft-write-timeout", write)] {
        let given = get.duration(name)?;
        if given < RAFT_TIMEOUT_MIN {
            notices.push(Notice::Information(format!(
                "{name} increased to minimum value: {RAFT_TIMEOUT_MIN:?}"
            )));
        }
        *timeout = given.max(RAFT_TIMEOUT_MIN);
    }
    Ok(())
}

fn read_storage(
    get: &Lookup<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    config.v2 = v2_api(get)?;
    config.v2_is_optional =
        get.values.get("enable-v2").is_some_and(|given| given.source != Source::CommandLine);
    config.v2_over_v3 = get.optional("experimental-enable-v2v3");
    config.auto_compaction =
        auto_compaction(&get.text("auto-compaction-mode"), &get.text("auto-compaction-retention"))?;
    config.memory_limit = memory_limit(get, notices)?;
    config.backend_batch_interval =
        get.duration_or("backend-batch-interval", config.backend_batch_interval)?;
    config.backend_batch_limit = get.limit_or("backend-batch-limit", config.backend_batch_limit)?;
    config.compaction_batch_limit =
        get.limit_or("compaction-batch-limit", config.compaction_batch_limit)?;
    config.compaction_sleep =
        get.duration_or("compaction-sleep-interval", config.compaction_sleep)?;
    config.bootstrap_defrag_threshold_mib =
        get.value::<u32>("bootstrap-defrag-threshold-megabytes")?.into();
    Ok(())
}

fn read_operations(
    get: &Lookup<'_>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    config.tracing = tracing(get)?;
    // Anything else is basic, as in etcd.
    config.metrics_extensive = get.text("metrics") == "extensive";
    // Log level debug serves profiles too.
    config.enable_pprof = get.boolean("enable-pprof")? || get.text("log-level") == "debug";
    config.warning_unary_request_duration =
        get.duration_or("warning-unary-request-duration", config.warning_unary_request_duration)?;
    config.auto_defrag = operations::auto_defrag(get)?;
    config.backup = operations::backup(get, notices)?;
    config.backup_options = operations::backup_options(get)?;
    config.repairs_on_checksum = get.boolean("auto-repair")?;
    config.auto_repair = config.repairs_on_checksum && get.is_given("auto-repair");
    config.audit = logs::audit(get)?;
    Ok(())
}

fn read_founders(
    get: &Lookup<'_>,
    config: &mut Config,
    has_discovery: bool,
    notices: &mut Vec<Notice>,
) -> Result<(), String> {
    let (name, urls) = (&config.name, &config.initial_advertise_peer_urls);
    if has_discovery {
        // It finds the members later.
        config.initial_cluster = vec![(name.clone(), urls.clone())];
        return Ok(());
    }
    if get.is_given("discovery-srv-name") {
        notices.push(Notice::Warning(
            "--discovery-srv-name has no effect without --discovery-srv".to_owned(),
        ));
    }
    config.initial_cluster = match initial_cluster(get, name, urls) {
        // As in etcd: a member with a log knows its cluster, and does not need `--initial-cluster`.
        Err(why) if config.has_log() => {
            notices.push(Notice::Warning(format!("--initial-cluster is ignored since this member has a WAL; it could not be read: {why}")));
            Vec::new()
        }
        founders => founders?,
    };
    Ok(())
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

/// Refuses a flag whose old and current name conflict.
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
    let version = config::version::parse_emulated(&get.text("emulated-version")).ok();
    let is_served = get.boolean("enable-v2")?;
    if is_served && let Some(version) = version.filter(|version| !version.has_v2()) {
        return Err(config::version::no_v2_api(version));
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
    let rate: i64 = get.value("distributed-tracing-sampling-rate")?;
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
