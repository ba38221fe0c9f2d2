//! `export`, `import` and `diff`: keys as a file of JSON Lines.
//!
//! ```text
//! cluster ─► `export` ─► lines (`record`) ─► `sorted` ─┬─► `diff`
//!                                                      └─► `import`: compare all keys, then write ([`bulk`](super::bulk))
//! ```
//!
//! People edit the file, so its lines may be in any order, and `sorted` reads all of them before anything else happens. Memory holds a page of
//! the cluster's keys and a run of the file's. The rest is in temporary files.
//!
//! | Failure | Result |
//! | --- | --- |
//! | an export stops, as after a compaction | its last line is an error, which `import` and `diff` refuse. So a pipe copies all keys or none |
//! | a bad line, a repeated key, or another value without `--overwrite` | nothing is written |
//! | an import stops | it says how many keys it has written. A second run finds those unchanged |

mod import;
mod record;
mod sorted;

use etcdutl::progress::Progress;
use proto::mvccpb::KeyValue;

pub(crate) use self::import::import;
use self::sorted::Input;
use super::bulk::cluster::Cluster;
use super::bulk::pages::{Pages, Source};
use super::selection::Selection;
use super::{Outcome, run_with};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::shown;
use crate::password::Prompt;
use crate::terminal::{self, Buffered};
use crate::{Exit, Failure};

pub(crate) fn export(invocation: &Invocation<'_>) -> Outcome {
    let outcome = Selection::read_with_argument(invocation).and_then(|selection| {
        let revision = invocation.flags.int("rev").max(0);
        run_with(invocation, Prompt::Error, async |globals| {
            print(&globals, &selection, revision).await
        })
    });
    if let Err(failure) = &outcome
        && !terminal::output_is_seen()
    {
        terminal::out_line(&record::of_failure(failure.text.as_deref().unwrap_or_default()));
    }
    outcome
}

async fn print(globals: &Globals, selection: &Selection, revision: i64) -> Outcome {
    let (cluster, _, in_first_range) = open(globals, selection).await?;
    let mut pages = Pages::new(Source::Cluster(&cluster), selection, revision);
    let progress = (!terminal::output_is_seen()).then(|| Progress::of_keys("Exporting"));
    let (mut output, mut line) = (Buffered::default(), Vec::new());
    let (mut count, mut leased) = (0, 0);
    while let Some(kv) = pages.next().await? {
        line.clear();
        record::encode(&kv, &mut line);
        output.line(&line);
        count += 1;
        leased += u64::from(kv.lease != 0);
        if let Some(progress) = &progress {
            progress.set(count, in_first_range.max(count));
        }
    }
    drop((output, progress));
    let mut summary = format!("Exported {} at revision {}.", shown::keys(count), pages.revision());
    if leased > 0 {
        summary += &format!(" Of these, {leased} with a lease will be left out by an import.");
    }
    terminal::error_line(&summary);
    Ok(())
}

async fn open(globals: &Globals, selection: &Selection) -> Result<(Cluster, i64, u64), Failure> {
    Cluster::open(globals.quiet_client().await?, selection.ranges().remove(0)).await
}

pub(crate) fn diff(invocation: &Invocation<'_>) -> Outcome {
    let selection = Selection::read(&invocation.flags)?;
    let input = Input::of(invocation)?;
    let mut has_differences = false;
    let outcome = run_with(invocation, input.prompt(), async |globals| {
        has_differences = compare(&globals, &selection, input).await?;
        Ok(())
    });
    match outcome {
        Ok(()) if has_differences => Err(Failure::silent(Exit::Error)),
        // As with diff(1), the exit code 1 means only that there are differences.
        Err(failure) if failure.exit == Exit::Error => {
            Err(Failure { exit: Exit::BadConnection, ..failure })
        }
        outcome => outcome,
    }
}

/// Prints the keys that differ, and returns whether there are any. Leases are not compared.
async fn compare(globals: &Globals, selection: &Selection, input: Input) -> Result<bool, Failure> {
    let mut has_keys = false;
    let mut file = input.read(|kv| {
        has_keys = true;
        selection.contains(&kv.key)
    })?;
    let has_only_other_keys = has_keys && file.count == 0;
    let (cluster, revision, _) = open(globals, selection).await?;
    let mut pages = Pages::new(Source::Cluster(&cluster), selection, revision);
    let (mut output, mut has_differences) = (Buffered::default(), false);
    let mut print = |sign: u8, kv: Option<KeyValue>| {
        let Some(kv) = kv else { return };
        let mut line = vec![sign];
        record::encode(&kv, &mut line);
        output.line(&line);
        has_differences = true;
    };
    let mut next_in_file = file.next()?;
    loop {
        let next_keys = [pages.peek().await?, next_in_file.as_ref().map(|kv| kv.key.clone())];
        let Some(key) = next_keys.into_iter().flatten().min() else { break };
        let (in_cluster, in_file) = (pages.take(&key), next_in_file.take_if(|kv| kv.key == key));
        if in_file.is_some() {
            next_in_file = file.next()?;
        }
        if in_cluster.as_ref().map(|kv| &kv.value) != in_file.as_ref().map(|kv| &kv.value) {
            print(b'-', in_cluster);
            print(b'+', in_file);
        }
    }
    if has_only_other_keys && !has_differences {
        return Err(Failure::arguments(
            "neither the file nor the cluster has such a key; check --prefix",
        ));
    }
    Ok(has_differences)
}
