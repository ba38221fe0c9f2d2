//! `recover`: writes the first member of a new cluster from the directories that are left after a lost quorum.
//! [`bootstrap::quorum_loss`] does the work; `text` and `json` print the result.
//!
//! Upstream: none.

pub(crate) mod backups;
mod json;
pub(crate) mod text;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{self, Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use address::Url;
use bootstrap::quorum_loss::{self, Change, Content, Loss, RecoverOptions, Recovery, Source};
use cmdline::{Failure, Flag, Flags, Kind, flag};
use gotext::strconv::quote;
use machine::Member;

use crate::describe::{self, Show};
use crate::files::failure;
use crate::output::Format;
use crate::places::Places;
use crate::{Invocation, Outcome, check, lock, log, print};
use backups::Backups;

/// Names this file in log lines.
const CALLER: &str = "etcdutl/recover.rs";

/// Flags of `recover`.
pub(crate) const FLAGS: &[Flag] = &[
    flag(
        "bump-revision",
        Kind::Uint,
        "1000000000",
        "number to add to the revision; earlier revisions count as compacted, so clients read again; 0 keeps the history",
    ),
    flag(
        "committed-only",
        Kind::Bool,
        "false",
        "leave out writes that are not known to be committed; this can lose acknowledged writes",
    ),
    flag(
        "data-dir",
        Kind::Text,
        "",
        "data directory to create; required without --dry-run. With --in-place, it confirms the member's",
    ),
    flag("dry-run", Kind::Bool, "false", "report what would be recovered, and write nothing"),
    flag(
        "initial-advertise-peer-urls",
        Kind::Text,
        "",
        "peer URLs of the new member (default: those of the old member with its name)",
    ),
    flag(
        "initial-cluster-token",
        Kind::Text,
        "",
        "token that gives the new cluster its own IDs (default: a new one)",
    ),
    flag("name", Kind::Text, "", "name of the new member (default: that of the first directory)"),
    flag(
        "source-wal-dir",
        Kind::List,
        "",
        "DIRECTORY=WAL_DIRECTORY, for each old member that ran with --wal-dir",
    ),
    flag("wal-dir", Kind::Text, "", "WAL directory to create, if not in the data directory"),
];

/// The explanation above the help of `recover`.
pub(crate) const HELP: &str = "\
Writes the first member of a new cluster after a majority of the members is lost for good. Stop the remaining members first.

With --in-place, it makes this machine's member a new cluster of one, from its data or from its backups, whichever has more. It shows
its plan, asks, and keeps the old data. The other members join afterwards: see 'etcdutl reset --help'.

As arguments, pass the data directories that are left, including damaged ones; copies and read-only mounts work too. They are never changed.

The newest sound database is combined with the newest entries of any WAL. Unlike --force-new-cluster, this keeps writes that were
acknowledged but are not recorded as committed. The report lists them, says what may be missing, and gives the next commands.

Begin with: etcdutl recover --in-place
Or, to write a new directory: etcdutl recover DIRECTORY... --dry-run";

/// The input of both output formats.
struct Report<'r> {
    flags: &'r Flags,
    options: &'r RecoverOptions,
    cluster_id: Option<u64>,
    contents: Vec<Content>,
    /// Index of the directory with the newest usable entry.
    newest: usize,
    recovery: Recovery,
    backups: Option<&'r Backups>,
}

pub(crate) fn recover(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let format = Format::of(invocation)?;
    if format == Format::Fields {
        return Err(Failure::arguments("recover prints simple or json, not fields"));
    }
    if invocation.arguments.is_empty() {
        return Err(Failure::arguments(
            "recover requires the data directory of at least one member, or --in-place",
        ));
    }
    let paths = source_paths(invocation)?;
    let options = options(flags)?;
    let places = match flags.text("data-dir") {
        data if !data.is_empty() => Some(Places::of(&data, &flags.text("wal-dir"))),
        _ if flags.bool("dry-run") => None,
        _ => {
            let text = "set --data-dir to the directory to create, or use --dry-run to only look";
            return Err(Failure::arguments(text));
        }
    };
    if let Some(places) = &places {
        check_apart(places, &paths)?;
    }
    let sources = open_sources(paths, flags)?;
    log::info(CALLER, "checking databases and WALs", &[("directories", sources.len().to_string())]);
    let survey = quorum_loss::examine(sources).map_err(Failure::error)?;
    let contents = survey.contents();
    let stores: Vec<_> =
        contents.iter().filter_map(|old| Backups::find(&old.path, &survey)).collect();
    let successor = |index, revision| backups::furthest(&stores, index)?.successor(index, revision);
    let mut recovery = match places.filter(|_| !flags.bool("dry-run")) {
        None => survey.dry_run(&options).map_err(Failure::error)?,
        Some(places) => {
            let data = log::text(&places.data.display().to_string());
            log::info(CALLER, "writing the new member", &[("data-dir", data)]);
            places.create(|target| {
                survey.write(target, &options, successor).map_err(Failure::error)
            })?
        }
    };
    let backups = backups::furthest(&stores, recovery.last_index);
    if let Some((_, end)) = backups.and_then(|store| store.later(recovery.last_index))
        && !matches!(recovery.loss, Loss::Known(_))
    {
        // Backups that end earlier have replaced some of the uncommitted entries.
        let first = match end.index > recovery.last_index {
            true => recovery.last_index + 1,
            false => (1..=end.index)
                .rev()
                .take_while(|index| survey.uncommitted_term(*index).is_some())
                .last()
                .unwrap_or(end.index),
        };
        recovery.loss = Loss::Known(first..=end.index);
    }
    let report = Report {
        flags,
        options: &options,
        cluster_id: survey.cluster_id(),
        contents,
        newest: survey.newest(),
        recovery,
        backups,
    };
    print(&if format == Format::Json { json::render(&report) } else { text::render(&report) })
}

