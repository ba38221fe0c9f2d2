//! The output of `revert`: a line for each listed key, then the summary. With `--write-out json`, each is a JSON object on one
//! line. Progress goes to standard error.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gotext::strconv;
use serde_json::{Map, Value, json};

use super::settings::Settings;
use crate::commands::Outcome;
use crate::commands::bulk::step::Verdict;
use crate::commands::bulk::write;
use crate::{Exit, Failure, terminal};

/// Exit code of a revert that reached its end, but skipped keys.
const SKIPPED: Exit = Exit::OfCommand(6);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const UNDO_WARNING: &str =
    "An undo also reverts what other clients wrote during this run: try it with --dry-run first.";

/// Each verdict with its name in key lines and JSON, and its meaning in the summary.
const ROWS: [(Verdict, &str, &str); 10] = [
    (Verdict::Restore, "restored", "had been deleted"),
    (Verdict::Overwrite, "overwritten", "had another value or lease"),
    (Verdict::Delete, "deleted", "did not exist at that revision"),
    (Verdict::Keep, "kept", "did not exist at that revision; --delete-new deletes such keys"),
    (Verdict::Unchanged, "unchanged", "already as at that revision"),
    (Verdict::Changed, "conflict", "skipped, changed after revision"),
    (Verdict::LeaseGone, "lease_gone", "skipped, the lease has expired or was revoked"),
    (Verdict::TooLarge, "too_large", "skipped, raise the server's --max-request-bytes"),
    (Verdict::Unknown, "unknown", "sent without a response, may have been written"),
    (Verdict::Left, "remaining", "not written"),
];

/// Prints the results as they arrive.
pub(super) struct Report {
    summary: Summary,
    is_json: bool,
    is_verbose: bool,
    progress: Progress,
    planned_writes: u64,
    /// Writes to standard output; `None` after a failure.
    out: Option<Out>,
    dry_run_output: terminal::Buffered,
}

type Out = fn(&[u8]) -> std::io::Result<()>;

impl Report {
    pub(super) fn new(summary: Summary, is_json: bool, is_verbose: bool) -> Self {
        let is_verbose = is_verbose || summary.settings.is_dry_run;
        let out: Option<Out> = Some(terminal::try_out);
        let (progress, dry_run_output) = (Progress::new(), terminal::Buffered::default());
        Self { summary, is_json, is_verbose, progress, planned_writes: 0, out, dry_run_output }
    }

    /// Prints a line, and returns false if standard output has failed, as after `| head`. That ends only a dry run: otherwise the
    /// keys would stay half reverted.
    fn print(&mut self, line: &str) -> bool {
        if self.summary.settings.is_dry_run {
            self.dry_run_output.line(line.as_bytes());
        } else if let Some(Err(error)) = self.out.map(|out| out(format!("{line}\n").as_bytes())) {
            let error = gotext::system_error(&error);
            terminal::error_line(&format!(
                "Warning: write to standard output: {error}. The revert continues without listing keys."
            ));
            self.out = None;
        }
        self.out.is_some()
    }

    /// Names the undo revision before the first write, in case the process is killed.
    pub(super) fn begin(&mut self, planned_writes: u64) {
        self.planned_writes = planned_writes;
        if planned_writes > 0 && !self.summary.settings.is_dry_run {
            terminal::error_line(&format!(
                "Keys to revert: {planned_writes}. The state before the revert is revision {}.",
                self.summary.compared_at
            ));
        }
    }

    /// Prints the summary. `error` is the reason for an early stop.
    pub(super) fn finish(mut self, error: Option<String>) -> Outcome {
        self.summary.error = error;
        let text = if self.is_json { self.summary.json().to_string() } else { self.summary.text() };
        if !self.print(&text) {
            terminal::error_line(&text);
        }
        let summary = self.summary;
        let exit = summary.exit();
        if matches!(exit, Exit::Success) {
            Ok(())
        } else {
            Err(Failure { exit, text: summary.error })
        }
    }
}

impl write::Report for Report {
    fn wrote_at(&mut self, revision: Option<i64>) {
        self.summary.last_revision = revision;
    }

    fn record(&mut self, verdict: Verdict, key: &[u8]) {
        self.summary.add(verdict, key);
        let is_problem = Verdict::SKIPS.contains(&verdict) || verdict == Verdict::Unknown;
        if is_problem || self.is_verbose {
            let row = ROWS.iter().find(|row| row.0 == verdict);
            let (_, name, _) = row.expect("every verdict has a row");
            self.print(&if self.is_json {
                json!({ "key": STANDARD.encode(key), "result": name }).to_string()
            } else {
                format!("{name:<11} {}", strconv::quote(key))
            });
        }
        if !self.summary.settings.is_dry_run {
            let (summary, planned) = (&self.summary, self.planned_writes);
            self.progress
                .show(|| format!("Reverted {} of {planned} keys", summary.sum(&Verdict::WRITES)));
        }
    }
}

