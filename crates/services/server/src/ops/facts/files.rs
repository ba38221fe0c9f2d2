//! The facts that need the file system: certificates, free space, file descriptors, and whether the member would start again.
//!
//! A thread that may block reads them. If it takes too long, they are missing, and the diagnosis lists them as not checked.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use diagnosis::{Certificate, DATA_DIR, Descriptors, Volume};
use rustix::fs::{Access, AtFlags, CWD};
use tls::{FileKind, FileStatus, Validity};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::access::Tokens;
use crate::config::{Config, Reloader, listeners};
use crate::observe::metrics;
use crate::state::Server;

/// The subject of a restart problem in the configuration files, or in a key file that they name.
pub(super) const CONFIGURATION: &str = "configuration";

const TIMEOUT: Duration = Duration::from_secs(2);

/// The fields of [`diagnosis::Facts`] with the same names.
#[derive(Debug, Default)]
pub(super) struct FileFacts {
    pub(super) certificates: Vec<Certificate>,
    pub(super) data_dir: Option<String>,
    pub(super) volumes: Vec<Volume>,
    pub(super) descriptors: Option<Descriptors>,
    pub(super) restart_problems: Option<BTreeMap<String, String>>,
}

pub(super) async fn read(server: &Server) -> FileFacts {
    /// Admits one reader at a time, so that a hung file system takes one thread.
    static READING: Semaphore = Semaphore::const_new(1);
    let (config, state) = (server.runtime.get(), Arc::clone(&server.certificates));
    let storage = server.storage.volumes.clone();
    let read = move || FileFacts {
        certificates: certificates(&config, state.refresh(&config).files),
        data_dir: Some(absolute(&config.data_dir)),
        volumes: volumes(&config, &storage),
        descriptors: descriptors(),
        restart_problems: Some(restart_problems(&config, &storage)),
    };
    let reading = async {
        let permit = READING.acquire().await.ok()?;
        spawn_blocking(move || (read(), drop(permit)).0).await.ok()
    };
    timeout(TIMEOUT, reading).await.ok().flatten().unwrap_or_default()
}

/// Returns the certificate of each file that matters most.
fn certificates(config: &Config, files: BTreeMap<String, FileStatus>) -> Vec<Certificate> {
    let now = i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()).unwrap_or(i64::MAX);
    let describe = |(flag, file): (String, FileStatus)| {
        let settings =
            if flag.starts_with("peer-") { &config.peer_tls } else { &config.client_tls };
        let first =
            file.in_use.iter().map(|one| one.validity).min_by_key(|validity| validity.not_after);
        let Validity { not_before, not_after } = match file.kind {
            FileKind::TrustedCa => Validity::of_ca(
                settings.trusted_ca.as_ref()?,
                settings.pair.as_ref().map(|pair| pair.certificate.as_path()),
            )?,
            FileKind::Generated => first.filter(|validity| !validity.contains(now))?,
            FileKind::Pair | FileKind::ClientPair => first?,
            // An overdue CRL stays in force.
            FileKind::Crl => return None,
        };
        Some(Certificate::new(flag, not_before..not_after, now))
    };
    files.into_iter().filter_map(describe).collect()
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

fn volumes(config: &Config, volumes: &stages::Volumes) -> Vec<Volume> {
    let space = volumes.space();
    let (db_bytes, wal_bytes) = space.needed_bytes();
    let db = (config.data_dir.clone(), space.db_free_bytes, db_bytes, volumes.damaged_file_bytes());
    let wal = (config.wal_path(), space.wal_free_bytes, wal_bytes, None);
    let all = [db].into_iter().chain(config.has_dedicated_wal_dir().then_some(wal));
    // The largest number stands for a volume that cannot be measured.
    all.map(|(path, free_bytes, needed_bytes, damaged_file_bytes)| {
        (free_bytes != u64::MAX).then(|| Volume {
            kept_bytes: kept_bytes(&path),
            path: absolute(&path),
            free_bytes,
            needed_bytes,
            damaged_file_bytes,
        })
    })
    .collect::<Option<_>>()
    .unwrap_or_default()
}

/// Returns the earlier data in a data or WAL directory, and beside it.
fn kept_bytes(dir: &Path) -> BTreeMap<String, u64> {
    let beside = format!("{}.old-", dir.file_name().unwrap_or_default().to_string_lossy());
    let [member, snap, wal] = ["member", "member/snap", "member/wal"].map(|part| dir.join(part));
    let own =
        [dir, &member, &snap, &wal].into_iter().flat_map(|dir| [(dir, "old-"), (dir, "removed")]);
    let places = own.chain([(dir.parent().unwrap_or(dir), beside.as_str())]);
    let mut kept = BTreeMap::new();
    for (parent, prefix) in places {
        for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                kept.insert(absolute(&entry.path()), tree_bytes(&entry.path(), KEPT_DEPTH));
            }
        }
    }
    kept.retain(|_, bytes| *bytes > 0);
    kept
}

