//! Certificate policies (RFC 5280, section 6.1).
//!
//! etcd accepts any policy, so a chain fails only if a CA requires one and none remains. That needs no policy tree, only the set of
//! policies that its deepest level expects.

use std::collections::BTreeSet;

use x509_parser::prelude::ParsedExtension;

use super::Certificate;
use super::certificate::{content, elements};

/// The OID 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0];

/// The policy extensions of a certificate. Each number says how many more certificates may follow before its rule applies.
#[derive(Debug, Clone, Default)]
pub(super) struct Policies {
    list: BTreeSet<Vec<u8>>,
    /// From the issuer's policy to the subject's.
    mappings: Vec<[Vec<u8>; 2]>,
    require_explicit: Option<u32>,
    inhibit_mapping: Option<u32>,
    inhibit_any: Option<u32>,
}

impl Policies {
    /// Decodes the extension `certificatePolicies`. Like Go, it does not look at the qualifiers.
    pub(super) fn decode_list(&mut self, der: &[u8]) -> Option<()> {
        elements(der)?.into_iter().try_for_each(|policy| {
            self.list.insert(content(content(policy)?)?.to_vec()).then_some(())
        })
    }

    /// Returns false unless this is one of the other policy extensions.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the caller handles the others")]
    pub(super) fn add(&mut self, extension: &ParsedExtension<'_>) -> bool {
        match extension {
            ParsedExtension::PolicyMappings(found) => {
                let pairs = found
                    .mappings
                    .iter()
                    .map(|pair| [&pair.issuer_domain_policy, &pair.subject_domain_policy]);
                self.mappings = pairs.map(|pair| pair.map(|oid| oid.as_bytes().to_vec())).collect();
            }
            ParsedExtension::PolicyConstraints(found) => {
                (self.require_explicit, self.inhibit_mapping) =
                    (found.require_explicit_policy, found.inhibit_policy_mapping);
            }
            ParsedExtension::InhibitAnyPolicy(found) => self.inhibit_any = Some(found.skip_certs),
            _ => return false,
        }
        true
    }

    /// Returns the policies of this certificate that its issuer expects.
    fn valid<'p>(&'p self, expected: BTreeSet<&'p [u8]>, allows_any: bool) -> BTreeSet<&'p [u8]> {
        let own = self.list.iter().map(Vec::as_slice);
        let mut valid: BTreeSet<_> = own
            .filter(|policy| {
                *policy != ANY && (expected.contains(policy) || expected.contains(ANY))
            })
            .collect();
        if allows_any && self.list.contains(ANY) {
            valid.extend(expected);
        }
        valid
    }

    /// Returns the policies that this CA expects of the next certificate.
    fn expected<'p>(
        &'p self,
        valid: &BTreeSet<&'p [u8]>,
        allows_mapping: bool,
    ) -> BTreeSet<&'p [u8]> {
        let unmapped = valid
            .iter()
            .copied()
            .filter(|policy| self.mappings.iter().all(|[from, _]| from != policy));
        let mapped = self.mappings.iter().filter(|[from, _]| {
            allows_mapping && (valid.contains(&from[..]) || valid.contains(ANY))
        });
        unmapped.chain(mapped.map(|[_, to]| &to[..])).collect()
    }
}

/// `chain` runs from the leaf to the trusted certificate, whose policies do not count.
pub(super) fn are_satisfied(chain: &[&Certificate]) -> bool {
    let [leaf, intermediates @ .., _] = chain else { return true };
    let (mut expected, mut has_lists) = (BTreeSet::from([ANY]), true);
    let [mut until_explicit, mut until_no_mapping, mut until_no_any] = [u32::MAX; 3];
    for ca in intermediates.iter().rev() {
        let own = &ca.extensions.policies;
        has_lists &= !own.list.is_empty();
        if has_lists
            && until_no_mapping > 0
            && own.mappings.iter().flatten().any(|policy| policy == ANY)
        {
            return false;
        }
        expected = own.expected(
            &own.valid(expected, until_no_any > 0 || ca.is_self_issued()),
            until_no_mapping > 0,
        );
        let counters = [
            (&mut until_explicit, own.require_explicit),
            (&mut until_no_mapping, own.inhibit_mapping),
            (&mut until_no_any, own.inhibit_any),
        ];
        for (counter, limit) in counters {
            *counter = counter
                .saturating_sub((!ca.is_self_issued()).into())
                .min(limit.unwrap_or(u32::MAX));
        }
    }
    let own = &leaf.extensions.policies;
    let is_required = until_explicit <= 1 || own.require_explicit == Some(0);
    !is_required || !own.valid(expected, until_no_any > 0).is_empty()
}
