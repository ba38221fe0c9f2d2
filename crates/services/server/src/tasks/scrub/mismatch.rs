//! Keeps the voters whose data differs from this member's in `member/MISMATCH`, so that a restart does not end the finding.

use std::collections::BTreeSet;
use std::io;

use backend::OwnFile;
use vfs::real::RealDir;

use crate::state::Server;

pub(super) struct Mismatch {
    pub(super) voters: BTreeSet<u64>,
    saved: BTreeSet<u64>,
}

impl Mismatch {
    /// Blocks.
    pub(super) fn load(server: &Server) -> Self {
        let read = || -> io::Result<BTreeSet<u64>> {
            let content = OwnFile::Mismatch.read(&*RealDir::open(server.config.member_dir())?)?;
            Ok(content.map(|json| serde_json::from_slice(&json)).transpose()?.unwrap_or_default())
        };
        let voters = read().inspect_err(|error| tracing::warn!(%error, "failed to read member/MISMATCH; the next scrub compares the members again")).unwrap_or_default();
        server.health.mismatch.set(!voters.is_empty());
        Self { saved: voters.clone(), voters }
    }

    pub(super) async fn save(&mut self, server: &Server) {
        if self.voters == self.saved {
            return;
        }
        let (dir, voters) = (server.config.member_dir(), self.voters.clone());
        let write = move || match voters.is_empty() {
            true => OwnFile::Mismatch.remove(&*RealDir::open(dir)?),
            false => {
                OwnFile::Mismatch.replace(&*RealDir::open(dir)?, &serde_json::to_vec(&voters)?)
            }
        };
        match tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => self.saved = self.voters.clone(),
            Err(error) => tracing::warn!(%error, "failed to update member/MISMATCH"),
        }
    }
}
