//! `changes --from-backup`: lists the changes in the archived log. It needs no cluster.
//!
//! Each span of the log gets its own list and summary. A new span begins after a gap in the log, and after a recovery or a restore.

use etcdutl::{ArchivedLog, LogSpan};
use gotext::shell_quote;

use super::history::Span;
use super::is_terminating;
use super::report::{Origin, Report, Termination};
use crate::command_line::Invocation;
use crate::commands::Outcome;
use crate::commands::selection::{Namespace, Selection};
use crate::globals::Globals;
use crate::output::Format;
use crate::{Exit, Failure, terminal};

pub(super) fn list(invocation: &Invocation<'_>, selection: &Selection) -> Outcome {
    let flags = &invocation.flags;
    let is_json = match Globals::read_format(invocation)? {
        Format::Simple => false,
        Format::Json => true,
        Format::Fields | Format::Table | Format::Protobuf => {
            return Err(Failure::new(Exit::BadFeature, "changes prints only simple or json"));
        }
    };
    let url = flags.text("from-backup");
    let log = ArchivedLog::open(&url, flags, flags.int("from-revision"))?;
    let mut is_complete = !log.has_damage();
    for pair in log.spans.windows(2).filter(|pair| pair[0].timeline == pair[1].timeline) {
        let (timeline, first, last) = (pair[0].timeline, pair[0].last + 1, pair[1].first - 1);
        terminal::error_line(&format!(
            "Error: the backups lack the changes of the revisions {first} to {last}, in timeline {timeline}"
        ));
        is_complete = false;
    }
    for span in &log.spans {
        if log.spans.len() > 1 && !is_json {
            terminal::out_line(&format!(
                "\nTimeline {}, from revision {}:",
                span.timeline, span.first
            ));
        }
        let mut report = Report::new(is_json, flags);
        let termination = match read(&log, span, selection, &mut report) {
            Ok(termination) => termination,
            // The later spans may be intact.
            Err(failure) => {
                terminal::error_line(&failure.line().unwrap_or_default());
                is_complete = false;
                continue;
            }
        };
        let store = shell_quote(&url);
        let undo = if span.is_of_last_cluster {
            format!("--from-backup {store} {} --dry-run", super::UNDO)
        } else {
            format!(
                "--from-backup {store} --allow-other-cluster --to-revision BEFORE --dry-run.\nThat reverts all later changes of these keys \
                 too, so read its list first"
            )
        };
        let revisions = Span { first: span.first, last: span.last, is_compacted: false };
        report.finish(selection, &revisions, termination, &undo);
        if !is_json {
            terminal::out_line(&format!("This log ends at {}.", span.end));
        }
    }
    match is_complete {
        true => Ok(()),
        false => Err(Failure::error(
            "the list is incomplete, because parts of the log are missing or unusable; to leave those out, use --from-revision or --chain",
        )),
    }
}

fn read(
    log: &ArchivedLog,
    span: &LogSpan,
    selection: &Selection,
    report: &mut Report,
) -> Result<Option<Termination>, Failure> {
    let namespace_key = selection.namespace().map(Namespace::own_key);
    let (mut termination, mut was_terminating) = (None, false);
    log.read(span, &|key| selection.contains(key), &mut |revision| {
        report.origin = Some(Origin { time: revision.time.to_string(), user: revision.user });
        for event in &revision.events {
            let Some(kv) = &event.kv else { continue };
            report.record(event.r#type(), kv);
            if namespace_key.as_deref() == Some(&kv.key[..]) {
                if is_terminating(kv) && !was_terminating {
                    termination = Some(Termination::BeganAt(kv.mod_revision));
                }
                was_terminating = is_terminating(kv);
            }
        }
    })?;
    Ok(termination)
}
