//! `import`: compares all keys of a file with the cluster's, and then writes those that differ.

use std::collections::BTreeMap;

use bytes::Bytes;
use cmdline::Flags;
use etcdutl::progress::Progress;
use proto::mvccpb::KeyValue;

use super::sorted::{Input, Sorted};
use crate::command_line::Invocation;
use crate::commands::bulk::cluster::Cluster;
use crate::commands::bulk::pages::Pages;
use crate::commands::bulk::spool::{Spool, Steps};
use crate::commands::bulk::step::{Step, Verdict};
use crate::commands::bulk::write::{self, Report};
use crate::commands::{Outcome, concurrency, run_with, selection};
use crate::globals::Globals;
use crate::output::shown;
use crate::terminal::{self, Buffered};
use crate::{Exit, Failure};

/// Most keys that the refusal to overwrite names.
const CONFLICTS_SHOWN: usize = 10;
/// The exit code if some keys were skipped, as that of `revert`.
const EXIT_SKIPPED: Exit = Exit::OfCommand(6);

pub(crate) fn import(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    if flags.is_given("dest-prefix") && !flags.is_given("prefix") {
        return Err(Failure::arguments("--dest-prefix needs --prefix, which it replaces"));
    }
    for name in ["prefix", "dest-prefix"] {
        match &flags.texts(name)[..] {
            [] => {}
            [prefix] => selection::check_prefix(name, prefix)?,
            _ => return Err(Failure::arguments(format!("--{name} takes one prefix"))),
        }
    }
    let input = Input::of(invocation)?;
    run_with(invocation, input.prompt(), async |globals| execute(&globals, flags, input).await)
}

async fn execute(globals: &Globals, flags: &Flags, input: Input) -> Outcome {
    let mut results = Results { is_dry_run: flags.bool("dry-run"), ..Results::default() };
    let prefix = flags.text("prefix");
    let destination = flags.is_given("dest-prefix").then(|| flags.text("dest-prefix"));
    let file = input.read(|kv| {
        let Some(rest) = kv.key.strip_prefix(prefix.as_bytes()) else {
            results.outside += 1;
            return false;
        };
        if let Some(destination) = &destination {
            kv.key = [destination.as_bytes(), rest].concat().into();
        }
        results.leased += u64::from(kv.lease != 0);
        kv.lease == 0
    })?;
    let Some((first, last)) = file.bounds.clone() else { return results.finish(Ok(())) };
    let range = (first, Bytes::from([&last[..], &[0]].concat()));
    let (mut cluster, revision, _) =
        Cluster::open(globals.quiet_client().await?, range.clone()).await?;
    let pages = Pages::of_range(&cluster, range, revision);
    let steps = compare(file, pages, flags.bool("overwrite"), &mut results).await?;

    // Until here a signal may end the process at once, because nothing is written.
    cluster.stop_on(concurrency::interruptions()?);
    results.progress = (!results.is_dry_run).then(|| Progress::of_keys("Importing"));
    let outcome = write::write(&cluster, steps, results.is_dry_run, &mut results).await;
    results.finish(outcome)
}

/// Returns a step for each key that is to be written.
async fn compare(
    mut file: Sorted,
    mut pages: Pages<'_>,
    may_overwrite: bool,
    results: &mut Results,
) -> Result<Steps, Failure> {
    let progress = Progress::of_keys("Comparing");
    let (mut spool, mut conflicts, mut conflict_count) = (Spool::new(), Vec::new(), 0);
    let mut compared = 0;
    while let Some(KeyValue { key, value, .. }) = file.next()? {
        compared += 1;
        progress.set(compared, file.count);
        let (verdict, guard) = match pages.find(&key).await? {
            None => (Verdict::Restore, 0),
            Some(now) if now.value == value && (now.lease == 0 || !may_overwrite) => {
                *results.counts.entry(Verdict::Unchanged).or_default() += 1;
                continue;
            }
            Some(now) if may_overwrite => (Verdict::Overwrite, now.mod_revision),
            Some(_) => {
                conflict_count += 1;
                if conflicts.len() < CONFLICTS_SHOWN {
                    conflicts.push(format!("\n  {}", shown::key(&key)));
                }
                continue;
            }
        };
        results.planned += 1;
        spool.push(Step { verdict, key, value, lease: 0, guard })?;
    }
    if conflict_count > 0 {
        return Err(Failure::error(format!(
            "the cluster has other values for {}, so nothing was changed. To replace them, add --overwrite. The first are:{}",
            shown::keys(conflict_count),
            conflicts.concat()
        )));
    }
    spool.finish()
}

