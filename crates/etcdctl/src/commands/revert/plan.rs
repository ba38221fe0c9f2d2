//! Decides what happens to a key.

use bytes::Bytes;
use proto::mvccpb::KeyValue;

use super::settings::Settings;
use crate::commands::bulk::step::{Step, Verdict};

/// A key on both sides of the comparison.
#[derive(Debug)]
pub(super) enum Pair {
    /// The key exists only at the target revision.
    Old(KeyValue),
    /// The key exists only now.
    New(KeyValue),
    Both {
        old: KeyValue,
        now: KeyValue,
    },
}

/// The backup and the cluster disagree on this key at the target revision, so they have different histories.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diverged(pub(super) Bytes);

#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    target: i64,
    /// Changes after this revision are not part of the mistake: `--keep-changes-after`, or the revision at the start.
    pub(super) since: i64,
    deletes_new: bool,
    /// Whether the old keys are from a backup that must share the cluster's history.
    checks_history: bool,
}

impl Rules {
    /// `start` is the cluster's revision at the start of the command.
    pub(super) fn new(settings: &Settings, start: i64) -> Result<Self, String> {
        let since = settings.keep_changes_after.unwrap_or(start);
        let future = |flag, revision| {
            format!("--{flag} {revision} is in the future: the cluster is at revision {start}")
        };
        if settings.backup.is_none() && settings.target > start {
            return Err(future("to-revision", settings.target));
        }
        if since > start {
            return Err(future("keep-changes-after", since));
        }
        Ok(Self {
            target: settings.target,
            since,
            deletes_new: settings.deletes_new,
            checks_history: settings.backup.is_some() && !settings.allows_other_cluster,
        })
    }

    /// `is_deleted_later` says that a key of [`Pair::Old`] was deleted after [`Rules::since`].
    pub(super) fn decide(&self, pair: Pair, is_deleted_later: bool) -> Result<Step, Diverged> {
        if self.checks_history {
            self.check_history(&pair)?;
        }
        let is_recent = |now: &KeyValue| now.mod_revision > self.since;
        let without_value = |verdict, KeyValue { key, mod_revision, .. }| Step {
            verdict,
            key,
            value: Bytes::new(),
            lease: 0,
            guard: mod_revision,
        };
        let put = |verdict, KeyValue { key, value, lease, .. }, guard| Step {
            verdict,
            key,
            value,
            lease,
            guard,
        };
        Ok(match pair {
            Pair::Old(old) if is_deleted_later => without_value(Verdict::Changed, old),
            Pair::Old(old) => put(Verdict::Restore, old, 0),
            Pair::New(now) if !self.deletes_new => without_value(Verdict::Keep, now),
            Pair::New(now) if is_recent(&now) => without_value(Verdict::Changed, now),
            Pair::New(now) => without_value(Verdict::Delete, now),
            Pair::Both { old, now } if old.value == now.value && old.lease == now.lease => {
                without_value(Verdict::Unchanged, now)
            }
            Pair::Both { now, .. } if is_recent(&now) => without_value(Verdict::Changed, now),
            Pair::Both { old, now } => put(Verdict::Overwrite, old, now.mod_revision),
        })
    }

    /// Clusters that were bootstrapped with the same URLs and token have the same ids, so the keys must be checked too. A key that
    /// the cluster created up to the target revision must be in the backup, and be identical unless it was written later.
    fn check_history(&self, pair: &Pair) -> Result<(), Diverged> {
        let (old, now) = match pair {
            Pair::Old(_) => return Ok(()),
            Pair::New(now) => (None, now),
            Pair::Both { old, now } => (Some(old), now),
        };
        let agrees = if now.mod_revision <= self.target {
            old == Some(now)
        } else {
            now.create_revision > self.target
                || old.is_some_and(|old| old.create_revision == now.create_revision)
        };
        if agrees { Ok(()) } else { Err(Diverged(now.key.clone())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target is revision 10, and the command starts at 20.
    fn rules(settings: Settings) -> Rules {
        Rules::new(&Settings { target: 10, ..settings }, 20).unwrap()
    }

    fn kv(create_revision: i64, mod_revision: i64, value: &'static str, lease: i64) -> KeyValue {
        let (key, value) = ("k".into(), value.into());
        KeyValue { key, create_revision, mod_revision, version: 1, value, lease }
    }

    fn both(now: KeyValue) -> Pair {
        Pair::Both { old: kv(2, 5, "old", 7), now }
    }

    #[test]
    fn revert_puts_the_old_value_and_lease_guarded_by_the_current_revision() {
        let check = |pair, verdict, guard| {
            let step = Step { verdict, key: "k".into(), value: "old".into(), lease: 7, guard };
            assert_eq!(rules(Settings::default()).decide(pair, false), Ok(step));
        };
        check(Pair::Old(kv(2, 5, "old", 7)), Verdict::Restore, 0);
        check(both(kv(2, 20, "new", 7)), Verdict::Overwrite, 20);
        check(both(kv(2, 11, "old", 0)), Verdict::Overwrite, 11);
    }

    #[test]
    fn revert_leaves_equal_new_and_recently_changed_keys_alone() {
        let check = |deletes_new, pair, is_deleted_later, verdict| {
            let rules = rules(Settings { deletes_new, ..Settings::default() });
            assert_eq!(rules.decide(pair, is_deleted_later).unwrap().verdict, verdict);
        };
        check(false, both(kv(25, 25, "old", 7)), false, Verdict::Unchanged);
        check(false, both(kv(2, 21, "new", 7)), false, Verdict::Changed);
        check(false, Pair::Old(kv(2, 5, "old", 0)), true, Verdict::Changed);
        check(false, Pair::New(kv(11, 20, "new", 0)), false, Verdict::Keep);
        check(true, Pair::New(kv(11, 20, "new", 0)), false, Verdict::Delete);
        check(true, Pair::New(kv(11, 21, "new", 0)), false, Verdict::Changed);
    }

    #[test]
    fn revert_notices_a_backup_with_another_history() {
        let check = |pair: fn() -> Pair, diverges: bool| {
            for allows_other_cluster in [false, true] {
                let backup = Some("file".to_owned());
                let rules = rules(Settings { backup, allows_other_cluster, ..Settings::default() });
                let is_refused = rules.decide(pair(), false).is_err();
                assert_eq!(is_refused, diverges && !allows_other_cluster, "{:?}", pair());
            }
        };
        check(|| both(kv(2, 5, "old", 7)), false);
        check(|| both(kv(2, 11, "new", 7)), false);
        check(|| both(kv(11, 11, "new", 7)), false);
        check(|| Pair::New(kv(11, 11, "new", 0)), false);
        check(|| both(kv(2, 5, "new", 7)), true);
        check(|| both(kv(2, 10, "old", 7)), true);
        check(|| both(kv(3, 11, "new", 7)), true);
        check(|| Pair::New(kv(10, 11, "new", 0)), true);
    }

    #[test]
    fn revert_refuses_future_revisions() {
        let settings = Settings { target: 21, ..Settings::default() };
        assert!(Rules::new(&settings, 20).unwrap_err().starts_with("--to-revision 21 is in"));
        let settings = Settings { keep_changes_after: Some(22), ..settings };
        assert!(Rules::new(&settings, 21).unwrap_err().starts_with("--keep-changes-after 22 is"));
    }
}
