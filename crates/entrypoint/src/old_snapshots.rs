//! Keeps a scheduled job from replacing the only copy of another state.
//!
//! After a loss of all volumes or a restore, the jobs go on with another cluster. They would overwrite or delete the last snapshots of the
//! earlier one. So a job removes a file only if the cluster [continues](State::continues) it. Any other file gets a new name, which no job
//! touches.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The variable with which retcd's chart names the file that the command is about to replace.
pub(crate) const REPLACED_FILE: &str = "RETCD_CHART_REPLACES";

/// The state of a cluster, now or in a snapshot.
#[derive(Debug, Default)]
pub(crate) struct State {
    revision: i64,
    /// A snapshot has no cluster ID, so these identify the cluster.
    member_ids: BTreeSet<u64>,
}

impl State {
    /// Asks the cluster. `etcdctl` returns a command that has the endpoints and the credentials.
    pub(crate) fn of_cluster(etcdctl: impl Fn() -> Result<Command>) -> Result<Self> {
        let status = json_output(etcdctl()?.args(["endpoint", "status"]))?;
        let revision = status[0]["Status"]["header"]["revision"].as_i64();
        let list = json_output(etcdctl()?.args(["member", "list"]))?;
        let mut member_ids = BTreeSet::new();
        for member in list["members"].as_array().context("etcdctl printed no members")? {
            member_ids.insert(member["ID"].as_u64().context("etcdctl printed no member ID")?);
        }
        Ok(Self { revision: revision.context("etcdctl printed no revision")?, member_ids })
    }

    /// Reads a snapshot.
    pub(crate) fn of_file(path: &Path) -> Result<Self> {
        let status = json_output(Command::new("etcdutl").args(["snapshot", "status"]).arg(path))?;
        let revision = status["revision"].as_i64().context("etcdutl printed no revision")?;
        let rows = output(Command::new("etcdutl").args(["db", "--bucket=members"]).arg(path))?;
        let mut member_ids = BTreeSet::new();
        for row in rows.lines() {
            let id = row.split('=').next().unwrap_or_default();
            member_ids.insert(u64::from_str_radix(id, 16).context("etcdutl printed no member ID")?);
        }
        Ok(Self { revision, member_ids })
    }

    /// Returns true if this state shares a member with the earlier one, and has reached its revision.
    ///
    /// With `--auto-join`, each new or restored cluster has new member IDs. Without it, the IDs can repeat, and only the revision differs.
    fn continues(&self, earlier: &Self) -> bool {
        self.revision >= earlier.revision && !self.member_ids.is_disjoint(&earlier.member_ids)
    }
}

/// Renames the file, unless `current` continues it or it is empty. Returns whether it did.
pub(crate) fn keep_if_other(path: &Path, current: &State) -> Result<bool> {
    let metadata = path.metadata().with_context(|| format!("read {}", path.display()))?;
    if metadata.len() == 0 {
        return Ok(false);
    }
    let (suffix, reason) = match State::of_file(path) {
        Ok(found) if current.continues(&found) => return Ok(false),
        Ok(found) => (
            format!("revision-{}", found.revision),
            "has other members than the cluster, or a higher revision".to_owned(),
        ),
        Err(error) => ("unreadable".to_owned(), format!("cannot be checked ({error:#})")),
    };
    let kept = free_name(path, &suffix)?;
    std::fs::rename(path, &kept).with_context(|| format!("rename {}", path.display()))?;
    eprintln!(
        "entrypoint: {} {reason}. It may be the only copy of its state, so it is kept as {}. Delete it when you no longer need it",
        path.display(),
        kept.display()
    );
    Ok(true)
}

/// Returns `PATH.SUFFIX`, or `PATH.SUFFIX-2` and so on if that exists.
fn free_name(path: &Path, suffix: &str) -> Result<PathBuf> {
    let mut name = path.with_added_extension(suffix);
    let mut number = 1_u64;
    while name.try_exists().with_context(|| format!("look for {}", name.display()))? {
        number += 1;
        name = path.with_added_extension(format!("{suffix}-{number}"));
    }
    Ok(name)
}

fn json_output(command: &mut Command) -> Result<Value> {
    let text = output(command.arg("--write-out=json"))?;
    serde_json::from_str(&text)
        .with_context(|| format!("read the output of {}", command.get_program().display()))
}

fn output(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", said.lines().last().unwrap_or("no output"));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_continues_a_snapshot_with_a_common_member_and_no_higher_revision() {
        let state = |revision, ids: [u64; 2]| State { revision, member_ids: ids.into() };
        let file = state(10, [1, 2]);
        assert!(state(10, [2, 3]).continues(&file));
        assert!(!state(9, [1, 2]).continues(&file));
        assert!(!state(11, [3, 4]).continues(&file));
    }

    #[test]
    fn unreadable_snapshot_is_kept_and_replaces_no_kept_one() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("daily.db");
        for content in ["first", "second"] {
            std::fs::write(&file, content).unwrap();
            assert!(keep_if_other(&file, &State::default()).unwrap());
        }
        let read = |suffix| std::fs::read_to_string(file.with_added_extension(suffix)).unwrap();
        assert_eq!(["unreadable", "unreadable-2"].map(read), ["first", "second"]);
    }
}