#[derive(Default)]
struct Results {
    is_dry_run: bool,
    /// The keys that lack `--prefix`.
    outside: u64,
    leased: u64,
    /// The steps, and those of them that have a result.
    planned: u64,
    done: u64,
    counts: BTreeMap<Verdict, u64>,
    progress: Option<Progress>,
    output: Buffered,
}

impl Report for Results {
    fn record(&mut self, verdict: Verdict, key: &[u8]) {
        *self.counts.entry(verdict).or_default() += 1;
        self.done += 1;
        if let Some(progress) = &self.progress {
            progress.set(self.done, self.planned);
        }
        let label = match verdict {
            Verdict::Restore if self.is_dry_run => "create",
            Verdict::Overwrite if self.is_dry_run => "overwrite",
            Verdict::Changed => "skipped, because another client has changed it:",
            Verdict::TooLarge => "skipped, because it is too large for the cluster:",
            Verdict::Unknown => "may have been written:",
            Verdict::Restore
            | Verdict::Overwrite
            | Verdict::Delete
            | Verdict::Keep
            | Verdict::Unchanged
            | Verdict::LeaseGone
            | Verdict::Left => return,
        };
        self.output.line(format!("{label:<9} {}", shown::key(key)).as_bytes());
    }
}

impl Results {
    /// Prints the summary. `outcome` has the reason for an early stop.
    fn finish(self, outcome: Result<(), String>) -> Outcome {
        drop((self.progress, self.output));
        let count = |verdict| self.counts.get(&verdict).copied().unwrap_or(0);
        let (created, overwritten) = (count(Verdict::Restore), count(Verdict::Overwrite));
        let skipped = count(Verdict::Changed) + count(Verdict::TooLarge);
        let mut summary = format!(
            "{created} created, {overwritten} overwritten, {} unchanged",
            count(Verdict::Unchanged)
        );
        for (number, what) in [
            (skipped, "skipped"),
            (count(Verdict::Unknown), "unknown"),
            (count(Verdict::Left), "not written"),
            (self.outside, "outside --prefix"),
            (self.leased, "left out for their leases"),
        ] {
            if number > 0 {
                summary += &format!(", {number} {what}");
            }
        }
        if self.is_dry_run {
            terminal::out_line(&format!("Dry run: {summary}."));
        } else if terminal::try_out(format!("{summary}.\n").as_bytes()).is_err() {
            // The exit code must say what has happened to the keys.
            terminal::error_line(&format!("{summary}."));
        }
        if self.leased > 0 {
            terminal::out_line(
                r#"A key with a lease belongs to a running client, and its copy would never expire. To import it, remove "lease" from its line."#,
            );
        }
        match outcome {
            Ok(()) if skipped > 0 => Err(Failure::silent(EXIT_SKIPPED)),
            Ok(()) => Ok(()),
            Err(reason) if created + overwritten + count(Verdict::Unknown) == 0 => {
                Err(Failure::error(format!("{reason}; nothing was changed")))
            }
            Err(reason) => Err(Failure::new(
                Exit::Interrupted,
                format!("{reason}. To import the other keys, run the same command again"),
            )),
        }
    }
}
