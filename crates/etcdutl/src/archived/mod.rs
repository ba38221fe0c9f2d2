//! Commands for the backups that members write to `--backup-url`.
//!
//! ```text
//! URL ─► Archive: store and catalogue ─┬─► `target` ─► plan ─► `read` ─┬─► new data directory (`restore`)
//!                                      │                               ├─► snapshot file (`export`)
//!                                      └─► `delete`                    └─► temporary file (`database`, `changes`, `list --verify`)
//! ```
//!
//! The crates `backup-format` and `backup-store` know the format and the stores. Only `delete` changes a store. Progress goes to
//! standard error, and results to standard output.

mod access;
mod changes;
mod database;
mod delete;
mod export;
mod interrupt;
mod keygen;
mod list;
mod read;
mod restore;
mod target;
mod temporary;
mod time;

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use backup_format::{Catalog, ChainId, Plan, PlanError, Point, Reading, Scope, Skew, Target};
use backup_store::{BlockingStore, Identities, Location, Store};
use cmdline::{Failure, Flag, Flags, Kind, flag};

use crate::files::failure;
use crate::log::{self, text};
use crate::{Invocation, Outcome, print};

pub(crate) use access::Access;
pub use changes::{ArchivedLog, LogSpan, LoggedRevision};
pub use database::{Database, database_at};
pub(crate) use delete::{DELETE_FLAGS, PRUNE_FLAGS, delete, prune};
pub(crate) use export::{EXPORT_FLAGS, export};
pub(crate) use keygen::{KEYGEN_FLAGS, keygen};
pub(crate) use list::{LIST_FLAGS, list};
pub(crate) use restore::{
    RESTORE_FLAGS, RESTORE_HELP, bump, default_bump, refuse_store_flags, restore,
};
pub(crate) use target::plan_for_flags;

/// Names this module in log lines.
const CALLER: &str = "etcdutl/archived";

