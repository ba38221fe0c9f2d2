//! The rule for a WAL that has lost records: the member may have forgotten a vote or an acknowledged entry, so it does not start.
//!
//! The exception is a hole that etcd would truncate, if no other member has a better copy.

use proto::raftpb::SnapshotMetadata;
use wal::{Recovered, Unrepaired};

use crate::{Dirs, Error, Options, standalone};

impl Error {
    /// Returns whether the WAL is damaged or outdated. The member can only come back under a new ID.
    #[must_use]
    pub fn is_wal_damaged(&self) -> bool {
        matches!(self, Self::Log(error) if error.is_damage())
            || matches!(
                self,
                Self::LogBehindDatabase { .. }
                    | Self::LogOutdated { .. }
                    | Self::EntryReplaced { .. }
                    | Self::Raft(raft::ConfigError::CommitOutOfRange { .. })
            )
    }
}

/// Fails if the WAL, which ends at `last`, still [lacks acknowledged entries](wal::lost). etcd may have received them since.
pub(crate) fn check_not_outdated(dirs: &Dirs, last: u64, options: &Options) -> Result<(), Error> {
    let acknowledged = wal::lost::index(&dirs.wal_parent, &dirs.wal_name)?;
    if last < acknowledged && !options.force_new_cluster {
        let path = dirs.wal_path();
        return Err(Error::LogOutdated { path, last, acknowledged });
    }
    Ok(())
}

/// Fails if the WAL ends at a hole, unless the member continues alone and reuses no applied index. Then returns its description.
pub(crate) fn check_hole(
    wal: &mut Unrepaired,
    own: u64,
    Recovered { entries, hard_state, .. }: &Recovered,
    snapshot: &SnapshotMetadata,
    applied: u64,
    options: &Options,
) -> Result<Option<String>, Error> {
    let Some(hole) = wal.take_hole() else { return Ok(None) };
    let (last, term) =
        entries.last().map_or((snapshot.index, snapshot.term), |last| (last.index, last.term));
    let commit = hard_state.commit.max(applied);
    let (members, _) = standalone::committed(own, &snapshot.conf_state, entries, commit)?;
    // In term 1, the hole may hide the bootstrap entries of other members.
    let is_alone = term > 1 && members.is_only_member(own);
    match applied <= last && (is_alone || options.force_new_cluster) {
        true => Ok(Some(hole.to_string())),
        false => Err(hole.into()),
    }
}
