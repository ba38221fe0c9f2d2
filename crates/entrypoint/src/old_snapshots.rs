//! Keeps a scheduled job from replacing a snapshot file with an older state.
//!
//! A cluster that has lost its volumes starts empty and is ready, and its jobs go on. They would then overwrite or delete the only copies
//! of the data. So a file whose revision is ahead of the cluster's gets another name, which no job touches.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The variable with which retcd's chart names the file that the command is about to replace.
pub(crate) const REPLACED_FILE: &str = "RETCD_CHART_REPLACES";

/// Returns the revision of the first endpoint. `etcdctl` has the endpoints and the credentials.
pub(crate) fn cluster_revision(mut etcdctl: Command) -> Result<i64> {
    let status = json_output(etcdctl.args(["endpoint", "status"]))?;
    status[0]["Status"]["header"]["revision"].as_i64().context("etcdctl printed no revision")
}

/// Returns the revision of a snapshot.
pub(crate) fn file_revision(path: &Path) -> Result<i64> {
    let status = json_output(Command::new("etcdutl").args(["snapshot", "status"]).arg(path))?;
    status["revision"].as_i64().context("etcdutl printed no revision")
}

/// Renames the file if it is a snapshot with a higher revision than this one. Returns whether it did.
pub(crate) fn keep_if_ahead(path: &Path, revision: i64) -> Result<bool> {
    let found = match file_revision(path) {
        Ok(found) if found > revision => found,
        Ok(_) => return Ok(false),
        // Otherwise a damaged file would stop all further snapshots.
        Err(error) => {
            eprintln!("entrypoint: cannot check the revision of {}: {error:#}", path.display());
            return Ok(false);
        }
    };
    let kept = path.with_added_extension(format!("revision-{found}"));
    std::fs::rename(path, &kept).with_context(|| format!("rename {}", path.display()))?;
    eprintln!(
        "entrypoint: the cluster is at revision {revision}, but {} has revision {found}. The cluster was restored or has lost its data, \
         so that file is kept as {}. Delete it when you no longer need it",
        path.display(),
        kept.display()
    );
    Ok(true)
}

fn json_output(command: &mut Command) -> Result<Value> {
    let program = command.get_program().display().to_string();
    command.arg("--write-out=json").stdin(Stdio::null());
    let output = command.output().with_context(|| format!("run {program}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", said.lines().last().unwrap_or("no output"));
    serde_json::from_slice(&output.stdout).with_context(|| format!("read the output of {program}"))
}
