//! Downloads a backup and replays its log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backup_format::{ChainId, EntryDecoder, Manifest, Plan, PlanError, Point, Target};
use backup_store::{BlockingStore, Error};
use bootstrap::{Replay, ReplayError, ReplayedChange};
use cmdline::Failure;
use vfs::{Dir, OpenMode};

use super::{Archive, CALLER, store_failure};
use crate::files::failure;
use crate::log::{self, text};
use crate::{print_error, terminal};

/// Shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The reason why a point cannot be read.
pub(super) enum ReadError {
    /// The full backup is damaged, or the store refuses to return it.
    Backup { reason: String, is_damage: bool },
    /// The same for a part of the log.
    Log(Box<PlanError>),
    /// The problem is not in this chain: an outage of the store, a missing key, or a full disk here.
    Other(Failure),
}

impl Archive {
    /// Writes the database as of the plan's target into `dir`, for a new cluster, and returns its point.
    pub(super) fn write_database(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<Point, Failure> {
        let replay = self.replay(plan, dir).map_err(|error| self.explain_read(plan, error))?;
        let was_full = replay.was_full();
        let end = self.catalog.chain(plan.last().chain).map(|chain| chain.end().time);
        if replay.may_lack_auth_changes()
            || matches!(plan.target, Target::Time(time) if Some(time) > end)
        {
            let message = "changes of users, roles and authentication after this state may be missing; check 'etcdctl auth status' and 'etcdctl user list'";
            log::warn(CALLER, message, &[("state", text(&replay.point().to_string()))]);
        }
        let is_v2_used = self.catalog.chains.iter().any(|chain| {
            chain.manifest.cluster_id == plan.manifest.cluster_id && chain.manifest.has_v2_data()
        });
        if replay.lacks_v2_data(is_v2_used) {
            let message = "the keys and users of the v2 API are NOT restored, because retcd 0.5 or earlier took this backup; v2 authentication is off";
            log::warn(CALLER, message, &[("chain", text(&plan.manifest.chain.to_string()))]);
        }
        let point = replay.finish().map_err(Failure::error)?;
        if was_full {
            // A defragmentation copies only the database.
            let v2 = bootstrap::take_v2_store(dir).map_err(Failure::error)?;
            if let Err(error) = defragment(dir) {
                let message = "the cluster had reached its quota; run 'etcdctl defrag' before the first write";
                log::warn(CALLER, message, &[("error", text(&error))]);
            }
            if let Some(store) = &v2 {
                bootstrap::append_v2_store(dir, store).map_err(Failure::error)?;
            }
        }
        Ok(point)
    }

    /// Downloads the plan's backup into `dir`, and applies its segments.
    pub(super) fn replay(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<Replay, ReadError> {
        self.replay_observed(plan, dir, None)
    }

    /// Like [`Self::replay`], and passes the changes of each revision to an observer.
    pub(super) fn replay_observed(
        &self,
        plan: &Plan,
        dir: &Arc<dyn Dir>,
        mut observer: Option<&mut dyn FnMut(ReplayedChange)>,
    ) -> Result<Replay, ReadError> {
        self.check_key(plan).map_err(ReadError::Other)?;
        self.download(plan, dir)?;
        let mut replay = Replay::open(dir, plan).map_err(|error| match error.is_in_archive() {
            true => ReadError::Backup { reason: error.to_string(), is_damage: true },
            false => ReadError::Other(Failure::error(error)),
        })?;
        if observer.is_some() {
            replay.keep_changes();
        }
        let mut observe = |replay: &mut Replay| {
            if let Some(observer) = &mut observer {
                replay.take_changes().into_iter().for_each(observer);
            }
        };
        let mut progress = Progress::start("replaying log", "segments", plan.segments.len() as u64);
        let mut done = 0;
        for manifest in plan.manifests() {
            self.replay_continuation(plan, manifest, &mut replay, &mut observe)?;
            let names = plan
                .segments_of(manifest.chain)
                .map(|name| (*name, self.catalog.segment_bytes(name).unwrap_or(u64::MAX)));
            for (name, segment) in self.store.segments(manifest, names) {
                let broken = |reason| plan.broken(&name, reason);
                let segment = segment.map_err(|error| download_error(plan, error, broken))?;
                replay.apply(&segment).map_err(|error| replay_error(&error, broken))?;
                observe(&mut replay);
                done += 1;
                progress.report(done);
            }
        }
        Ok(replay)
    }

    /// Applies the entries with which a chain starts, if it is a continuation.
    fn replay_continuation(
        &self,
        plan: &Plan,
        manifest: &Manifest,
        replay: &mut Replay,
        observe: &mut dyn FnMut(&mut Replay),
    ) -> Result<(), ReadError> {
        let Some(base) = manifest.base else { return Ok(()) };
        let broken = |reason| PlanError::Broken {
            target: plan.target,
            reason: format!("chain {}: {reason}", manifest.chain),
            last: Some(base.point),
            chain: Some(base.chain),
        };
        let (mut decoder, mut applied) = (EntryDecoder::new(manifest), Ok(()));
        let mut apply = |piece: &[u8]| {
            let entries = decoder
                .push(piece)
                .map_err(|error| ReadError::Log(broken(error.to_string()).into()))?;
            replay
                .apply_continuation(manifest, &entries)
                .map_err(|error| replay_error(&error, broken))?;
            observe(replay);
            Ok(())
        };
        // The checksum comes last, and explains a failure best.
        let downloaded = self.store.download(manifest, |piece| {
            if applied.is_ok() {
                applied = apply(piece);
            }
            Ok(())
        });
        downloaded.map_err(|error| download_error(plan, error, broken)).and(applied)
    }

    /// Checks that the plan's chains can be decrypted.
    pub(super) fn check_key(&self, plan: &Plan) -> Result<(), Failure> {
        self.missing_key(plan.last().chain, "\n").map_or(Ok(()), |text| Err(Failure::error(text)))
    }

    /// Like [`Self::check_key`], but asks for a missing key on a terminal, so that it need not be stored on a member.
    pub(crate) fn ask_for_key(&mut self, plan: &Plan) -> Result<(), Failure> {
        let first_locked = |store: &BlockingStore| {
            plan.manifests().find(|manifest| store.check_key(manifest).is_err())
        };
        if let Some(manifest) = first_locked(&self.store)
            && terminal::is_interactive()
        {
            let recipients = manifest.recipients().join(" or ");
            print_error(&format!("The backup is encrypted for {}.\n", recipients.escape_debug()));
            // A key file also has comments and, after a rotation, other keys.
            let is_enough = |line: &str| {
                self.store.identities_mut().read(line.as_bytes()).is_ok()
                    && first_locked(&self.store).is_none()
            };
            let complaint =
                "No key fits so far. End the last line with Enter, or give up with Ctrl-D.";
            terminal::ask_until("Paste its private key (AGE-SECRET-KEY-…): ", complaint, is_enough)
                .map_err(|error| failure("read", "the key", &error))?;
        }
        self.check_key(plan)
    }

    /// Returns the error and the next step, joined by `separator`, if a chain or one that it continues cannot be decrypted.
    pub(super) fn missing_key(&self, chain: ChainId, separator: &str) -> Option<String> {
        self.catalog.ancestry(chain).find_map(|manifest| {
            let error = self.store.check_key(manifest).err()?;
            let recipients = manifest.recipients().join(" or ");
            Some(format!(
                "{error}{separator}Pass --identity FILE with the private key of {}.",
                recipients.escape_debug()
            ))
        })
    }

    /// Adds the next step to an error.
    pub(super) fn explain_read(&self, plan: &Plan, error: ReadError) -> Failure {
        match error {
            ReadError::Other(failure) => failure,
            ReadError::Log(mut error) => {
                if let PlanError::Broken { last: Some(last), chain: Some(chain), .. } = &mut *error
                    && let Some(other) = self.catalog.alternative(*chain, plan.target)
                    && other.0.index > last.index
                {
                    (*last, *chain) = other;
                }
                self.explain(&error)
            }
            ReadError::Backup { reason, is_damage: false } => {
                self.explain(&PlanError::Unreadable { target: plan.target, reason })
            }
            ReadError::Backup { reason, .. } => Failure::error(format!(
                "backup {} cannot be restored: {reason}\nTo restore another one, choose it with --chain. To check them all: {} --verify",
                plan.manifest.chain, self.list_command
            )),
        }
    }

    fn download(&self, plan: &Plan, dir: &Arc<dyn Dir>) -> Result<(), ReadError> {
        let manifest = &plan.manifest;
        let local = |error: &std::io::Error| {
            ReadError::Other(failure("write the database in", dir.path().display(), error))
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
        downloaded.map_err(|error| {
            write_error.unwrap_or_else(|| {
                classify(error, |reason, is_damage| ReadError::Backup { reason, is_damage })
            })
        })
    }
}

fn classify(error: Error, in_chain: impl FnOnce(String, bool) -> ReadError) -> ReadError {
    if error.is_outage() {
        return ReadError::Other(store_failure(error));
    }
    in_chain(error.to_string(), error.is_not_found() || matches!(error, Error::Damaged { .. }))
}

/// Only damage makes an earlier point the last restorable one.
fn download_error(
    plan: &Plan,
    error: Error,
    broken: impl FnOnce(String) -> PlanError,
) -> ReadError {
    classify(error, |reason, is_damage| {
        ReadError::Log(Box::new(if is_damage {
            broken(reason)
        } else {
            PlanError::Unreadable { target: plan.target, reason }
        }))
    })
}

fn replay_error(error: &ReplayError, broken: impl FnOnce(String) -> PlanError) -> ReadError {
    match error.is_in_archive() {
        true => ReadError::Log(broken(error.to_string()).into()),
        false => ReadError::Other(Failure::error(error)),
    }
}

fn defragment(dir: &Arc<dyn Dir>) -> Result<(), String> {
    log::info(CALLER, "defragmenting, because the cluster had reached its quota", &[]);
    let mut writer = bootstrap::open_saved(dir).map_err(|error| error.to_string())?;
    let job = writer.take_defrag().expect("no other job was taken from this writer");
    job.run().map(drop).map_err(|error| error.to_string())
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