/// The result of the command.
#[derive(Debug)]
pub(super) struct Summary {
    settings: Settings,
    /// Changes after this revision are conflicts.
    since: i64,
    compared_at: i64,
    /// The newest revision that the command has written.
    last_revision: Option<i64>,
    counts: BTreeMap<Verdict, u64>,
    first_left: Option<Vec<u8>>,
    error: Option<String>,
}

impl Summary {
    pub(super) fn new(settings: &Settings, since: i64, compared_at: i64, unchanged: u64) -> Self {
        Self {
            settings: settings.clone(),
            since,
            compared_at,
            last_revision: None,
            counts: [(Verdict::Unchanged, unchanged)].into(),
            first_left: None,
            error: None,
        }
    }

    fn add(&mut self, verdict: Verdict, key: &[u8]) {
        *self.counts.entry(verdict).or_default() += 1;
        if verdict == Verdict::Left && self.first_left.is_none() {
            self.first_left = Some(key.to_vec());
        }
    }

    fn sum(&self, verdicts: &[Verdict]) -> u64 {
        verdicts.iter().filter_map(|verdict| self.counts.get(verdict)).sum()
    }

    fn may_have_written(&self) -> bool {
        !self.settings.is_dry_run && self.sum(&Verdict::WRITES) + self.sum(&[Verdict::Unknown]) > 0
    }

    fn exit(&self) -> Exit {
        match self.error {
            Some(_) if self.may_have_written() => Exit::Interrupted,
            Some(_) => Exit::Error,
            None if self.sum(&Verdict::SKIPS) > 0 => SKIPPED,
            None => Exit::Success,
        }
    }

    fn undo_command(&self, connection: &diagnosis::Connection) -> String {
        let compared_at = self.compared_at.to_string();
        let mut arguments = vec!["revert"];
        arguments.extend(self.settings.selection.arguments());
        arguments.extend(["--to-revision", &compared_at]);
        // A transaction without a response may have any later revision.
        let last = self.last_revision.filter(|_| self.sum(&[Verdict::Unknown]) == 0);
        let last = last.map(|last| last.to_string());
        if let Some(last) = &last {
            arguments.extend(["--keep-changes-after", last]);
        }
        if self.sum(&[Verdict::Restore, Verdict::Unknown]) > 0 {
            arguments.push("--delete-new");
        }
        connection.etcdctl(&self.settings.endpoints, &arguments)
    }

    fn headline(&self) -> String {
        let Settings { selection, target, is_dry_run, .. } = &self.settings;
        let keys = selection.describe();
        let task = format!("{keys} to revision {target}");
        if self.error.is_some() {
            format!("Stopped reverting {task}:")
        } else if self.counts.values().all(|count| *count == 0) {
            format!("Nothing to revert: found no key for {keys}, now or at revision {target}.")
        } else if *is_dry_run {
            format!("Dry run, nothing was changed. Reverting {task} would give:")
        } else if self.may_have_written() {
            format!("Reverted {task}:")
        } else {
            format!("Nothing was changed by reverting {task}:")
        }
    }

    fn text(&self) -> String {
        let mut lines = vec![self.headline()];
        for (verdict, name, meaning) in ROWS {
            let count = self.sum(&[verdict]);
            let detail = match &self.first_left {
                Some(key) if verdict == Verdict::Left => {
                    format!(", from key {} on", strconv::quote(key))
                }
                _ if verdict == Verdict::Changed => format!(" {}", self.since),
                _ => String::new(),
            };
            if count > 0 {
                lines.push(format!("{count:>8} {name:<11} ({meaning}{detail})"));
            }
        }
        // Without the flag, a second run would take newer changes for a part of the mistake.
        let flag = format!("--keep-changes-after {}", self.since);
        if self.settings.is_dry_run {
            if self.sum(&Verdict::WRITES) > 0 {
                lines.push(match self.settings.keep_changes_after {
                    Some(_) => "To apply this, leave out --dry-run.".to_owned(),
                    None => format!("To apply this, replace --dry-run with {flag}."),
                });
            }
        } else if self.error.is_some() {
            lines.push(format!("To continue, run the command again with {flag}."));
        }
        if self.may_have_written() {
            lines.push(UNDO_WARNING.to_owned());
            let command = self.undo_command(&self.settings.connection.for_same_shell());
            lines.push(format!("To undo this: {command}"));
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let counts: Map<String, Value> =
            ROWS.iter().map(|row| (row.1.to_owned(), self.sum(&[row.0]).into())).collect();
        let selection = &self.settings.selection;
        let namespace = selection.namespace().map(|namespace| &namespace.name);
        let prefixes: Vec<String> =
            selection.prefixes().iter().map(|prefix| STANDARD.encode(prefix)).collect();
        let has_undo = self.may_have_written();
        json!({
            "prefix": prefixes.first(),
            "prefixes": prefixes,
            "kubernetes_namespace": namespace,
            "to_revision": self.settings.target,
            "keep_changes_after": self.since,
            "dry_run": self.settings.is_dry_run,
            "counts": counts,
            "first_remaining_key": self.first_left.as_ref().map(|key| STANDARD.encode(key)),
            "last_revision": self.last_revision,
            "undo_revision": has_undo.then_some(self.compared_at),
            "undo_command": has_undo.then(|| self.undo_command(&self.settings.connection)),
            "undo_warning": has_undo.then_some(UNDO_WARNING),
            "error": self.error,
        })
    }
}

/// Limits progress lines to one in [`PROGRESS_INTERVAL`].
pub(super) struct Progress {
    shown_at: Instant,
}

impl Progress {
    pub(super) fn new() -> Self {
        Self { shown_at: Instant::now() }
    }

