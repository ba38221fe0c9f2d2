//! The files in `member` that say how a member may start. The start, `etcdctl doctor` and `etcdutl check data` all ask [`StartFiles`].
//!
//! | File | Written by | Field |
//! | --- | --- | --- |
//! | `auto-join` | the member, while it joins, and when it is removed | [`StartFiles::progress`] |
//! | `JOIN`, `RESET` | `etcdutl reset` | [`StartFiles::reset`] |
//! | `RECOVERED` | a recovery or a restore in place | [`StartFiles::recovered`] |
//! | `SUPERSEDED` | the member, when it gives way to a [rival](super::Rival) | [`StartFiles::superseded`] |
//!
//! A file that cannot be read forbids the start, because it may be the one that forbids a bootstrap.

use std::io;

use address::Url;
use backend::OwnFile;
use serde::{Deserialize, Serialize};

use super::{Guard, Recovered};

/// The content of those files.
#[derive(Debug, Clone, Default)]
pub struct StartFiles {
    /// The unfinished work of `--auto-join`.
    pub progress: Option<Progress>,
    /// The guard that a reset has left.
    pub reset: Option<Guard>,
    /// The members that the guard lists.
    pub to_join: Vec<(String, Vec<Url>)>,
    /// The record of the recovery or restore that has created the data.
    pub recovered: Option<Recovered>,
    /// The message with which the member has given way.
    pub superseded: Option<String>,
}

/// Unfinished work of `--auto-join`, or the end of the membership. A voter has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "state")]
pub enum Progress {
    /// The member bootstraps a cluster.
    Bootstrapping {
        /// The cluster's token.
        token: String,
    },
    /// The member has added itself, and is not promoted yet.
    Learner {
        /// Its ID.
        id: u64,
        /// Whether it has removed its predecessor.
        #[serde(default)]
        is_replacement: bool,
    },
    /// The member has stopped as removed.
    Removed {
        /// Whether its cluster has said so. retcd 0.4 does not write this field, and took a status 403 from any server for a removal.
        #[serde(default)]
        is_confirmed: bool,
    },
}

impl Progress {
    /// The member was removed from its cluster.
    pub const REMOVED: Self = Self::Removed { is_confirmed: true };
}

/// Why a member does not simply start with its data and its settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum Hindrance {
    #[error("an earlier start has found: {0}")]
    Superseded(String),
    #[error("cannot read member/{file}: {why}")]
    Unreadable { file: &'static str, why: String },
    #[error("member/{file} is damaged: {why}. Delete the file, or run `etcdutl reset`")]
    Damaged { file: &'static str, why: String },
    #[error(
        "the member was removed from its cluster. To join again, run `etcdutl reset`, or start it with --auto-join-after-removal"
    )]
    Removed,
    #[error("the member was reset, so it needs a running cluster to join")]
    Reset,
}

impl StartFiles {
    /// Parses the files. `read` returns the content of the file with this name in `member`.
    pub fn read(read: impl Fn(&str) -> io::Result<Vec<u8>>) -> Result<Self, Hindrance> {
        let text = |file: OwnFile| match read(file.name()) {
            Ok(content) => Ok(Some(String::from_utf8_lossy(&content).trim().to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Hindrance::Unreadable { file: file.name(), why: error.to_string() }),
        };
        let mut files = Self { superseded: text(OwnFile::Superseded)?, ..Self::default() };
        if let Some(json) = text(OwnFile::AutoJoin)? {
            files.progress = Some(parsed(OwnFile::AutoJoin, serde_json::from_str(&json))?);
        }
        if let Some(json) = text(OwnFile::Recovered)? {
            files.recovered = Some(parsed(OwnFile::Recovered, serde_json::from_str(&json))?);
        }
        for guard in [Guard::AddByHand, Guard::Join] {
            if let Some(list) = text(guard.file())? {
                files.reset = Some(guard);
                files.to_join = parsed(guard.file(), address::parse_initial_cluster(&list))?;
            }
        }
        Ok(files)
    }

    /// Fails with the gravest hindrance.
    pub fn check(&self) -> Result<(), Hindrance> {
        if let Some(message) = &self.superseded {
            Err(Hindrance::Superseded(message.clone()))
        } else if self.progress == Some(Progress::REMOVED) {
            Err(Hindrance::Removed)
        } else if self.reset.is_some() {
            Err(Hindrance::Reset)
        } else {
            Ok(())
        }
    }
}

impl Hindrance {
    /// Returns whether the member exits at once, whatever its settings.
    #[must_use]
    pub fn forbids_start(&self) -> bool {
        match self {
            Self::Superseded(_) | Self::Unreadable { .. } | Self::Damaged { .. } => true,
            Self::Removed | Self::Reset => false,
        }
    }
}

fn parsed<T>(file: OwnFile, result: Result<T, impl ToString>) -> Result<T, Hindrance> {
    result.map_err(|error| Hindrance::Damaged { file: file.name(), why: error.to_string() })
}
