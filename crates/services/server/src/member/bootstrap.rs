//! Opens the member's data directory with `::bootstrap`, with options from the configuration, and logs what was found.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::bootstrap::Error::{ForcedWithoutEntries, LogBehindDatabase};
use ::bootstrap::{Beginning, Dirs, FoundingOptions, Member, Options, Origin, Prepared};
use ids::MemberId;
use machine::Quota;
use vfs::Dir;
use vfs::real::{RealDir, Syncs};

use super::initial_version;
use super::joining::{JoinError, Joining};
use super::signal::Stop;
use crate::config::{Config, V2Api};
use crate::observe::log_format;
use crate::observe::raft_log;
use crate::tasks::corruption::InitialCheckError;

/// A larger quota gets a warning. etcd warns above 8 GiB, which leaves a database of 8 GB no room to grow.
const QUOTA_BYTES_MAX: u64 = 40 << 30;

/// Pause between two attempts to lock the database, as in bbolt.
const LOCK_PAUSE: Duration = Duration::from_millis(50);
/// Time after which [`log_if_slow`] logs that the database is not open yet, as in etcd.
pub(crate) const SLOW_OPEN: Duration = Duration::from_secs(10);

/// Why a member cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A directory cannot be opened or made.
    #[error("open {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The files cannot be opened or created, or do not fit the configuration.
    #[error(transparent)]
    Open(#[from] ::bootstrap::Error),
    /// The member must not found or join its cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// A restored member has a peer that knows it from before the restore.
    #[error(
        "this member has restored data, but a peer still runs its old cluster. {}. To bring back only this member, move its data aside and \
         run `etcdctl member replace MEMBER_ID NAME`",
        wal::lost::RESTORE_ADVICE
    )]
    RestoredTooEarly,
    /// Most voters run a release of retcd that this one does not work with. The text names them.
    #[error(
        "the other members are too old for this release: {0}. Install the previous package on this member again, and upgrade all members \
         to retcd {oldest} first",
        oldest = automation::releases::oldest()
    )]
    OldPeers(String),
    /// A listener cannot be opened.
    #[error("listen on {url}")]
    Listen {
        /// The URL.
        url: String,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The initial corruption check failed.
    #[error(transparent)]
    InitialCheck(#[from] InitialCheckError),
    /// A listener with TLS has no certificate.
    #[error("{0}")]
    NoCertificate(String),
    /// A certificate, a key or a CA file cannot be used.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// `--auth-token` is invalid or not supported.
    #[error(transparent)]
    Tokens(#[from] crate::access::TokenOptionsError),
    /// `--distributed-tracing-address` is invalid.
    #[error(transparent)]
    Tracing(#[from] otlp::AddressError),
    /// Traces are configured in a build without their exporter.
    #[error("this build lacks the Cargo feature tracing")]
    TracingLeftOut,
    /// An output of the audit log cannot be opened.
    #[error("{0}")]
    Audit(String),
    /// The certificates for the trace collector cannot be used.
    #[error(transparent)]
    TracingEncryption(#[from] otlp::EncryptionError),
    /// A signal asked for a stop before the member was open.
    #[error("{} before the member was open", .0.name())]
    Signal(Stop),
    /// `--enable-v2` is set, but this member does not emulate etcd 3.5.
    #[error("{}", config::version::no_v2_api(*.0))]
    NoV2(machine::Version),
    /// An operation during the start failed, for example because a thread cannot be started.
    #[error("{what}")]
    System {
        /// Name of the operation.
        what: &'static str,
        /// Error of the operating system.
        source: io::Error,
    },
}

impl From<crate::listen::BindError> for StartError {
    fn from(error: crate::listen::BindError) -> Self {
        Self::Listen { url: error.url, source: error.source }
    }
}

impl From<crate::observe::traces::SetupError> for StartError {
    fn from(error: crate::observe::traces::SetupError) -> Self {
        use crate::observe::traces::SetupError;
        match error {
            SetupError::Address(error) => error.into(),
            SetupError::Encryption(error) => error.into(),
            SetupError::LeftOut => Self::TracingLeftOut,
        }
    }
}

/// Opens the data directory, or creates it. This reads whole files, so do not call it on an executor's thread. If `is_cancelled`
/// returns true, it stops waiting for the database lock.
pub(crate) fn open(
    config: &Config,
    joining: Option<&Joining>,
    seed: u64,
    has_begun: bool,
    is_cancelled: impl Fn() -> bool,
) -> Result<Member, StartError> {
    let options = options(config, joining, seed);
    let begun = Instant::now();
    let prepared =
        check_joining(joining, &options).and_then(|()| open_dirs(config)).and_then(|dirs| {
            prepare_when_unlocked(&dirs, &member_dir(config)?, &options, is_cancelled)
        });
    let asked = options.asked_version.unwrap_or(options.machine.version);
    // The version of an existing directory is only known after it is open.
    let version = prepared.as_ref().map_or(asked, Prepared::version);
    log_format::start(config, version, has_begun);
    if let Err(StartError::Open(
        LogBehindDatabase { last, applied, .. } | ForcedWithoutEntries { last, applied, .. },
    )) = &prepared
        && config.force_new_cluster
    {
        tracing::error!(
            adjusted_commit_index = applied,
            last_wal_entry_index = last,
            "adjusted commit index is ahead of the last WAL entry"
        );
    }
    let prepared = prepared?;
    if config.v2 == V2Api::Served && !version.has_v2() {
        if !config.v2_is_optional {
            return Err(StartError::NoV2(version));
        }
        tracing::warn!("ignored enable-v2: etcd {version} has no v2 API");
    }
    let mut member = prepared.finish()?;
    let is_founder = matches!(member.origin, Origin::New) && joining.is_none();
    if !matches!(&member.origin, Origin::Restart(found) if !found.is_just_restored) {
        let failed =
            |source| StartError::System { what: "record the initial cluster version", source };
        initial_version::record(config, version).map_err(failed)?;
    }
    if let Err(error) = member.backend.load_unconfirmed(&*member_dir(config)?) {
        tracing::warn!(%error, "failed to update member/UNCONFIRMED");
    }
    if member.backend.damage().is_none() {
        let failed = |source| StartError::System {
            what: "delete the records of an earlier database",
            source,
        };
        backend::Damage::clear(&*member_dir(config)?).map_err(failed)?;
    }
    if config.unsafe_no_fsync {
        tracing::warn!(
            "--unsafe-no-fsync: fsync is disabled; acknowledged writes are lost if the machine stops"
        );
    }
    tracing::info!(
        path = %config.db_path().display(),
        took = gotext::format_duration(begun.elapsed()),
        "opened backend db"
    );
    log_opened(config, &member, is_founder);
    defragment(config, &mut member)?;
    Ok(member)
}

pub(super) fn member_dir(config: &Config) -> Result<Arc<dyn Dir>, StartError> {
    RealDir::open(config.member_dir())
        .map_err(|source| StartError::Directory { path: config.member_dir(), source })
}

/// Reads and checks the member's files. Waits while another process has locked the database: a tool that reads it, or the previous member.
fn prepare_when_unlocked(
    dirs: &Dirs,
    member_dir: &Arc<dyn Dir>,
    options: &Options,
    is_cancelled: impl Fn() -> bool,
) -> Result<Prepared, StartError> {
    loop {
        match ::bootstrap::prepare_to_run(dirs, member_dir, options) {
            Err(error) if error.is_database_locked() && !is_cancelled() => {
                std::thread::sleep(LOCK_PAUSE)
            }
            Err(error) if error.is_database_damaged() => {
                tracing::error!(
                    advice = "Check the disk, and keep the data directory. Run `etcdutl recover --dry-run` on it and on those of learners. \
                              Only if that fails or has less, restore a backup with `etcdutl snapshot restore`",
                    "the database is damaged, and no other member can replace it"
                );
                return Err(error.into());
            }
            prepared => return Ok(prepared?),
        }
    }
}

/// Waits until the member is open. If that takes longer than `limit`, logs it once.
pub(crate) async fn log_if_slow<T>(
    opening: impl Future<Output = T>,
    db_path: &Path,
    limit: Duration,
) -> T {
    let begun = Instant::now();
    let mut opening = pin!(opening);
    if let Ok(opened) = tokio::time::timeout(limit, &mut opening).await {
        return opened;
    }
    tracing::info!(
        path = %db_path.display(),
        took = gotext::format_duration(begun.elapsed()),
        "db file is flocked by another process, or taking too long"
    );
    opening.await
}

/// Checks the number of learners in the cluster that this member joins. In an existing directory, `::bootstrap` checks it.
fn check_joining(joining: Option<&Joining>, options: &Options) -> Result<(), StartError> {
    let members = joining.iter().flat_map(|joining| &joining.members);
    let learners = members.filter(|member| member.is_learner).count();
    Ok(::bootstrap::check_learners(learners, &options.machine)?)
}

/// For tests: opens a member after `replace` has changed its directories, for example to simulate a faulty disk.
#[cfg(test)]
pub(crate) fn open_on(config: &Config, replace: impl FnOnce(Dirs) -> Dirs) -> Member {
    let dirs = replace(open_dirs(config).unwrap());
    ::bootstrap::open(dirs, &options(config, None, 1)).unwrap()
}

/// Defragments the database if that frees at least `--bootstrap-defrag-threshold-megabytes`.
fn defragment(config: &Config, member: &mut Member) -> Result<(), StartError> {
    if config.bootstrap_defrag_threshold_mib == 0 || member.backend.damage().is_some() {
        return Ok(());
    }
    let threshold = config.bootstrap_defrag_threshold_mib.saturating_mul(1024 * 1024);
    let size = member.machine.writer().view().size();
    if size.total_bytes.saturating_sub(size.in_use_bytes) < threshold {
        tracing::info!(
            current_db_size_bytes = size.total_bytes,
            current_db_size = gotext::format_bytes(size.total_bytes),
            current_db_size_in_use_bytes = size.in_use_bytes,
            current_db_size_in_use = gotext::format_bytes(size.in_use_bytes),
            bootstrap_defrag_threshold_bytes = threshold,
            bootstrap_defrag_threshold = gotext::format_bytes(threshold),
            "Skipping defragmentation"
        );
        return Ok(());
    }
    let failed = |error: String| StartError::System {
        what: "defragment the database",
        source: io::Error::other(error),
    };
    if let Some(job) = member.machine.writer().take_commit() {
        job.run().map_err(|error| failed(error.to_string()))?;
    }
    if let Some(job) = member.machine.writer().take_defrag() {
        let begun = Instant::now();
        log_format::defragmenting(&config.db_path(), size);
        let stats = job.run().map_err(|error| failed(error.to_string()))?;
        log_format::defragmented(&config.db_path(), &stats, begun.elapsed());
    }
    Ok(())
}

/// Whether writes wait until the data is on disk. See `--unsafe-no-fsync`.
fn syncs(config: &Config) -> Syncs {
    if config.unsafe_no_fsync { Syncs::LeftOut } else { Syncs::Done }
}

/// Returns whether the member has a WAL. If not, this is its first start.
pub(crate) fn has_begun(config: &Config) -> Result<bool, StartError> {
    let dirs = open_dirs(config)?;
    wal::exists(&dirs.wal_parent, &dirs.wal_name)
        .map_err(|error| StartError::Open(::bootstrap::Error::Log(error)))
}

pub(super) fn open_dirs(config: &Config) -> Result<Dirs, StartError> {
    let syncs = syncs(config);
    let make = |path: &Path| -> Result<Arc<dyn Dir>, StartError> {
        RealDir::create(path)
            .and_then(|_| RealDir::open_with(path, syncs))
            .map_err(|source| StartError::Directory { path: path.to_owned(), source })
    };
    ::bootstrap::check_restore_finished(&make(&config.data_dir)?)?;
    make(&config.member_dir())?;
    let snap = make(&config.member_dir().join("snap"))?;
    let (parent, wal_name) = parent_and_name(&config.wal_path())?;
    Ok(Dirs { snap, wal_parent: make(&parent)?, wal_name })
}

/// Splits the path of the WAL directory.
fn parent_and_name(path: &Path) -> Result<(PathBuf, String), StartError> {
    let failed = |source| StartError::Directory { path: path.to_owned(), source };
    // `.` and `..` have to be looked up.
    let resolved = match path.file_name() {
        Some(_) => path.to_owned(),
        None => path.canonicalize().map_err(failed)?,
    };
    let parent = resolved.parent().filter(|path| !path.as_os_str().is_empty());
    let Some(name) = resolved.file_name().and_then(OsStr::to_str) else {
        let why = "the WAL directory needs a name, in UTF-8";
        return Err(failed(io::Error::new(io::ErrorKind::InvalidInput, why)));
    };
    Ok((parent.unwrap_or(Path::new(".")).to_owned(), name.to_owned()))
}

fn options(config: &Config, joining: Option<&Joining>, seed: u64) -> Options {
    let version = match joining {
        Some(joining) => joining.version,
        None => config.emulated_version.unwrap_or_else(|| initial_version::choose(config)),
    };
    let mut machine = machine::Options::new(0, version);
    machine.learners_max = config.max_learners;
    machine.persists_checkpoints = config.lease_checkpoint_persist;
    machine.refuses_v2_content = config.v2 == V2Api::Refused;
    machine.skips_v2_check = config.v2 == V2Api::Unchecked;
    machine.quota = Quota::from_flag(config.quota_backend_bytes);
    machine.lease = lease::Config {
        min_ttl: lease::min_ttl(config.election_ticks(), config.heartbeat),
        retry_after: config.request_timeout(),
        checkpoint_interval: config.lease_checkpoint_interval,
    };
    let members = config.initial_cluster.iter().map(|(name, urls)| {
        (name.clone(), urls.iter().map(ToString::to_string).collect::<Vec<_>>())
    });
    Options {
        beginning: match joining {
            Some(&Joining { cluster_id, member_id, .. }) => {
                Beginning::Join { cluster_id, member_id }
            }
            // Has no effect if there is a WAL.
            None => Beginning::Found(FoundingOptions {
                name: config.name.clone(),
                members: members.collect(),
                cluster_token: config.initial_cluster_token.clone(),
            }),
        },
        wal: wal::Options::default(),
        backend: backend::Options::with_quota(config.quota_backend_bytes),
        machine,
        asked_version: config.emulated_version,
        force_new_cluster: config.force_new_cluster,
        catchup_bytes: super::stages::log_limits(&memory::Limits::new(config.memory_limit))
            .restart_bytes(),
        election_ticks: config.election_ticks(),
        pre_vote: config.pre_vote,
        seed,
        trace: raft_log::trace(),
    }
}

fn log_opened(config: &Config, member: &Member, is_founder: bool) {
    let version = member.machine.version();
    let cluster_version = member.machine.membership().version();
    if config.auth_token.split(',').next() == Some("simple") {
        tracing::warn!("simple token is not cryptographically signed");
    }
    tracing::info!(
        local_member_id = %member.member_id,
        local_server_version = %version,
        cluster_version = cluster_version.map_or_else(|| "to_be_decided".to_owned(), |v| v.to_string()),
        "starting etcd server"
    );
    if is_founder {
        tracing::info!(
            version = version.major_minor(),
            advice = "To choose 3.5, 3.6 or 3.7, set --initial-cluster-version on all members before their first start. Kubernetes streams its lists only from 3.7",
            "bootstrapping a cluster, which gets the lowest etcd version of its members"
        );
    }
    tracing::info!(current_rev = member.machine.revision(), "kvstore restored");
    for id in member.machine.corrected_voters() {
        tracing::warn!(member_id = %MemberId(*id), "Syncing member in v3store");
    }
    if let Some(bytes) = config.quota_bytes().filter(|bytes| *bytes > QUOTA_BYTES_MAX) {
        tracing::warn!(
            quota_name = "v3-applier",
            quota_size_bytes = bytes,
            quota_size = gotext::format_bytes(bytes),
            quota_maximum_size_bytes = QUOTA_BYTES_MAX,
            quota_maximum_size = gotext::format_bytes(QUOTA_BYTES_MAX),
            "quota exceeds the maximum value"
        );
    }
    match config.quota_bytes() {
        Some(bytes) => tracing::info!(
            quota_name = "v3-applier",
            quota_size_bytes = bytes,
            quota_size = gotext::format_bytes(bytes),
            "enabled backend quota{}",
            if config.quota_backend_bytes == 0 { " with default value" } else { "" }
        ),
        None => tracing::info!(
            quota_name = "v3-applier",
            quota_size_bytes = config.quota_backend_bytes,
            "disabled backend quota"
        ),
    }
    if !version.has_learners_max() && config.max_learners != 1 {
        tracing::warn!("--max-learners has no effect before 3.6, which allows one learner");
    }
    log_origin(member);
}

/// Logs whether the member is new, and what a restart has found or repaired.
fn log_origin(member: &Member) {
    let (cluster_id, local_member_id) = (member.cluster_id, member.member_id);
    let restart = match &member.origin {
        Origin::New => {
            tracing::info!(%local_member_id, %cluster_id, "starting local member");
            return;
        }
        Origin::Restart(restart) => restart,
    };
    for (name, why) in &restart.broken_snapshots {
        tracing::warn!(path = name, error = why, "renamed a snapshot file that cannot be read");
    }
    for error in &restart.ignored_damage {
        tracing::warn!(%error, "ignored damage in a WAL segment that is no longer needed");
    }
    if restart.had_old_members {
        tracing::info!("replaced the members of the old cluster in the restored database");
    }
    if restart.lacked_database {
        tracing::warn!(
            snapshot_index = member.snapshot_index,
            "this copy from 'etcdctl backup' has no database: v3 keys written before its raft snapshot are missing"
        );
    }
    match member.snapshot_index {
        0 => tracing::info!("No snapshot found. Recovering WAL from scratch!"),
        index => tracing::info!(snapshot_index = index, "recovered from snapshot"),
    }
    if let Some(error) = &restart.hole {
        tracing::error!(
            error,
            copy = restart.repair.as_ref().and_then(|repair| repair.copy.as_deref()),
            "truncated the WAL at a hole; acknowledged writes may be lost, so check the disk"
        );
    } else if let Some(repair) = &restart.repair {
        tracing::warn!(
            path = repair.file,
            offset = repair.offset,
            reason = repair.what,
            copy = repair.copy,
            "repaired a torn record at the end of the WAL"
        );
    }
    if let Some(forced) = &restart.forced {
        if forced.discarded > 0 {
            tracing::info!(
                commit_index_from_wal = forced.commit_before,
                number_of_discarded_entries = forced.discarded,
                "discarding uncommitted WAL entries"
            );
        }
        tracing::info!(
            %cluster_id, %local_member_id,
            wal_commit_index = forced.commit_before,
            commit_index = forced.commit_index,
            "forcing restart member"
        );
        return;
    }
    tracing::info!(%cluster_id, %local_member_id, commit_index = restart.commit_index, "restarting local member");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::log_format::lines::Lines;

    #[tokio::test(start_paused = true)]
    async fn db_that_takes_long_to_open_is_logged_once() {
        let (lines, _told) = Lines::gather();
        let told = || lines.with(&["INFO", "/db", "db file is flocked by another process"]);
        let path = Path::new("/db");
        log_if_slow(async {}, path, SLOW_OPEN).await;
        assert_eq!(told(), 0);
        let slow = tokio::time::sleep(Duration::from_millis(50));
        log_if_slow(slow, path, Duration::from_millis(1)).await;
        assert_eq!(told(), 1);
    }

    #[test]
    fn wal_dir_is_split_into_parent_and_name() {
        let of = |path: &str| {
            parent_and_name(Path::new(path))
                .map(|(parent, name)| (parent.display().to_string(), name))
        };
        assert_eq!(of("/a/wal").unwrap(), ("/a".to_owned(), "wal".to_owned()));
        assert_eq!(of("wal/").unwrap(), (".".to_owned(), "wal".to_owned()));
        let dir = tempfile::tempdir().unwrap();
        let real = dir.path().canonicalize().unwrap();
        std::fs::create_dir_all(real.join("a/b")).unwrap();
        let found = of(&format!("{}/a/b/..", real.display())).unwrap();
        assert_eq!(found, (real.display().to_string(), "a".to_owned()));
        assert!(of("/").is_err());
    }
}
