//! The certificates of a cluster, for `etcdutl pki`.
//!
//! ```text
//!  Pki ──► `state`: who has which certificates ──► `issue`, `settings`: new files in memory ──► `folder`: one transaction
//!  renew_files: certificates that other tools made        check: handshakes between the settings of members and clients
//! ```
//!
//! A [`Pki`] is a locked folder with two CAs, one for peers and one for clients. Below it, each member and client has a folder with
//! all that its machine needs, and no CA key.
//!
//! Invariants
//! - no key is deleted or replaced, except that of a revoked holder whose name is used again;
//! - a renewal keeps the key, so a machine never has a certificate with the wrong key;
//! - a renewal keeps the serial number, so a revocation covers all certificates of a key, even those that a backup does not know;
//! - a command that fails before its commit changes nothing, and the next command completes a commit that a crash has interrupted.

mod check;
mod commands;
mod folder;
mod issue;
mod party;
mod renew_files;
mod settings;
mod state;

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

pub use check::{Finding, check};
pub use commands::{ClientOptions, InitOptions, Pki, Row};
pub use launch::Outcome;
pub use party::Party;
pub use renew_files::renew_files;
pub use state::Step;

/// New certificates are valid from this long ago, for clocks that differ.
const BACKDATING_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * 3600;

/// Reasons why a command fails.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments do not fit each other or the files.
    #[error("{0}")]
    Refused(String),
    /// A file operation failed.
    #[error("{action} {path}: {}", gotext::system_error(source))]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file.
        path: String,
        /// The reason.
        source: std::io::Error,
    },
    /// A file with settings cannot be read.
    #[error(transparent)]
    Settings(#[from] launch::Error),
    /// A certificate or key cannot be read.
    #[error(transparent)]
    Read(#[from] tls::Error),
    /// A certificate or key cannot be created.
    #[error("create a certificate: {0}")]
    Create(#[from] rcgen::Error),
}

fn refuse<T>(reason: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(reason.into()))
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |source| Error::Io { action, path: path.clone(), source }
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed()
}

/// Formats a Unix time of a certificate.
#[must_use]
pub fn format_time(seconds: i64) -> String {
    gotext::format_time(Duration::from_secs(seconds.try_into().unwrap_or_default()))
}
