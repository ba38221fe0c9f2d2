//! The second half of a start: the changes to the files, made only after all checks have passed.

use backend::UnfinishedInstall;
use bytes::Bytes;
use ids::{ClusterId, MemberId};
use machine::{Machine, Version};
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use raft_driver::Replica;
use wal::Wal;

use crate::{Dirs, Error, Member, Origin};

/// A member that has passed all checks. Its files are locked, and stay unchanged if this is dropped.
pub struct Prepared {
    pub(crate) metadata: Metadata,
    pub(crate) replica: Replica,
    pub(crate) machine: Machine,
    pub(crate) compaction: Option<mvcc::Compaction>,
    pub(crate) dirs: Dirs,
    pub(crate) snapshot_index: u64,
    pub(crate) backend: backend::Reader,
    pub(crate) origin: Origin,
    pub(crate) changes: Changes,
    pub(crate) seed: u64,
}

/// The changes that a start makes to the files.
pub(crate) enum Changes {
    /// Create the WAL.
    Create(wal::Options),
    /// Repair the files of a member that has run before.
    Repair(Box<Repairs>),
}

/// The repairs of a member that has run before.
pub(crate) struct Repairs {
    pub(crate) wal: wal::Unrepaired,
    /// Snapshot files that cannot be read, each with the reason.
    pub(crate) broken_snapshots: Vec<(String, String)>,
    pub(crate) install: Option<UnfinishedInstall>,
    /// Whether the applied index was moved to fit the WAL. It must be durable before the WAL gets new entries.
    pub(crate) commits_database: bool,
}

impl Prepared {
    /// Returns the etcd version that the member will emulate.
    #[must_use]
    pub fn version(&self) -> Version {
        self.machine.version()
    }

    /// Creates or repairs the files, and returns the open member.
    ///
    /// # Errors
    /// A file cannot be written. The start can be repeated.
    pub fn finish(self) -> Result<Member, Error> {
        let Self { metadata, dirs, mut origin, mut machine, .. } = self;
        backend::remove_leftovers(&dirs.snap)?;
        let mut wal = match self.changes {
            Changes::Create(options) => {
                let metadata = Bytes::from(metadata.encode_to_vec());
                Wal::create(&dirs.wal_parent, &dirs.wal_name, metadata, &options)?
            }
            Changes::Repair(repairs) => {
                if repairs.commits_database {
                    let job = machine.writer().take_commit();
                    job.expect("no other job was taken from this writer").run()?;
                }
                repairs.run(&dirs, &mut origin)?
            }
        };
        wal.enable_sync_markers(self.seed);
        Ok(Member {
            cluster_id: ClusterId(metadata.cluster_id),
            member_id: MemberId(metadata.node_id),
            replica: self.replica,
            machine,
            compaction: self.compaction,
            wal,
            dirs,
            snapshot_index: self.snapshot_index,
            backend: self.backend,
            origin,
        })
    }
}

impl Repairs {
    /// Makes the repairs, and records them in `origin`.
    fn run(self, dirs: &Dirs, origin: &mut Origin) -> Result<Wal, Error> {
        wal::snap::remove_leftovers(&dirs.snap)?;
        wal::snap::rename_broken(&dirs.snap, &self.broken_snapshots)?;
        // The WAL comes first: after a killed process, its record of the received snapshot may not be durable yet.
        let (mut wal, repair) = self.wal.repair()?;
        if let Some(install) = self.install {
            install.finish()?;
        }
        if let Origin::Restart(restart) = origin {
            restart.repair = repair;
            restart.broken_snapshots = self.broken_snapshots;
            if restart.forced.is_some() {
                wal.sync()?;
            }
        }
        wal::lost::clear(&dirs.wal_parent, &dirs.wal_name)?;
        Ok(wal)
    }
}