/// A kept directory has the files of a member in `member/snap` and `member/wal`.
const KEPT_DEPTH: u32 = 3;

/// Returns the space that the readable files take, without following links.
fn tree_bytes(path: &Path, depth: u32) -> u64 {
    let Ok(found) = path.symlink_metadata() else { return 0 };
    if !found.is_dir() || depth == 0 {
        return std::os::unix::fs::MetadataExt::blocks(&found).saturating_mul(512);
    }
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.map(|entry| tree_bytes(&entry.path(), depth - 1)).sum()
}

fn descriptors() -> Option<Descriptors> {
    let limit = inbound::descriptors::limit().saturating_sub(inbound::descriptors::reserved());
    Some(Descriptors { open: metrics::open_descriptors().ok()?, limit: limit as u64 })
}

fn restart_problems(config: &Config, volumes: &stages::Volumes) -> BTreeMap<String, String> {
    let data = check_data(config, volumes);
    let next = match &config.restart_check {
        Some(Reloader(read)) => read().and_then(|next| check_next(config, &next.config)),
        None => check_next(config, config),
    };
    let problems = [(DATA_DIR, data), (CONFIGURATION, next)];
    problems
        .into_iter()
        .filter_map(|(subject, result)| Some((subject.to_owned(), result.err()?)))
        .collect()
}

fn check_data(config: &Config, volumes: &stages::Volumes) -> Result<(), String> {
    let (db, wal, read_write) =
        (config.db_path(), config.wal_path(), Access::READ_OK | Access::WRITE_OK);
    let (snap, (open_snap, open_wal)) = (db.with_file_name(""), volumes.dirs());
    check_access(&config.member_dir(), read_write | Access::EXEC_OK)?;
    for (path, open) in [(&wal, open_wal), (&snap, open_snap)] {
        check_access(path, read_write | Access::EXEC_OK)?;
        check_is_open(path, open)?;
    }
    check_access(&db, read_write)?;
    let snapshots = snap.read_dir().into_iter().flatten().flatten();
    for path in
        snapshots.map(|entry| entry.path()).filter(|path| path.extension() == Some("snap".as_ref()))
    {
        // It may have been purged meanwhile.
        check_access(&path, Access::READ_OK)
            .or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
    }
    for name in volumes.needed_segments() {
        let result = check_access(&wal.join(&name), read_write);
        // It may have been released and purged meanwhile.
        if result.is_err() && volumes.needed_segments().contains(&name) {
            return result;
        }
    }
    Ok(())
}

/// Fails if the directory was replaced, as by a restore. The member still writes to the old one, which the next start does not read.
fn check_is_open(path: &Path, open: &dyn vfs::Dir) -> Result<(), String> {
    let problem = match open.is_at(path) {
        Ok(true) => return Ok(()),
        Ok(false) => "replaced while the member was running, so its writes are not there".into(),
        Err(error) => gotext::system_error(&error),
    };
    Err(format!("{}: {problem}", absolute(path)))
}

/// Checks the files that the next start would open. The TLS files in use have their own check.
fn check_next(running: &Config, next: &Config) -> Result<(), String> {
    let is_same = |a: &Path, b: &Path| {
        a == b || a.canonicalize().is_ok_and(|a| b.canonicalize().is_ok_and(|b| a == b))
    };
    for (now, then) in
        [(running.member_dir(), next.member_dir()), (running.wal_path(), next.wal_path())]
    {
        if !is_same(&now, &then) {
            return Err(format!(
                "its data is in {}, but it would look in {}",
                now.display(),
                then.display()
            ));
        }
    }
    let in_use = tls_files(running);
    for path in tls_files(next).into_iter().filter(|path| !in_use.contains(path)) {
        check_access(path, Access::READ_OK)?;
    }
    listeners::check_certificates(next)?;
    if tls_files(next) != in_use {
        listeners::check_files(next).map_err(|error| error.to_string())?;
    }
    // A key from a pipe cannot be read again.
    let options = next.auth_token.split(',').chain(next.auth_token_fallback.split(','));
    let mut keys = options.filter_map(|option| Some(Path::new(option.split_once("-key=")?.1)));
    if keys.any(|key| key.exists() && !key.is_file() && !key.is_dir()) {
        return Ok(());
    }
    Tokens::of_config(next).map(drop).map_err(|error| error.of_flag())
}

fn tls_files(config: &Config) -> Vec<&Path> {
    let mut files = Vec::new();
    for settings in [&config.client_tls, &config.peer_tls] {
        let pairs = settings.pair.iter().chain(&settings.client_pair);
        files.extend(pairs.flat_map(|pair| [pair.certificate.as_path(), pair.key.as_path()]));
        files
            .extend(settings.trusted_ca.iter().chain(&settings.revoked).map(|path| path.as_path()));
    }
    files
}

fn check_access(path: &Path, access: Access) -> Result<(), String> {
    // Without the flag, the kernel ignores the capabilities of a user other than root.
    rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS)
        .map_err(|error| format!("{}: {}", absolute(path), gotext::system_error(&error.into())))
}
