//! Decides whether two members with the same cluster ID continue the same data.
//!
//! A plain `snapshot restore` keeps the IDs, and begins the raft log again. Raft then takes equal indexes and terms for equal data. So each
//! member keeps a [`Record`] of where its own data came from, and of what each peer has said about its data. Every raft request carries a
//! [`Claim`], and the receiver [compares](Claim::check) it with its own. Both members get the same result, so no message passes in either
//! direction. The member without a quorum never serves, and keeps its data.
//!
//! Example: A, B and C have run together. A and B are restored while C is off.
//!
//! | C starts with | The conflict |
//! | --- | --- |
//! | its old data | C knows A with another [`Source`] |
//! | its old data, which only etcd has run | A was restored with C among the members, has not met C since, and C does not claim a restore |
//! | data from another file | the hashes of the restored data differ |
//! | data from the same file, by any tool | none |
//! | no data, to join | none |
//!
//! A member writes its source at its first start, so the tool that has restored it does not matter. etcd and earlier releases make no claim,
//! and are always admitted. A peer that has met such a member also admits it later, when it runs this release without a record.
//!
//! A member's status has its whole record, so that `etcdctl doctor` and `etcdutl reset` [get the same result](Record::conflict_with).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::MemberStatus;

/// Where the data of a member came from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The member has bootstrapped, or its first start was with another program.
    #[default]
    Other,
    /// A leader has sent all of it.
    Joined,
    /// A restore.
    Restored {
        /// A hash of the restored data.
        hash: u64,
        /// A random number, which tells two restores of one file apart.
        id: u64,
    },
}

impl Source {
    fn restored_hash(self) -> Option<u64> {
        match self {
            Self::Restored { hash, .. } => Some(hash),
            Self::Other | Self::Joined => None,
        }
    }
}

/// The content of `member/ORIGIN`. Members of different releases read it as JSON: add fields, and never change one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    source: Source,
    /// The other members of the restore that this member has not met since.
    awaited: BTreeSet<u64>,
    /// The source that each peer has claimed last.
    peers: BTreeMap<u64, Source>,
}

impl Record {
    /// Returns the record of a member that gets all its data from a leader.
    #[must_use]
    pub fn joined() -> Self {
        Self { source: Source::Joined, ..Self::default() }
    }

    /// Returns the record of a member that was restored, and has these peers. See [`Source::Restored`].
    #[must_use]
    pub fn restored(hash: u64, id: u64, peers: BTreeSet<u64>) -> Self {
        Self { source: Source::Restored { hash, id }, awaited: peers, ..Self::default() }
    }

    /// Returns whether this member has neither joined nor been restored.
    #[must_use]
    pub fn has_no_source(&self) -> bool {
        self.source == Source::Other
    }

    /// Returns whether this member was restored from data with this hash.
    #[must_use]
    pub fn is_restore_of(&self, hash: u64) -> bool {
        self.source.restored_hash() == Some(hash)
    }

    /// Returns the claim for one peer.
    #[must_use]
    pub fn claim(&self, peer: u64) -> Claim {
        // A member that has joined takes the hash of its peers. Otherwise it could lead members that refuse each other.
        let mut sources = std::iter::once(&self.source).chain(self.peers.values());
        Claim {
            source: self.source,
            restored_hash: sources.find_map(|source| source.restored_hash()),
            known: self.peers.get(&peer).copied(),
            awaits: self.awaited.contains(&peer),
        }
    }

    /// Returns why this member, whose ID is `own_id`, and the member with this status refuse each other, if they do. The two must have the
    /// same cluster ID.
    #[must_use]
    pub fn conflict_with(&self, own_id: u64, peer: &MemberStatus) -> Option<Conflict> {
        let theirs = peer.origin.as_ref()?.claim(own_id);
        self.claim(peer.member_id?).check(&theirs).err()
    }

    /// Records a peer that was admitted, with its claim if it makes one. Returns whether the record has changed.
    pub fn meet(&mut self, peer: u64, claim: Option<&Claim>) -> bool {
        let was_awaited = self.awaited.remove(&peer);
        let Some(claim) = claim else { return was_awaited };
        let previous = self.peers.insert(peer, claim.source);
        was_awaited || previous != Some(claim.source)
    }
}

/// The part of a [`Record`] that concerns one peer. Members of different releases exchange it as JSON: add fields, and never change one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claim {
    /// The sender's source.
    source: Source,
    /// The hash of the restored data that the sender continues.
    restored_hash: Option<u64>,
    /// The source that the receiver has claimed last.
    known: Option<Source>,
    /// The receiver is a member of the sender's restore, and they have not met since.
    awaits: bool,
}

