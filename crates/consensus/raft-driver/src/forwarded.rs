//! Requests that this member has forwarded to a leader, and the proof that one of them is lost.
//!
//! A fenced proposal can only become an entry of the term for which it was sent. So it is lost if this member gets from there to a
//! committed entry of a later term, has skipped no entry, and has not seen it. `docs/dev/replication.md` has the whole argument.
//!
//! The caller proposes a lost request again, so each attempt is reported at most once. Forgetting a request is always safe: it times out.

use std::collections::BTreeMap;

use prost::Message as _;
use raft::{Entry, EntryId, EntryKind, SplitMix64, Term};

/// Most requests that are tracked. One that the network has lost stays until the next term, or until newer ones displace it.
const PENDING_MAX: usize = 65_536;

/// The forwarded proposals that are not committed yet.
#[derive(Debug)]
pub(crate) struct Forwarded {
    /// The term of each, by request id. A plain proposal has none, and is never proven lost.
    pending: BTreeMap<u64, Option<Term>>,
    last_committed: EntryId,
    last_sequence: u64,
}

impl Forwarded {
    pub(crate) fn new(seed: u64, last_committed: EntryId) -> Self {
        let last_sequence = SplitMix64::new(seed).next_u64();
        Self { pending: BTreeMap::new(), last_committed, last_sequence }
    }

    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.last_sequence = self.last_sequence.wrapping_add(1);
        self.last_sequence
    }

    /// Adds a request, with the term that it was fenced with.
    pub(crate) fn push(&mut self, data: &[u8], term: Option<Term>) {
        if self.pending.len() >= PENDING_MAX {
            self.pending.pop_first();
        }
        if let Some(id) = request_id(data) {
            self.pending.insert(id, term);
        }
    }

    pub(crate) fn contains(&self, request_id: u64) -> bool {
        self.pending.contains_key(&request_id)
    }

    /// Takes the next committed entry. Calls `lost` with the id of each request that it rules out.
    pub(crate) fn committed(&mut self, entry: &Entry, mut lost: impl FnMut(u64)) {
        let before = std::mem::replace(&mut self.last_committed, entry.id());
        if entry.index != before.index.next() {
            // A snapshot has replaced the entries in between.
            self.pending.clear();
        }
        if self.pending.is_empty() {
            return;
        }
        if let Some(id) = request_id_of(entry) {
            self.pending.remove(&id);
        }
        if entry.term > before.term {
            for (id, _) in
                self.pending.extract_if(.., |_, term| term.is_some_and(|term| term < entry.term))
            {
                lost(id);
            }
        }
    }

    /// Takes the entry of a proposal that never left this member. `term` is that of its message. Returns the id of its request, unless
    /// that was already reported as lost: the next attempt may be under way by now.
    pub(crate) fn not_sent(&mut self, entry: &Entry, term: Term) -> Option<u64> {
        let id = request_id_of(entry)?;
        let is_fenced = term != Term::ZERO;
        if is_fenced && self.pending.get(&id) != Some(&Some(term)) {
            return None;
        }
        self.pending.remove(&id);
        Some(id)
    }
}

/// The id fields of an `InternalRaftRequest`. Decoding skips the others. A v2 request and a `ConfChange` have their id in field 1 too.
#[derive(prost::Message)]
struct RequestIds {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "100")]
    header: Option<HeaderId>,
}

#[derive(prost::Message)]
struct HeaderId {
    #[prost(uint64, tag = "1")]
    id: u64,
}

fn request_id(data: &[u8]) -> Option<u64> {
    let ids = RequestIds::decode(data).ok()?;
    Some(ids.header.map_or(ids.id, |header| header.id))
}

fn request_id_of(entry: &Entry) -> Option<u64> {
    match entry.kind {
        EntryKind::Normal | EntryKind::ConfChange => request_id(&entry.data),
        EntryKind::ConfChangeV2 => None,
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::internal_raft_request::Request as Op;
    use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
    use raft::LogIndex;

    use super::*;

    fn entry(term: u64, index: u64, id: u64) -> Entry {
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id, username: "root".to_owned(), auth_revision: 4 }),
            request: Some(Op::Put(PutRequest { key: "key".into(), ..PutRequest::default() })),
            ..InternalRaftRequest::default()
        };
        let data = request.encode_to_vec().into();
        Entry { term: Term(term), index: LogIndex(index), ..Entry::normal(data) }
    }

    /// Forwards the requests 1 and 2 in term 2, and 3 in term 3. Entry 4 is committed.
    fn forwarded() -> Forwarded {
        let mut forwarded = Forwarded::new(7, entry(2, 4, 0).id());
        for (id, term) in [(1, 2), (2, 2), (3, 3)] {
            forwarded.push(&entry(0, 0, id).data, Some(Term(term)));
        }
        forwarded
    }

    fn lost_after(forwarded: &mut Forwarded, entry: &Entry) -> Vec<u64> {
        let mut lost = Vec::new();
        forwarded.committed(entry, |id| lost.push(id));
        lost
    }

    #[test]
    fn request_is_lost_when_a_later_term_is_committed_without_it() {
        let mut forwarded = forwarded();
        assert_eq!(lost_after(&mut forwarded, &entry(2, 5, 2)), [0; 0]);
        assert_eq!(lost_after(&mut forwarded, &entry(3, 6, 9)), [1]);
        assert_eq!(lost_after(&mut forwarded, &entry(4, 7, 9)), [3]);
    }

    #[test]
    fn plain_request_is_pending_until_it_is_committed_in_any_term() {
        let mut forwarded = Forwarded::new(7, entry(2, 4, 0).id());
        forwarded.push(&entry(0, 0, 1).data, None);
        assert_eq!(lost_after(&mut forwarded, &entry(3, 5, 9)), [0; 0]);
        assert!(forwarded.contains(1));
        assert_eq!(lost_after(&mut forwarded, &entry(3, 6, 1)), [0; 0]);
        assert!(!forwarded.contains(1));
    }

    #[test]
    fn request_that_a_snapshot_may_contain_is_not_lost() {
        assert_eq!(lost_after(&mut forwarded(), &entry(3, 6, 9)), [0; 0]);
    }

    #[test]
    fn attempt_that_is_both_lost_and_not_sent_is_reported_once() {
        let mut forwarded = forwarded();
        assert_eq!(forwarded.not_sent(&entry(0, 0, 1), Term(2)), Some(1));
        assert_eq!(lost_after(&mut forwarded, &entry(3, 5, 9)), [2]);
        forwarded.push(&entry(0, 0, 2).data, Some(Term(3)));
        assert_eq!(forwarded.not_sent(&entry(0, 0, 2), Term(2)), None);
        assert_eq!(forwarded.not_sent(&entry(0, 0, 8), Term::ZERO), Some(8), "a plain proposal");
    }
}
