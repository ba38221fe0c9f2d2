//! The flags of `revert`, checked.

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;

use crate::Failure;
use crate::command_line::Invocation;

#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    /// Empty for `--all-keys`.
    pub(super) prefix: String,
    /// `--to-revision`. With `--to-time`, it is 0 until the backup is open.
    pub(super) target: i64,
    pub(super) keep_changes_after: Option<i64>,
    /// A snapshot file or a backup URL.
    pub(super) backup: Option<String>,
    pub(super) allows_other_cluster: bool,
    pub(super) deletes_new: bool,
    pub(super) is_dry_run: bool,
    pub(super) is_verbose: bool,
    /// The endpoints and the other connection settings, for the command that undoes the revert.
    pub(super) endpoints: Vec<String>,
    pub(super) connection: diagnosis::Connection,
}

impl Settings {
    pub(super) fn read(invocation: &Invocation<'_>) -> Result<Self, Failure> {
        let flags = &invocation.flags;
        let settings = Self {
            prefix: flags.text("prefix"),
            target: flags.int("to-revision"),
            keep_changes_after: flags
                .is_given("keep-changes-after")
                .then(|| flags.int("keep-changes-after")),
            backup: flags.is_given("from-backup").then(|| flags.text("from-backup")),
            allows_other_cluster: flags.bool("allow-other-cluster"),
            deletes_new: flags.bool("delete-new"),
            is_dry_run: flags.bool("dry-run"),
            is_verbose: flags.bool("verbose"),
            ..Self::default()
        };
        let refuse = |text: &str| Err(Failure::arguments(text));
        if !invocation.arguments.is_empty() {
            return refuse("revert takes no arguments: use --prefix and --to-revision");
        }
        // An unset variable in a script must not select all keys.
        if settings.prefix.is_empty() && !flags.bool("all-keys") {
            return refuse("--prefix is missing or empty; to revert all keys, use --all-keys");
        }
        if flags.is_given("prefix") && flags.bool("all-keys") {
            return refuse("--prefix and --all-keys cannot be used together");
        }
        // The parser has replaced the bytes, so the prefix would select other keys.
        if settings.prefix.contains(char::REPLACEMENT_CHARACTER) {
            return refuse("--prefix must be valid UTF-8");
        }
        if !flags.is_given("to-time") {
            settings.check_revisions()?;
        } else if flags.is_given("to-revision") {
            return refuse("--to-revision and --to-time exclude each other");
        }
        if settings.backup.as_ref().is_some_and(String::is_empty) {
            return refuse("--from-backup needs a snapshot file or a backup URL");
        }
        let store_flags = etcdutl::STORE_FLAGS.map(|flag| flag.name);
        let mut backup_flags = store_flags.into_iter().chain(["allow-other-cluster", "to-time"]);
        if settings.backup.is_none()
            && let Some(name) = backup_flags.find(|name| flags.is_given(name))
        {
            return refuse(&format!("--{name} needs --from-backup"));
        }
        Ok(settings)
    }

    pub(super) fn check_revisions(&self) -> Result<(), Failure> {
        if self.target < 1 {
            return Err(Failure::arguments(
                "--to-revision must be 1 or more: the last revision before the mistake",
            ));
        }
        // The revisions of another cluster are unrelated to those of this one.
        let floor = if self.allows_other_cluster { 1 } else { self.target };
        if self.keep_changes_after.is_some_and(|revision| revision < floor) {
            return Err(Failure::arguments(format!(
                "--keep-changes-after must be {floor} or more"
            )));
        }
        Ok(())
    }

    /// Returns the request for all selected keys at a revision; 0 is the newest.
    pub(super) fn range_at(&self, revision: i64) -> RangeRequest {
        let (key, range_end) = client::range_of_prefix(Bytes::from(self.prefix.clone()));
        RangeRequest { key, range_end, revision, ..RangeRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Exit, command_line, spec};

    fn read(line: &str) -> Result<Settings, Failure> {
        let arguments: Vec<_> = format!("revert {line}").split(' ').map(Into::into).collect();
        let root = spec::root();
        let Ok(invocation) = command_line::parse(&root, &arguments) else { panic!("{line}") };
        Settings::read(&invocation)
    }

    #[test]
    fn revert_refuses_flags_that_could_select_the_wrong_keys() {
        for (line, part) in [
            ("--to-revision=5", "use --all-keys"),
            ("--prefix= --to-revision=5", "use --all-keys"),
            ("--prefix=a --all-keys --to-revision=5", "cannot be used together"),
            ("--prefix=a\u{fffd} --to-revision=5", "UTF-8"),
            ("--prefix=a b --to-revision=5", "no arguments"),
            ("--prefix=a", "--to-revision must"),
            ("--prefix=a --to-revision=-1", "--to-revision must"),
            ("--prefix=a --to-revision=5 --keep-changes-after=4", "must be 5 or more"),
            ("--prefix=a --to-revision=5 --from-backup=", "needs a snapshot file"),
            ("--prefix=a --to-revision=5 --allow-other-cluster", "needs --from-backup"),
            ("--prefix=a --to-revision=5 --s3-region=r", "--s3-region needs --from-backup"),
        ] {
            let failure = read(line).unwrap_err();
            assert_eq!(failure.exit, Exit::BadArguments, "{line}");
            assert!(failure.line().unwrap().contains(part), "{line}: {failure:?}");
        }
        let all = read("--all-keys --to-revision=5").unwrap().range_at(5);
        assert_eq!((&all.key[..], &all.range_end[..]), (&b"\0"[..], &b"\0"[..]));
    }
}