/// The reason why a member refuses a peer. Both log the text, in which the peer is the sender of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// Only the peer was restored.
    #[error("the sender was restored, and the receiver was left out of that restore")]
    OwnDataIsOld,
    /// Only this member was restored.
    #[error("the receiver was restored, and the sender was left out of that restore")]
    PeerDataIsOld,
    /// The restores had different data.
    #[error("the sender and the receiver were restored from different data")]
    DifferentRestores,
}

impl Claim {
    /// Compares this member's claim with that of the peer.
    ///
    /// # Errors
    /// The two must not exchange raft messages.
    pub fn check(&self, peer: &Self) -> Result<(), Conflict> {
        if self.is_left_out_by(peer) {
            return Err(Conflict::OwnDataIsOld);
        }
        if peer.is_left_out_by(self) {
            return Err(Conflict::PeerDataIsOld);
        }
        match (self.restored_hash, peer.restored_hash) {
            (Some(own), Some(theirs)) if own != theirs => Err(Conflict::DifferentRestores),
            _ => Ok(()),
        }
    }

    /// Returns whether the other member was restored, and this one has data from before that.
    fn is_left_out_by(&self, other: &Self) -> bool {
        let is_restored = matches!(other.source, Source::Restored { .. });
        let has_met_it_before = self.known.is_some_and(|known| known != other.source);
        // A member without a source has a hash once any restored member has admitted it.
        let has_missed_restore =
            other.awaits && self.source == Source::Other && self.restored_hash.is_none();
        is_restored && (has_met_it_before || has_missed_restore)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Connects the members 1 and 2. Returns the result at member 1, after checking that member 2 agrees.
    fn connect(first: &mut Record, second: &mut Record) -> Result<(), Conflict> {
        let (from_first, from_second) = (first.claim(2), second.claim(1));
        let result = from_first.check(&from_second);
        assert_eq!(result.is_ok(), from_second.check(&from_first).is_ok());
        if result.is_ok() {
            first.meet(2, Some(&from_second));
            second.meet(1, Some(&from_first));
        }
        result
    }

    fn restored(hash: u64, id: u64) -> Record {
        Record::restored(hash, id, BTreeSet::from([1, 2]))
    }

    #[test]
    fn restored_members_need_the_same_data() {
        let mut first = restored(7, 10);
        assert_eq!(connect(&mut first, &mut restored(8, 20)), Err(Conflict::DifferentRestores));
        let mut second = restored(7, 21);
        assert_eq!(connect(&mut first, &mut second), Ok(()));
        assert_eq!(connect(&mut first, &mut second), Ok(()));
    }

    #[test]
    fn member_that_was_left_out_is_refused_whatever_its_source() {
        for mut old in [Record::default(), Record::joined(), restored(7, 10)] {
            let mut peer = if old.is_restore_of(7) { restored(7, 20) } else { Record::default() };
            assert_eq!(connect(&mut old, &mut peer), Ok(()));
            assert_eq!(connect(&mut old, &mut restored(7, 21)), Err(Conflict::OwnDataIsOld));
        }
    }

    #[test]
    fn member_without_a_record_is_admitted_only_if_it_has_run_since_the_restore() {
        let mut first = restored(7, 10);
        assert_eq!(connect(&mut first, &mut Record::default()), Err(Conflict::PeerDataIsOld));
        assert!(first.meet(2, None) && !first.meet(2, None));
        let mut second = Record::default();
        assert_eq!(connect(&mut first, &mut second), Ok(()));
        assert_eq!(second.claim(3).check(&restored(7, 30).claim(2)), Ok(()));
    }

    #[test]
    fn member_that_joins_is_admitted_and_keeps_to_one_restore() {
        let mut joined = Record::joined();
        assert_eq!(connect(&mut restored(7, 10), &mut joined), Ok(()));
        let other = restored(8, 30).claim(2);
        assert_eq!(joined.claim(3).check(&other), Err(Conflict::DifferentRestores));
    }

    #[test]
    fn stored_record_never_changes_its_form() {
        let text =
            r#"{"source":{"restored":{"hash":7,"id":10}},"awaited":[1],"peers":{"2":"joined"}}"#;
        let mut record = restored(7, 10);
        assert_eq!(connect(&mut record, &mut Record::joined()), Ok(()));
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        assert_eq!(serde_json::from_str::<Record>(text).unwrap(), record);
    }
}