/// Returns the data directory and the WAL directory of each old member.
pub(crate) fn source_paths(
    invocation: &Invocation<'_>,
) -> Result<Vec<(PathBuf, PathBuf)>, Failure> {
    let mut paths: Vec<(PathBuf, PathBuf)> = Vec::new();
    for argument in &invocation.arguments {
        let data = PathBuf::from(OsStr::from_bytes(argument));
        // Two copies of a database would outvote a third.
        if paths.iter().any(|(other, _)| resolve(other) == resolve(&data)) {
            return Err(Failure::arguments(format!("{} is named twice", data.display())));
        }
        let wal = data.join("member/wal");
        paths.push((data, wal));
    }
    for pair in invocation.flags.list("source-wal-dir") {
        let found = pair.match_indices('=').find_map(|(at, _)| {
            let named = resolve(Path::new(&pair[..at]));
            Some((paths.iter().position(|(data, _)| resolve(data) == named)?, &pair[at + 1..]))
        });
        let Some((place, wal)) = found else {
            return Err(Failure::arguments(format!(
                "--source-wal-dir {pair:?}: write DIRECTORY=WAL_DIRECTORY, where DIRECTORY is one of the arguments"
            )));
        };
        // A typing mistake must not look like a lost WAL.
        std::fs::metadata(wal).map_err(|error| failure("stat", wal, &error))?;
        paths[place].1 = PathBuf::from(wal);
    }
    Ok(paths)
}

/// Opens each data directory and its WAL directory for reading.
pub(crate) fn open_sources(
    paths: Vec<(PathBuf, PathBuf)>,
    flags: &Flags,
) -> Result<Vec<Source>, Failure> {
    let mut sources = Vec::new();
    for (data, wal) in paths {
        lock::wait_for(flags, &data.join("member/snap").join(backend::DB_FILE));
        let dirs = check::open(&data, &wal)
            .map_err(|(path, error)| failure("open", path.display(), &error))?;
        let is_quarantined = crate::files::recorded_damage(&data)?.is_some();
        sources.push(Source { path: data, dirs, is_quarantined });
    }
    Ok(sources)
}

/// Returns the absolute path, with the symlinks resolved in the part that exists.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut resolved = PathBuf::new();
    for part in path.components() {
        if part == path::Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}

/// Checks that the new directories are free, and outside the files of the old members.
fn check_apart(places: &Places, sources: &[(PathBuf, PathBuf)]) -> Result<(), Failure> {
    for (data, wal) in sources {
        for new in [&places.data, &places.wal] {
            let is_inside = |old: &Path| resolve(new).starts_with(resolve(old));
            if resolve(new) == resolve(data) || is_inside(&data.join("member")) || is_inside(wal) {
                return Err(Failure::arguments(format!(
                    "{} belongs to the old member in {}, which recover never changes: choose a new directory, or move the old \
                     one aside first",
                    new.display(),
                    data.display()
                )));
            }
        }
    }
    places.check_free()
}

fn options(flags: &Flags) -> Result<RecoverOptions, Failure> {
    let given = |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty());
    let peer_urls = given("initial-advertise-peer-urls").map(|urls| Url::parse_list(&urls));
    let peer_urls = peer_urls.transpose().map_err(Failure::error)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(RecoverOptions {
        committed_only: flags.bool("committed-only"),
        name: given("name"),
        peer_urls: peer_urls.map(|urls| urls.iter().map(Url::to_string).collect()),
        cluster_token: given("initial-cluster-token")
            .unwrap_or_else(|| format!("recovered-{}", now.as_nanos())),
        revision_bump: flags.int("bump-revision"),
        wal: wal::Options::default(),
    })
}

