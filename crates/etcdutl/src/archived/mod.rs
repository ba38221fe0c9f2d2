//! Commands for the backups that members write to `--backup-url`.
//!
//! ```text
//! URL ─► Archive: store and catalogue ─► plan ─► download ─► bootstrap::Replay ─► database ─┬─► new data directory (`restore`)
//!                                                                                           └─► temporary file (`database`, `list --verify`)
//! ```
//!
//! The crates `archive` and `archive_store` know the format and the stores. Nothing here writes to a store. Progress goes to
//! standard error, and results to standard output.

mod database;
mod list;
mod restore;
mod temporary;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use archive::{Catalog, ChainId, Plan, PlanError, Point, Target};
use archive_store::{BlockingStore, Location, Options};
use bootstrap::Replay;
use pflag::{Failure, Flag, Flags, Kind, flag};
use vfs::{Dir, OpenMode};

use crate::files::failure;
use crate::log::{self, text};

pub use database::{Database, database_at};
pub(crate) use list::{LIST_FLAGS, list};
pub(crate) use restore::{RESTORE_FLAGS, RESTORE_HELP, restore};

/// Names this module in log lines.
const CALLER: &str = "etcdutl/archived";
/// Shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Flags of all commands that read backups from a URL.
pub const STORE_FLAGS: [Flag; 5] = [
    flag("s3-endpoint", Kind::Text, "", "URL of the S3 server (default: AWS_ENDPOINT_URL, or AWS)"),
    flag("s3-endpoint-ca", Kind::Text, "", "CA certificates for the S3 server, as a PEM file"),
    flag("s3-region", Kind::Text, "", "region of the S3 bucket (default: AWS_REGION)"),
    flag(
        "s3-instance-credentials",
        Kind::Bool,
        "false",
        "get S3 credentials from the cloud's metadata service",
    ),
    flag(
        "chain",
        Kind::Text,
        "",
        "use only this backup and its log: an ID from 'snapshot list', or a unique part of it",
    ),
];

/// Joins two tables of flags, which have `N` together.
const fn join<const N: usize>(first: &[Flag], second: &[Flag]) -> [Flag; N] {
    assert!(first.len() + second.len() == N);
    let mut all = [first[0]; N];
    let mut index = 0;
    while index < N {
        all[index] = if index < first.len() { first[index] } else { second[index - first.len()] };
        index += 1;
    }
    all
}

/// Whether an argument names a place with backups, instead of a snapshot file.
fn is_archive(source: &[u8]) -> bool {
    archive_store::is_url(&String::from_utf8_lossy(source))
        || Path::new(OsStr::from_bytes(source)).is_dir()
}

/// A store, and the backups that it had when it was opened.
struct Archive {
    location: Location,
    store: BlockingStore,
    catalog: Catalog,
    /// The chain that `--chain` selects.
    chain: Option<ChainId>,
}

impl Archive {
    /// Lists the store at `url`, with the flags of [`STORE_FLAGS`].
    fn open(url: &[u8], flags: &Flags) -> Result<Self, Failure> {
        let url = str::from_utf8(url).map_err(|_| Failure::arguments("the URL is not UTF-8"))?;
        let location = Location::parse(url).map_err(Failure::arguments)?;
        // A store takes a missing folder for an empty one, which would hide a typing error.
        if let Some(folder) = location.folder() {
            std::fs::read_dir(folder).map_err(|error| failure("open", folder.display(), &error))?;
        }
        let optional = |name| Some(flags.text(name)).filter(|value| !value.is_empty());
        let options = Options {
            endpoint: optional("s3-endpoint"),
            endpoint_ca: optional("s3-endpoint-ca").map(Into::into),
            region: optional("s3-region"),
            instance_credentials: flags.bool("s3-instance-credentials"),
            ..Options::default()
        };
        let store = BlockingStore::open(&location, &options).map_err(Failure::error)?;
        let catalog = store.catalog().map_err(Failure::error)?;
        let chain = optional("chain").map(|part| catalog.find(&part)).transpose();
        let archive = Self { location, store, catalog, chain: None };
        Ok(Self { chain: chain.map_err(|error| archive.explain(&error))?, ..archive })
    }

    /// Chooses the backup and the segments for a target.
    fn plan(&self, target: Target) -> Result<Plan, Failure> {
        self.catalog.plan(target, self.chain).map_err(|error| self.explain(&error))
    }