    pub(super) fn show(&mut self, line: impl FnOnce() -> String) {
        if self.shown_at.elapsed() >= PROGRESS_INTERVAL {
            terminal::error_line(&line());
            self.shown_at = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::bulk::write::Report as _;
    use crate::commands::selection::Selection;

    fn summary(verdicts: &[Verdict], error: Option<&str>) -> Summary {
        let selection = Selection::Prefixes(vec!["it's/".into()]);
        let settings = Settings { selection, target: 5, ..Settings::default() };
        let mut summary = Summary::new(&settings, 8, 9, 0);
        for verdict in verdicts {
            summary.add(*verdict, b"it's/k");
        }
        Summary { last_revision: Some(12), error: error.map(Into::into), ..summary }
    }

    #[test]
    fn exit_code_tells_whether_keys_were_changed_skipped_or_left() {
        let check = |verdicts: &[Verdict], error, code| {
            assert_eq!(summary(verdicts, error).exit().code(), code, "{verdicts:?}");
        };
        check(&[Verdict::Restore, Verdict::Keep], None, 0);
        for skip in Verdict::SKIPS {
            check(&[Verdict::Restore, skip], None, 6);
        }
        check(&[Verdict::Left], Some("denied"), 1);
        check(&[Verdict::Delete, Verdict::Left], Some("denied"), 5);
        check(&[Verdict::Unknown], Some("timeout"), 5);
    }

    #[test]
    fn closed_output_neither_ends_the_revert_nor_changes_its_exit_code() {
        for (verdict, code) in [(Verdict::Restore, 0), (Verdict::Changed, 6)] {
            let mut report = Report::new(summary(&[], None), false, true);
            report.out = Some(|_| Err(std::io::ErrorKind::BrokenPipe.into()));
            report.record(verdict, b"it's/k");
            assert!(report.out.is_none());
            assert_eq!(
                report.finish(None).map_or_else(|failure| failure.exit.code(), |()| 0),
                code
            );
        }
    }

    #[test]
    fn json_warns_of_concurrent_writes_if_it_has_an_undo_command() {
        let written = summary(&[Verdict::Restore], None).json();
        assert!(written["undo_command"].is_string());
        assert_eq!(written["undo_warning"], UNDO_WARNING);
        assert!(summary(&[Verdict::Keep], None).json()["undo_warning"].is_null());
    }

    #[test]
    fn summary_of_a_stop_says_how_to_continue_and_how_to_undo() {
        let stopped = summary(&[Verdict::Overwrite, Verdict::Changed, Verdict::Left], Some("x"));
        let expected = r#"Stopped reverting prefix "it's/" to revision 5:
       1 overwritten (had another value or lease)
       1 conflict    (skipped, changed after revision 8)
       1 remaining   (not written, from key "it's/k" on)
To continue, run the command again with --keep-changes-after 8.
An undo also reverts what other clients wrote during this run: try it with --dry-run first.
To undo this: etcdctl revert --prefix 'it'\''s/' --to-revision 9 --keep-changes-after 12"#;
        assert_eq!(stopped.text(), expected);
        let undo =
            summary(&[Verdict::Unknown], Some("x")).undo_command(&diagnosis::Connection::default());
        assert!(undo.ends_with("--to-revision 9 --delete-new"), "{undo}");
        assert!(summary(&[], None).text().starts_with("Nothing to revert: found no key"));
    }
}
