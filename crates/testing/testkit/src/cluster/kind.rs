//! The program that a member runs.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::{embed, programs};

/// Name of the programs that cargo builds here.
const OURS: &str = "ours";

/// A server program and its name in reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kind {
    /// `real`, `ours`, `etcd-3.6`, `ours-3.6` and the like, or the path that was given.
    pub label: String,
    /// The server.
    pub etcd: PathBuf,
    /// The etcd version that it emulates (ours only).
    pub emulated: Option<String>,
}

impl Kind {
    /// Parses `real` (Debian's etcd), `ours`, `ours-VERSION` (which emulates that version of etcd), `etcd-3.5`, `etcd-3.6`
    /// and `etcd-3.7` (see [`embed`]), or the path of a server program.
    pub fn parse(text: &str) -> Result<Self> {
        let emulated = text.strip_prefix(OURS).and_then(|rest| rest.strip_prefix('-'));
        let etcd = match text {
            "real" => {
                programs::real()
                    .context("real etcd absent: run `testkit fetch-etcd`, or set RETCD_REAL_ETCD")?
                    .etcd
            }
            text if text == OURS || emulated.is_some() => programs::ours()?.etcd,
            name => match embed::VERSIONS.iter().find(|version| name == embed::label(version)) {
                Some(version) => embed::find(version).with_context(|| embed::absent(version))?,
                None => PathBuf::from(name),
            },
        };
        ensure!(etcd.is_file(), "no program {}", etcd.display());
        Ok(Self { label: text.to_owned(), etcd, emulated: emulated.map(str::to_owned) })
    }

    /// Returns true if members of this kind sometimes end leases early after they were deposed as leader.
    pub fn is_careless_with_leases(&self) -> bool {
        !self.is_ours()
    }

    /// Returns true if a watch at a future revision can get earlier events after the member has received a snapshot. Debian's etcd
    /// 3.5.16 does that (etcd-io/etcd#20221).
    pub(crate) fn may_rewind_future_watches(&self) -> bool {
        self.label == "real"
    }

    /// Returns true if members of this kind sometimes use an outdated row of a user, unless they commit after each
    /// write. The read buffer of 3.5 looks one row beyond its end, where a row from before a commit may be left
    /// (`bucketBuffer.Range` in `server/mvcc/backend/tx_buffer.go`).
    pub(crate) fn may_see_old_users(&self) -> bool {
        !self.is_ours() && !self.is_newer()
    }

    pub(super) fn is_ours(&self) -> bool {
        self.label == OURS || self.emulated.is_some()
    }

    /// Returns true for etcd, whose cancelled `Lock` and `Campaign` calls can delete the key of a repeated call.
    pub(super) fn is_careless_with_locks(&self) -> bool {
        self.label == "real"
            || embed::VERSIONS.iter().any(|version| self.label == embed::label(version))
    }

    /// Whether it is etcd 3.6 or later.
    fn is_newer(&self) -> bool {
        embed::NEWER.iter().any(|version| self.label == embed::label(version))
    }

    /// Whether it serves RangeStream, which came with etcd 3.7.
    pub(crate) fn has_range_stream(&self) -> bool {
        self.label == embed::label("3.7") || self.emulated.as_deref() == Some("3.7")
    }

    /// The flag that sets the emulated version, if there is one.
    pub(crate) fn emulation_flag(&self) -> Option<String> {
        self.emulated.as_ref().map(|version| format!("--emulated-version={version}"))
    }

    /// Spells a flag for this kind: etcd 3.6 and later have dropped the prefix `experimental-`.
    pub(crate) fn flag(&self, flag: &str) -> String {
        match flag.strip_prefix("--experimental-") {
            Some(name) if self.is_newer() => format!("--{name}"),
            Some(_) | None => flag.to_owned(),
        }
    }

    /// Parses a comma-separated list with a kind for each member.
    pub fn parse_list(text: &str) -> Result<Vec<Self>> {
        text.split(',').map(|part| Self::parse(part.trim())).collect()
    }
}
