//! The output of `changes`: a line for each revision, then a summary. With `--write-out json`, each is a JSON object on one line.
//!
//! The summary repeats the largest deletions, so that later changes cannot push them off the screen.

use std::cmp::Reverse;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cmdline::Flags;
use gotext::strconv;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use serde_json::{Value, json};

use super::history::Span;
use crate::commands::selection::Selection;
use crate::output::shown;
use crate::terminal::Buffered;

/// Number of deletions in the summary.
const LARGEST_MAX: usize = 5;

/// When Kubernetes began to delete the selected namespace.
#[derive(Clone, Copy)]
pub(super) enum Termination {
    BeganAt(i64),
    /// Before the first listed revision.
    BeganEarlier,
}

/// The changes of one revision, or of several.
#[derive(Clone, Default)]
struct Changes {
    first: i64,
    last: i64,
    created: u64,
    updated: u64,
    deleted: u64,
    /// The only key, or the prefix that all keys share.
    prefix: Vec<u8>,
    /// The origin of the first revision. Only the archived log has it.
    origin: Option<Origin>,
}

/// When a revision was written, and by whom.
#[derive(Clone)]
pub(super) struct Origin {
    pub(super) time: String,
    /// Empty without authentication, and for the expiry of a lease.
    pub(super) user: String,
}

impl Changes {
    fn count(&self) -> u64 {
        self.created + self.updated + self.deleted
    }

    fn add(&mut self, later: &Self) {
        if self.count() == 0 {
            self.clone_from(later);
            return;
        }
        let shared = self.prefix.iter().zip(&later.prefix).take_while(|(a, b)| a == b).count();
        self.prefix.truncate(shared);
        self.last = later.last;
        self.created += later.created;
        self.updated += later.updated;
        self.deleted += later.deleted;
    }

    fn keys(&self) -> String {
        let quoted = strconv::quote(&self.prefix);
        if self.count() == 1 { quoted } else { format!("{quoted}*") }
    }

    fn json(&self) -> Value {
        let mut json = json!({
            "before": self.first - 1,
            "revision": self.last,
            "created": self.created,
            "updated": self.updated,
            "deleted": self.deleted,
            "prefix": STANDARD.encode(&self.prefix),
        });
        if let Some(Origin { time, user }) = &self.origin {
            (json["time"], json["user"]) = (time.as_str().into(), user.as_str().into());
        }
        json
    }

    fn line(&self) -> String {
        let Self { first, last, created, updated, deleted, .. } = self;
        let origin = self.origin.as_ref().map_or(String::new(), |Origin { time, user }| {
            let user = if user.is_empty() { "-".into() } else { shown::key(user.as_bytes()) };
            format!("{time:<24}  {user:<12}")
        });
        format!(
            "{origin}{:>10} {last:>10} {created:>8} {updated:>8} {deleted:>8}  {}",
            first - 1,
            self.keys()
        )
    }

    /// Returns the names of the columns of [`Changes::line`].
    fn header(&self) -> String {
        let origin =
            if self.origin.is_some() { "TIME                      USER        " } else { "" };
        format!("{origin}    BEFORE   REVISION  CREATED  UPDATED  DELETED  KEYS")
    }
}

#[derive(Default)]
pub(super) struct Report {
    is_json: bool,
    is_verbose: bool,
    lists_only_deletions: bool,
    has_header: bool,
    /// The revision whose events are arriving.
    current: Changes,
    /// The latest revisions, if each deleted a single key. A client that deletes key by key makes one deletion, not many small ones.
    series: Changes,
    /// The largest deletions, in descending order.
    largest: Vec<Changes>,
    total: Changes,
    /// The origin of the events that are recorded next.
    pub(super) origin: Option<Origin>,
    output: Buffered,
}

impl Report {
    pub(super) fn new(is_json: bool, flags: &Flags) -> Self {
        Self {
            is_json,
            is_verbose: flags.bool("verbose"),
            lists_only_deletions: flags.bool("deletions-only"),
            ..Self::default()
        }
    }