impl Report<'_> {
    fn is_dry_run(&self) -> bool {
        self.flags.bool("dry-run")
    }

    fn path(&self, source: usize) -> String {
        self.contents[source].path.display().to_string()
    }

    fn old_member(&self, id: u64) -> Option<&Member> {
        self.recovery.members.iter().find(|member| member.id == id)
    }

    fn new_member(&self) -> Option<&Member> {
        self.recovery.founding.as_ref()?.members.first()
    }

    fn name(&self, id: u64) -> String {
        member_name(&self.recovery, id)
    }

    /// Returns the revision at which the new cluster starts.
    fn new_revision(&self) -> i64 {
        self.recovery.revision.saturating_add(self.options.revision_bump)
    }

    /// Returns the command that follows a dry run: the same one, with a target.
    fn write_command(&self) -> String {
        let mut words = vec!["etcdutl recover".to_owned()];
        words
            .extend((0..self.contents.len()).map(|source| gotext::shell_quote(&self.path(source))));
        let mut add = |name: &str, value: &str| {
            words.push(format!("--{name} {}", gotext::shell_quote(value)))
        };
        for pair in self.flags.list("source-wal-dir") {
            add("source-wal-dir", &pair);
        }
        for name in ["wal-dir", "initial-advertise-peer-urls", "initial-cluster-token"] {
            if self.flags.is_given(name) {
                add(name, &self.flags.text(name));
            }
        }
        if self.flags.is_given("bump-revision") {
            add("bump-revision", &self.options.revision_bump.to_string());
        }
        let name = self.new_member().map(|member| &member.name).or(self.options.name.as_ref());
        add("name", name.map_or("NAME", String::as_str));
        let needs_urls = self.new_member().is_none() && self.options.name.is_some();
        if needs_urls {
            add("initial-advertise-peer-urls", "PEER_URL");
        }
        let data = self.flags.text("data-dir");
        add("data-dir", if data.is_empty() { "NEW_DIRECTORY" } else { &data });
        words.extend(self.options.committed_only.then(|| "--committed-only".to_owned()));
        words.join(" ")
    }

    /// Returns the command that starts the new member.
    fn start_command(&self) -> String {
        let name = self.new_member().map_or("NAME", |member| &member.name);
        let mut command = format!("etcd --name {}", gotext::shell_quote(name));
        for flag in ["data-dir", "wal-dir"] {
            let path = self.flags.text(flag);
            if !path.is_empty() {
                let path = resolve(Path::new(&path)).components().collect::<PathBuf>();
                command.push_str(&format!(
                    " --{flag} {}",
                    gotext::shell_quote(&path.to_string_lossy())
                ));
            }
        }
        command
    }

    /// Returns the commands that add the other old members to the new cluster, voters first.
    fn add_commands(&self) -> Vec<String> {
        let is_new = |old: &Member| {
            self.new_member()
                .is_some_and(|new| new.name == old.name || new.peer_urls == old.peer_urls)
        };
        let mut others: Vec<&Member> =
            self.recovery.members.iter().filter(|old| !is_new(old)).collect();
        others.sort_by_key(|old| (old.is_learner, &old.name));
        let command = |old: &Member| {
            format!(
                "etcdctl member add {} --peer-urls {}{}",
                gotext::shell_quote(&self.name(old.id)),
                gotext::shell_quote(&old.peer_urls.join(",")),
                if old.is_learner { " --learner" } else { "" }
            )
        };
        others.into_iter().map(command).collect()
    }
}

/// Returns the name of an old member, or else its id.
pub(crate) fn member_name(recovery: &Recovery, id: u64) -> String {
    match recovery.members.iter().find(|member| member.id == id && !member.name.is_empty()) {
        Some(member) => describe::plain(member.name.as_bytes()),
        None => ids::MemberId(id).to_string(),
    }
}

/// Describes a change, without values and passwords.
fn describe_change(change: &Change) -> String {
    match change {
        Change::Put(key) => format!("put {}", quote(key)),
        Change::Delete(key) => format!("delete {}", quote(key)),
        Change::Other(request) => describe::request(request, Show::default()),
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::internal_raft_request::Request as Op;
    use proto::etcdserverpb::{AuthUserAddRequest, InternalRaftRequest};

    use super::*;

    #[test]
    fn listed_request_has_no_password() {
        let add = AuthUserAddRequest {
            name: "bob".into(),
            password: "secret".into(),
            hashed_password: "hash".into(),
            options: None,
        };
        let request = Some(Op::AuthUserAdd(add));
        let change = Change::Other(Box::new(InternalRaftRequest { request, ..Default::default() }));
        assert_eq!(describe_change(&change), "AuthUserAdd name=\"bob\"");
    }

    #[test]
    fn path_through_a_missing_directory_resolves_to_its_target() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().canonicalize().unwrap().join("old");
        std::fs::create_dir(&old).unwrap();
        assert_eq!(resolve(&dir.path().join("missing/../old/member/x")), old.join("member/x"));
    }

    #[test]
    fn printed_commands_are_safe_to_paste() {
        assert_eq!(gotext::shell_quote("http://a:1,http://b:2"), "http://a:1,http://b:2");
        assert_eq!(gotext::shell_quote("it's $HOME"), r"'it'\''s $HOME'");
        assert_eq!(gotext::shell_quote(""), "''");
    }
}
