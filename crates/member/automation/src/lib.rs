//! The decisions of the automatic features: facts and time in, actions with their reasons out.
//!
//! | Module | Decides | Carried out by |
//! | --- | --- | --- |
//! | [`fitness`] | whether a member is fit to vote, be promoted, lead or be copied from | the modules below |
//! | [`supervisor`] | promotions, leadership transfers, the source of a repair, the alarms of removed members | `server::tasks::supervisor` |
//! | [`scrub`] | what the hashes prove | `server::tasks::scrub` |
//! | [`repair`] | whether a damaged member asks for a repair | `server::tasks::repair` |
//! | [`join`] | whether a member without data bootstraps, joins or waits | `server::member::auto_join` |
//! | [`defrag`] | when a member defragments, and when it clears its NOSPACE alarm | `server::tasks::auto_defrag` |
//! | [`space`] | what follows from a shortage of disk space: a leadership transfer, the NOSPACE alarm, refusing clients | `server::tasks::space` |
//! | [`pre_stop`] | whether the member of a deleted pod may stop | `server::http::pre_stop`, and the hook in `entrypoint` |
//! | [`recovery`] | what a recovery, a restore in place and a reset do, and how members start afterwards | `etcdutl`, `server::member` |
//! | [`origin`] | whether two members continue the same data after a restore | `peer`, `server::member::origin` |
//! | [`releases`] | which releases of retcd are too old to work with | `server::member::old_peers`, `etcdutl` |
//! | [`reconfigure`] | the steps of `member replace` and `member shrink` | `etcdctl` |
//!
//! Members learn about each other from their [`MemberStatus`]. Nothing here is replicated, and a restart forgets all but the records of [`origin`] and [`recovery`].
//!
//! Invariants
//! - silence is no evidence: a removal, a promotion, a bootstrap and a quarantine each need responses that support it;
//! - facts may be out of date when their action is carried out, and two members may do the same job. Both must be harmless.

pub mod defrag;
pub mod fitness;
pub mod join;
mod leader_priority;
pub mod origin;
pub mod pre_stop;
mod promotion;
pub mod reconfigure;
pub mod recovery;
pub mod releases;
pub mod repair;
pub mod scrub;
pub mod space;
mod status;
pub mod supervisor;

pub use status::{MemberStatus, PeerStatus, Provenance, STATUS_PATH};