    pub(super) fn record(&mut self, kind: EventType, kv: &KeyValue) {
        let revision = kv.mod_revision;
        let mut change = Changes {
            first: revision,
            last: revision,
            prefix: kv.key.to_vec(),
            origin: self.origin.clone(),
            ..Changes::default()
        };
        match kind {
            EventType::Delete => change.deleted = 1,
            EventType::Put if kv.version == 1 => change.created = 1,
            EventType::Put => change.updated = 1,
        }
        self.total.add(&change);
        if self.lists_only_deletions && change.deleted == 0 {
            return;
        }
        if revision != self.current.last {
            self.end_revision();
        }
        self.current.add(&change);
        if self.is_verbose {
            self.print(&change);
        }
    }

    fn end_revision(&mut self) {
        let changes = std::mem::take(&mut self.current);
        if changes.count() > 0 && !self.is_verbose {
            self.print(&changes);
        }
        if changes.count() == 1 && changes.deleted == 1 {
            // The archived log spans days, and a line names one user.
            if let (Some(earlier), Some(later)) = (&self.series.origin, &changes.origin)
                && (earlier.user != later.user || changes.first != self.series.last + 1)
            {
                self.end_series();
            }
            self.series.add(&changes);
        } else {
            self.end_series();
            self.rank(changes);
        }
    }

    fn end_series(&mut self) {
        let series = std::mem::take(&mut self.series);
        self.rank(series);
    }

    /// Keeps a deletion if it is among the largest. Of two with the same size, the later one goes first.
    fn rank(&mut self, changes: Changes) {
        if changes.deleted > 0 {
            self.largest.push(changes);
            self.largest.sort_by_key(|changes| Reverse((changes.deleted, changes.last)));
            self.largest.truncate(LARGEST_MAX);
        }
    }

    fn print(&mut self, changes: &Changes) {
        if self.is_json {
            return self
                .output
                .line(gotext::escape_controls(&changes.json().to_string()).as_bytes());
        }
        if !self.has_header {
            self.output.line(changes.header().as_bytes());
            self.has_header = true;
        }
        self.output.line(changes.line().as_bytes());
    }

    /// Prints the last revision and the summary. `undo` has the flags of `revert` that undo a line.
    pub(super) fn finish(
        mut self,
        selection: &Selection,
        span: &Span,
        termination: Option<Termination>,
        undo: &str,
    ) {
        self.end_revision();
        self.end_series();
        let summary = match self.is_json {
            true => self.summary_json(span, termination).to_string(),
            false => self.summary_text(selection, span, termination, undo),
        };
        self.output.line(summary.as_bytes());
    }

    fn summary_text(
        &self,
        selection: &Selection,
        span: &Span,
        termination: Option<Termination>,
        undo: &str,
    ) -> String {
        let mut lines = Vec::new();
        if let Some(largest) = self.largest.first() {
            lines.push(format!("\nLargest deletions:\n{}", largest.header()));
            lines.extend(self.largest.iter().map(Changes::line));
        }
        if self.has_header {
            lines.push(String::new());
        }
        let Span { first, last, is_compacted } = *span;
        let Changes { created, updated, deleted, .. } = self.total;
        if first <= last {
            lines.push(format!(
                "Revisions {first} to {last}, {}: {created} created, {updated} updated, {deleted} deleted.",
                selection.describe()
            ));
        }
        if is_compacted {
            lines.push(format!(
                "The changes up to revision {} have been compacted. To list or undo those, add --from-backup.",
                first - 1
            ));
        }
        match termination {
            Some(Termination::BeganAt(revision)) => lines.push(format!(
                "The namespace became Terminating at revision {revision}. To bring it back, run revert with --to-revision {}.",
                revision - 1
            )),
            Some(Termination::BeganEarlier) => lines.push(format!(
                "The namespace became Terminating before revision {first}. To bring it back, revert to a point before that change."
            )),
            None if self.has_header => lines.push(format!("To undo a line, run revert with {undo}.")),
            None => {}
        }
        lines.join("\n")
    }

    fn summary_json(&self, span: &Span, termination: Option<Termination>) -> Value {
        let Changes { created, updated, deleted, .. } = self.total;
        let largest: Vec<Value> = self.largest.iter().map(Changes::json).collect();
        let before_termination = match termination {
            Some(Termination::BeganAt(revision)) => Some(revision - 1),
            Some(Termination::BeganEarlier) | None => None,
        };
        json!({
            "first_revision": span.first,
            "last_revision": span.last,
            "compacted": span.is_compacted,
            "counts": { "created": created, "updated": updated, "deleted": deleted },
            "largest_deletions": largest,
            "before_termination": before_termination,
        })
    }
}
