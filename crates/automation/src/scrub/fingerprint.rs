//! Decides whether the other voters vouch for the data that neither the digest nor HashKV covers, before a repair copies it.

use serde::{Deserialize, Serialize};

/// A summary of a member's state after a linearizable read. Members of different releases exchange it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// Its revision.
    pub revision: i64,
    /// A hash of its users and roles.
    pub auth: [u8; 32],
    /// A hash of its leases.
    pub leases: [u8; 32],
}

/// The response of another voter to a request for its fingerprint.
#[derive(Debug, Clone)]
pub enum PeerFingerprint {
    /// It has responded.
    Known(Fingerprint),
    /// It runs etcd or an earlier release.
    Unsupported,
    /// The request has failed.
    Unreachable,
}

/// Returns true if most voters, apart from the damaged member, have responded and do not contradict the leader. The leader's own
/// fingerprints are from before and after the requests; a part that has changed in between cannot be compared.
#[must_use]
pub fn may_be_copied([before, after]: &[Fingerprint; 2], others: &[PeerFingerprint]) -> bool {
    let agrees = |other: &&PeerFingerprint| match other {
        PeerFingerprint::Known(other) => {
            (before.revision..=after.revision).contains(&other.revision)
                && (before.auth != after.auth || other.auth == after.auth)
                && (before.leases != after.leases || other.leases == after.leases)
        }
        PeerFingerprint::Unsupported => true,
        PeerFingerprint::Unreachable => false,
    };
    2 * others.iter().filter(agrees).count() >= others.len()
}

#[cfg(test)]
mod tests {
    use super::PeerFingerprint::{Known, Unreachable, Unsupported};
    use super::*;

    #[test]
    fn leader_is_copied_only_if_most_voters_have_its_revision_roles_and_leases() {
        const OWN: Fingerprint = Fingerprint { revision: 5, auth: [1; 32], leases: [1; 32] };
        let other_leases = Known(Fingerprint { leases: [2; 32], ..OWN });
        for other in [
            Unreachable,
            Known(Fingerprint { revision: 4, ..OWN }),
            Known(Fingerprint { auth: [2; 32], ..OWN }),
            other_leases.clone(),
        ] {
            assert!(may_be_copied(&[OWN, OWN], &[other.clone(), Known(OWN), Unsupported]));
            assert!(!may_be_copied(&[OWN, OWN], &[other]));
        }
        assert!(may_be_copied(&[OWN, Fingerprint { leases: [3; 32], ..OWN }], &[other_leases]));
    }
}