    /// Writes the database as of the plan's target into `dir`, and returns its point.
    fn materialize(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<Point, ReadError> {
        self.download(plan, dir)?;
        let mut replay = Replay::open(dir, plan).map_err(|error| match error.is_in_archive() {
            true => ReadError::Backup(error.to_string()),
            false => ReadError::Local(Failure::error(error)),
        })?;
        let mut progress = Progress::start("replaying log", "segments", plan.segments.len() as u64);
        for (name, done) in plan.segments.iter().zip(1..) {
            let broken = |reason: String| ReadError::Log(Box::new(plan.broken(name, reason)));
            let segment = self.store.segment(name).map_err(|error| broken(error.to_string()))?;
            replay.apply(&segment).map_err(|error| match error.is_in_archive() {
                true => broken(error.to_string()),
                false => ReadError::Local(Failure::error(error)),
            })?;
            progress.report(done);
        }
        replay.finish().map_err(|error| ReadError::Local(Failure::error(error)))
    }

    /// Like [`Archive::materialize`], with an error that says what to do.
    fn materialize_or_explain(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<Point, Failure> {
        self.materialize(plan, dir).map_err(|error| match error {
            ReadError::Local(failure) => failure,
            ReadError::Log(error) => self.explain(&error),
            ReadError::Backup(reason) => Failure::error(format!(
                "backup {} cannot be restored: {reason}\nTo restore another one, choose it with --chain; \
                 'etcdutl snapshot list {} --verify' checks them all.",
                plan.manifest.chain, self.location
            )),
        })
    }

    /// Adds the next step to an error.
    fn explain(&self, error: &PlanError) -> Failure {
        let location = &self.location;
        let list = format!("'etcdutl snapshot list {location}'");
        let advice = match error {
            PlanError::Empty => {
                return Failure::error(format!(
                    "{location} has no backups: compare it with --backup-url"
                ));
            }
            PlanError::Ambiguous { .. } | PlanError::OnlyInOtherTimeline { .. } => {
                format!("Pass one of them as --chain; {list} shows all.")
            }
            PlanError::Broken { last: Some(last), chain: Some(chain), .. } => format!(
                "If the store was only unreachable, try again. Otherwise 'etcdutl snapshot restore' reaches that point with: \
                 --chain {chain} --to-index {}",
                last.index
            ),
            PlanError::Broken { .. } | PlanError::NoSuchChain(_) | PlanError::NotCovered { .. } => {
                format!("{list} shows what can be restored.")
            }
        };
        Failure::error(format!("{error}\n{advice}"))
    }

    fn download(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<(), ReadError> {
        let manifest = &plan.manifest;
        let local = |error: &std::io::Error| {
            ReadError::Local(failure("write the database in", dir.path().display(), error))
        };
        let file = dir.open(backend::DB_FILE, OpenMode::Truncate).map_err(|error| local(&error))?;
        let fields = [
            ("url", text(&self.location.to_string())),
            ("chain", text(&manifest.chain.to_string())),
            ("revision", manifest.point.revision.to_string()),
            ("segments", plan.segments.len().to_string()),
        ];
        log::info(CALLER, "reading backup", &fields);
        let mut progress = Progress::start("downloading backup", "bytes", manifest.size_bytes);
        let (mut offset, mut write_error) = (0, None);
        let downloaded = self.store.download(manifest, |piece: &[u8]| {
            file.write_at(piece, offset).inspect_err(|error| write_error = Some(local(error)))?;
            offset += piece.len() as u64;
            progress.report(offset);
            Ok(())
        });
        downloaded
            .map_err(|error| write_error.unwrap_or_else(|| ReadError::Backup(error.to_string())))
    }
}

/// The reason why a point cannot be read.
enum ReadError {
    /// The full backup is damaged, or cannot be downloaded.
    Backup(String),
    /// A segment is damaged, or cannot be downloaded.
    Log(Box<PlanError>),
    /// The problem is on this machine, such as a full disk.
    Local(Failure),
}

/// Logs the progress of a step now and then, and its end.
struct Progress {
    message: &'static str,
    unit: &'static str,
    total: u64,
    reported: Instant,
}

impl Progress {
    fn start(message: &'static str, unit: &'static str, total: u64) -> Self {
        Self { message, unit, total, reported: Instant::now() }
    }

    fn report(&mut self, done: u64) {
        if done < self.total && self.reported.elapsed() < PROGRESS_INTERVAL {
            return;
        }
        self.reported = Instant::now();
        let percent = done.saturating_mul(100).checked_div(self.total).unwrap_or(100);
        let fields = [
            ("progress", text(&format!("{percent}%"))),
            (self.unit, done.to_string()),
            ("total", self.total.to_string()),
        ];
        log::info(CALLER, self.message, &fields);
    }
}
