//! Background tasks that run as long as the member: lease expiry, auto-compaction, corruption checks, the cluster version,
//! leader priorities, backups, automatic defragmentation, scrubbing, warnings about open files and old etcd releases, and the detection of stalled disks.
//!
//! A task decides when to act. Work that a client can request too is in [`crate::ops`].

pub(crate) mod auto_defrag;
pub(crate) mod auto_promote;
pub(crate) mod backup;
pub(crate) mod cluster_version;
pub(crate) mod compactor;
pub(crate) mod corruption;
pub(crate) mod descriptors;
pub(crate) mod history;
pub(crate) mod leader_priority;
pub(crate) mod lease_expiry;
pub(crate) mod old_patch_versions;
mod peer_jobs;
mod peer_versions;
pub(crate) mod pre_3_5_members;
pub(crate) mod scrub;
pub(crate) mod stall;
pub(crate) mod v2_expiry;
