//! Background tasks that run as long as the member: lease expiry, auto-compaction, corruption checks, the cluster version,
//! promotions and leadership transfers, backups, automatic defragmentation, scrubbing, warnings about open files and old etcd releases, stalled disks and full volumes.
//!
//! The tasks of the automatic features only collect facts and carry out the decisions of [`automation`].
//! Work that a client can request too is in [`crate::ops`]. Each task gets the `Server`.

mod aligned;
pub(crate) mod auto_defrag;
pub(crate) mod backup;
pub(crate) mod certificates;
pub(crate) mod cluster_version;
pub(crate) mod compactor;
pub(crate) mod corruption;
pub(crate) mod descriptors;
pub(crate) mod history;
pub(crate) mod lease_expiry;
pub(crate) mod old_patch_versions;
pub(crate) mod pre_3_5_members;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod stall;
pub(crate) mod supervisor;
pub(crate) mod v2_expiry;
