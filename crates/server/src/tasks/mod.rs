//! Background tasks that run as long as the member: auto-compaction, corruption checks, the cluster version, a warning
//! about open files, and the detection of stalled disks.

pub(crate) mod cluster_version;
pub(crate) mod compactor;
pub(crate) mod corruption;
pub(crate) mod descriptors;
pub(crate) mod stall;
pub(crate) mod v2_expiry;