/// Defaults of `--retry-timeout`. A restore would lose its work so far; the other commands are quickly repeated.
pub(crate) const RESTORE_RETRY_TIMEOUT: Duration = Duration::from_secs(600);
pub(crate) const SHORT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of all commands that read backups from a URL.
pub const STORE_FLAGS: [Flag; 8] = [
    flag(
        "identity",
        Kind::List,
        "",
        "file with the private key of age for encrypted backups; can be repeated",
    ),
    flag(
        "retry-timeout",
        Kind::Duration,
        "0s",
        "how long to wait for an unavailable store (default: 10m; 10s to list or delete)",
    ),
    flag("s3-endpoint", Kind::Text, "", "URL of the S3 server (default: AWS_ENDPOINT_URL, or AWS)"),
    flag("s3-endpoint-ca", Kind::Text, "", "CA certificates for the S3 server, as a PEM file"),
    flag(
        "s3-addressing-style",
        Kind::Text,
        "auto",
        "where requests name the S3 bucket: path, virtual (in the host name) or auto",
    ),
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

/// Whether an argument names a place with backups, instead of a snapshot file.
pub(crate) fn is_archive(source: &[u8]) -> bool {
    backup_store::is_url(&String::from_utf8_lossy(source))
        || Path::new(OsStr::from_bytes(source)).is_dir()
}

/// A store, and the backups that it had when it was opened.
pub(crate) struct Archive {
    location: Location,
    store: BlockingStore,
    pub(crate) catalog: Catalog,
    /// The chain that `--chain` selects.
    pub(crate) chain: Option<ChainId>,
    /// The command that lists this store.
    pub(crate) list_command: String,
}

impl Archive {
    /// Lists the full backups at `url`, with the flags of [`STORE_FLAGS`].
    fn open(url: &[u8], flags: &Flags, retry_timeout: Duration) -> Result<Self, Failure> {
        Self::open_with(&Access::from_flags(url, flags)?, flags, retry_timeout)
    }

    /// Lists the full backups of a store. `flags` gives the keys, the chain and the timeout.
    pub(crate) fn open_with(
        access: &Access,
        flags: &Flags,
        retry_timeout: Duration,
    ) -> Result<Self, Failure> {
        let location = Location::parse(&access.url).map_err(Failure::arguments)?;
        // A store takes a missing folder for an empty one, which would hide a typing error.
        if let Some(folder) = location.folder() {
            std::fs::read_dir(folder).map_err(|error| folder_failure("open", folder, error))?;
        }
        let retry_timeout = if flags.is_given("retry-timeout") {
            flags.duration("retry-timeout")
        } else {
            retry_timeout
        };
        let store = Store::open_with(&location, &access.options, &|name| access.variable(name))
            .map_err(Failure::error)?
            .with_retries(retry_timeout, |error| {
                log::warn(
                    CALLER,
                    "the store is unavailable; retrying",
                    &[("error", text(&error.to_string()))],
                );
            });
        let store = BlockingStore::new(store, identities(flags)?).map_err(Failure::error)?;
        let catalog = store.run(|store| store.catalog(Scope::Backups)).map_err(store_failure)?;
        let chain = access::optional(flags, "chain").map(|part| catalog.find(&part)).transpose();
        let archive = Self {
            location,
            store,
            catalog,
            chain: None,
            list_command: access.list_command.clone(),
        };
        Ok(Self { chain: chain.map_err(|error| archive.explain(&error))?, ..archive })
    }

    /// Adds the logs of a scope to the catalogue.
    pub(crate) fn list_logs(&mut self, scope: Scope) -> Result<(), Failure> {
        self.store.run(|store| store.list_logs(&mut self.catalog, scope)).map_err(store_failure)
    }

    /// Chooses the backup and the segments for a target. The outer error is one of the store.
    pub(crate) fn plan(&mut self, target: Target) -> Result<Result<Plan, PlanError>, Failure> {
        self.list_logs(self.chain.map_or(Scope::Restore(target), Scope::Chain))?;
        for problem in &self.catalog.problems {
            log::warn(
                CALLER,
                "some backups are unusable",
                &[("error", text(&problem.to_string()))],
            );
        }
        Ok(self.catalog.plan(target, self.chain))
    }

    /// Returns a line for each clock's reading. `select` returns the flag for a point.
    fn offer(&self, choices: &[Reading], select: fn(Point) -> String) -> String {
        let line = |Reading { skew, member, timeline, chain, point, is_covered }: &Reading| {
            let skew = match skew {
                Some(Skew::Ahead) => " if the clock that was ahead was right,",
                Some(Skew::Behind) => " if the clock that was behind was right,",
                None => "",
            };
            let (state, flag) = match is_covered {
                true => ("state at that time".to_owned(), format!("--to-time {}", point.time)),
                false => (format!("last state before it is {point}"), select(*point)),
            };
            format!(
                "  in timeline {timeline},{skew} the {state}, as dated by {member}: --chain {chain} {flag}\n"
            )
        };
        let advice = match self.catalog.timeline_count() {
            1 => "Use",
            _ => "The archive has several timelines, so find yours first. Within it, use",
        };
        let lines: String = choices.iter().map(line).collect();
        format!(
            "{lines}{advice} the flags of the line that applies. If none does, or if your time or that line's time is from a \
             wrong clock, use --to-revision.\nTo see all backups: {}",
            self.list_command
        )
    }

    /// Adds the next step to an error.
    pub(crate) fn explain(&self, error: &PlanError) -> Failure {
        let advice = match error {
            PlanError::Empty => {
                return Failure::error(format!(
                    "{} has no backups: compare it with --backup-url, and check that it is mounted if it is a share",
                    self.location
                ));
            }
            PlanError::Unreadable { .. } => {
                "The backups may be intact. Correct the credentials or the permissions, and try again.".to_owned()
            }
            PlanError::NotCovered { target: Target::Time(time), later, .. }
                if later.is_empty() && self.catalog.now.since(*time) < backup_format::LOG_UPLOAD_GRACE && !time.is_future(self.catalog.now) =>
            {
                "A running cluster uploads its log every --backup-log-interval (default: 10s), so try again after that.".to_owned()
            }
            PlanError::Broken { last: Some(last), chain: Some(chain), .. } => {
                format!(
                    "'etcdutl snapshot restore' reaches that point with: --chain {chain} --to-index {}",
                    last.index
                )
            }
            PlanError::Clock { choices, .. } => {
                self.offer(choices, |point| format!("--to-index {}", point.index))
            }
            PlanError::Ambiguous { choices, .. } => {
                let others = (1..=self.catalog.timeline_count())
                    .filter(|timeline| choices.iter().all(|choice| choice.timeline != *timeline));
                let lines = others.filter_map(|timeline| {
                    let last = self.catalog.timeline(timeline).pop()?;
                    Some(format!("Timeline {timeline} lacks that point, but may be the history that you mean. Its last chain is {}, up to {}.\n", last.id(), last.end()))
                });
                format!("{}To see all backups: {}", lines.collect::<String>(), self.list_command)
            }
            PlanError::Broken { .. } | PlanError::NoSuchChain(_) | PlanError::NotCovered { .. } => {
                format!("To see all backups: {}", self.list_command)
            }
        };
        Failure::error(format!("{error}\n{advice}"))
    }
}

/// `check store DIRECTORY`. The Helm chart runs it before the members get a backup volume.
pub(crate) fn check_store(invocation: &Invocation<'_>) -> Outcome {
    let path = invocation.only_argument("check store requires exactly one argument")?;
    let folder = Path::new(OsStr::from_bytes(path));
    backup_store::check_folder(folder)
        .map_err(|error| folder_failure("write to", folder, error))?;
    print(&format!("This user can write backups to {}.\n", folder.display()))
}

fn folder_failure(step: &str, folder: &Path, error: std::io::Error) -> Failure {
    failure(step, folder.display(), &backup_store::explain_denial(folder, error))
}

fn identities(flags: &Flags) -> Result<Identities, Failure> {
    let mut identities = Identities::default();
    for path in flags.list("identity") {
        if path.contains("AGE-SECRET-KEY-") {
            return Err(Failure::arguments(
                "--identity takes the name of a file, not the key itself",
            ));
        }
        let read = File::open(&path).and_then(|file| identities.read(file));
        read.map_err(|error| failure("read the --identity file", &path, &error))?;
    }
    Ok(identities)
}

fn store_failure(error: backup_store::Error) -> Failure {
    match error.is_outage() {
        true => Failure::error(format!(
            "{error}\nThe store is unavailable: try again, or wait longer with --retry-timeout."
        )),
        false => Failure::error(error),
    }
}
