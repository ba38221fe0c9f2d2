//! Settings of `--auto-join`, with which a member without data joins the running cluster by itself.

use std::fmt;
use std::path::PathBuf;

use super::Config;

/// When the member joins, and with which credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoJoin {
    /// Whether the first member of the initial cluster bootstraps if no member has data.
    pub may_bootstrap: bool,
    /// Whether a member that was removed moves its data aside and joins again at its next start.
    pub after_removal: bool,
    /// Names of the members that may add themselves; empty for all.
    pub only: Vec<String>,
    /// The user who changes the membership, if there is a password.
    pub user: String,
    /// That user's password.
    pub password: Option<JoinPassword>,
    /// The client certificate; `None` for the member's own.
    pub certificate: Option<tls::Pair>,
    /// CA file for the client URLs of the other members; `None` for the member's own.
    pub trusted_ca: Option<PathBuf>,
}

/// The source of a password.
#[derive(Clone, PartialEq, Eq)]
pub enum JoinPassword {
    /// A file that is read at each login. Line ends after the password are ignored.
    File(PathBuf),
    /// The password itself.
    Text(String),
}

/// Omits the password.
impl fmt::Debug for JoinPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::Text(_) => f.write_str("Text(***)"),
        }
    }
}

impl AutoJoin {
    /// Checks that this member may add itself. Its entry must be spelled like its advertised URLs, since names may not resolve yet.
    #[doc(hidden)]
    pub fn check_member(&self, config: &Config) -> Result<(), String> {
        let Config { name, initial_cluster, initial_advertise_peer_urls: advertised, .. } = config;
        if !self.only.is_empty() && !self.only.contains(name) {
            return Err(format!(
                "{name} does not join, because --auto-join-only names only {}",
                self.only.join(",")
            ));
        }
        address::check_initial_cluster(name, initial_cluster, None, |url| Ok(url.clone()))?;
        let own = initial_cluster.iter().filter(|(listed, _)| listed == name);
        let listed: Vec<_> = own.flat_map(|(_, urls)| urls).collect();
        if listed.len() != advertised.len() || !advertised.iter().all(|url| listed.contains(&url)) {
            return Err(format!(
                "the entry of {name} in --initial-cluster must be spelled exactly like --initial-advertise-peer-urls"
            ));
        }
        Ok(())
    }
}
