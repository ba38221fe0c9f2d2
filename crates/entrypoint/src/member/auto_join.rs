//! The container's settings for a member with `--auto-join`: its credentials, and the backup from which a new cluster starts.
//!
//! The `ETCD_RESTORE_` variables need `--auto-join`. Without it, nothing tells a new cluster from a lost volume.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};

use super::{Member, variable_of};

/// The beginning of the variables' names.
const PREFIX: &str = "ETCD_RESTORE_";
/// Flags of `etcdutl snapshot restore` that choose the point in time, and the key for it.
const POINT_FLAGS: [&str; 6] =
    ["to-revision", "to-time", "to-index", "allow-earlier", "chain", "identity"];
/// Its flags for S3. Their defaults are the member's `--backup-` flags.
const S3_FLAGS: [&str; 4] = ["s3-addressing-style", "s3-endpoint", "s3-endpoint-ca", "s3-region"];
/// For a snapshot file. A restore from a URL does this by default, so that clients notice it.
const BUMP: [&str; 2] = ["--bump-revision=1000000000", "--mark-compacted"];

/// The preparation of a member with `--auto-join`.
#[derive(Debug)]
pub(crate) struct AutoJoin {
    /// Arguments of `etcdutl snapshot restore` that name the backup, if a new cluster starts from one. An error concerns only the
    /// member that bootstraps.
    pub(crate) backup: Option<Result<Vec<String>>>,
    /// Variables that tell `etcd ask-peers` about that restore. It allows one from the member's own backup store.
    pub(crate) planned: Vec<(&'static str, String)>,
}

impl Member {
    /// Returns whether `--auto-join` is set.
    pub(crate) fn joins_automatically(&self) -> bool {
        self.is_on("auto-join")
    }

    /// Makes this member the only one in `--initial-cluster`, so that it bootstraps without asking again.
    pub(crate) fn bootstrap_alone(&mut self) {
        let Some(cluster) = self.value("initial-cluster") else { return };
        let own = format!("{}=", self.value("name").unwrap_or("default"));
        let entries = cluster.split(',').map(str::trim).filter(|entry| entry.starts_with(&own));
        let entries = entries.collect::<Vec<_>>().join(",");
        self.override_flag("initial-cluster", &entries);
    }

    /// Passes root's password on to `--auto-join`, and reads the `ETCD_RESTORE_` variables, which etcd does not know.
    pub(super) fn read_auto_join(&mut self, password_file: Option<String>) -> Result<AutoJoin> {
        let own_login = ["auto-join-user", "auto-join-password", "auto-join-password-file"];
        let has_own_login = self.value(own_login[0]).is_some_and(|user| user != "root")
            || own_login[1..].iter().any(|flag| self.value(flag).is_some());
        if let Some(password) = self.root_password.clone().filter(|_| !has_own_login) {
            match password_file.filter(|path| !path.is_empty()) {
                Some(path) => self.set_default("auto-join-password-file", &path),
                None => self.set_default("auto-join-password", &password),
            }
        }
        let mut backup = self.backup_arguments()?;
        let planned = self.planned_restore();
        let flags = ["url", "s3-instance-credentials"].iter().chain(&POINT_FLAGS).chain(&S3_FLAGS);
        let known: Vec<_> = flags.map(|flag| variable_of(&format!("restore-{flag}"))).collect();
        let names = self.variables.keys().filter(|name| name.starts_with(PREFIX));
        for name in names.cloned().collect::<Vec<_>>() {
            // Kubernetes injects these for a Service named etcd-restore.
            let is_service_link = name.contains("_PORT") || name.ends_with("_SERVICE_HOST");
            if !known.contains(&name) && !is_service_link {
                let note = format!(
                    "{name} is unknown: the variables of a restore are {}",
                    known.join(", ")
                );
                // The cluster would start empty, or at another point.
                backup = Some(Err(anyhow!("{note}")));
                self.notes.push(note);
            }
            self.remove(&name);
        }
        Ok(AutoJoin { backup, planned })
    }

    fn planned_restore(&self) -> Vec<(&'static str, String)> {
        let mut planned = Vec::new();
        // At another server, the same URL is another store.
        let endpoint = self.text("ETCD_RESTORE_S3_ENDPOINT");
        if endpoint.is_some() && endpoint != self.value("backup-s3-endpoint") {
            return planned;
        }
        let named = |name, source| self.text(source).map(|value| (name, value.to_owned()));
        planned.extend(named("RETCD_PLANNED_RESTORE_URL", "ETCD_RESTORE_URL"));
        // Indexes begin again after a restore, so an index that has stayed set can fit a newer chain. That chain then proves nothing.
        if self.text("ETCD_RESTORE_TO_INDEX").is_none() {
            planned.extend(named("RETCD_PLANNED_RESTORE_CHAIN", "ETCD_RESTORE_CHAIN"));
        }
        planned
    }

    fn backup_arguments(&self) -> Result<Option<Result<Vec<String>>>> {
        let given = |flag: &str| self.text(&variable_of(&format!("restore-{flag}")));
        let Some(url) = given("url") else {
            if !self.is_yes("ETCD_START_FROM_SNAPSHOT") {
                return Ok(None);
            }
            return Ok(Some(self.snapshot_path().map(|path| vec![path.display().to_string()])));
        };
        ensure!(
            !self.is_yes("ETCD_START_FROM_SNAPSHOT"),
            "set only one of ETCD_RESTORE_URL and ETCD_START_FROM_SNAPSHOT"
        );
        let mut arguments = vec![url.to_owned()];
        for flag in POINT_FLAGS {
            arguments.extend(given(flag).map(|value| format!("--{flag}={value}")));
        }
        if url.starts_with("s3://") {
            for flag in S3_FLAGS {
                let value = given(flag).or_else(|| self.value(&format!("backup-{flag}")));
                arguments.extend(value.map(|value| format!("--{flag}={value}")));
            }
            let flag = "s3-instance-credentials";
            if given(flag).map_or_else(|| self.is_on(&format!("backup-{flag}")), is_true) {
                arguments.push(format!("--{flag}"));
            }
        } else if Path::new(url).is_file() {
            arguments.extend(BUMP.map(str::to_owned));
        }
        Ok(Some(Ok(arguments)))
    }

    /// Returns a boolean flag of etcd. Unlike other flags, it does not take the next argument as its value.
    fn is_on(&self, flag: &str) -> bool {
        let given = self.arguments.iter().rev().find_map(|argument| {
            let name = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
            match name.strip_prefix(flag)? {
                "" => Some("true"),
                rest => rest.strip_prefix('='),
            }
        });
        given.or_else(|| self.text(&variable_of(flag))).is_some_and(is_true)
    }
}

/// Returns whether Go reads this text as true.
fn is_true(text: &str) -> bool {
    ["1", "t", "T", "true", "TRUE", "True"].contains(&text)
}
