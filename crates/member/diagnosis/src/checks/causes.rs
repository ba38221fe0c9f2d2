//! Groups findings by their cause. A full database, for example, gives a `quota` finding and an `alarm` finding for each member.

use std::cmp::Reverse;

use serde::Serialize;

use super::storage::NOSPACE;
use super::{Check, Finding};

/// A problem, with the findings that report it again for other members, or report its effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// The finding of the cause.
    #[serde(flatten)]
    pub first: Finding,
    /// The others, in the order of their fixes.
    pub related: Vec<Finding>,
}

/// Groups findings, with the most urgent cause first. A cause is as urgent as its worst effect.
#[must_use]
pub fn by_cause(mut findings: Vec<Finding>) -> Vec<Cause> {
    // Causes come before their effects.
    findings.sort_by_key(|finding| finding.check);
    let mut causes: Vec<Cause> = Vec::new();
    for finding in findings {
        match causes.iter_mut().find(|cause| explains(&cause.first, &finding)) {
            Some(cause) => {
                cause.first.severity = cause.first.severity.max(finding.severity);
                cause.related.push(finding);
            }
            None => causes.push(Cause { first: finding, related: Vec::new() }),
        }
    }
    causes.sort_by_key(|cause| Reverse(cause.first.severity));
    causes
}

fn explains(cause: &Finding, finding: &Finding) -> bool {
    let is_effect = if finding.check != Check::Alarm {
        effects(cause.check).contains(&finding.check)
    } else if finding.evidence.ends_with(NOSPACE) {
        [Check::DiskSpace, Check::Quota].contains(&cause.check)
    } else {
        cause.check == Check::Damage
    };
    is_effect || cause.check == finding.check
}

fn effects(check: Check) -> &'static [Check] {
    const EFFECTS: &[(Check, &[Check])] = &[
        (
            Check::NoQuorum,
            &[Check::MemberDown, Check::NoSpareMember, Check::BrokenLink, Check::LaggingMember],
        ),
        (
            Check::StuckMember,
            &[Check::NoSpareMember, Check::BrokenLink, Check::SlowDisk, Check::LaggingMember],
        ),
        (Check::MemberDown, &[Check::NoSpareMember]),
        (Check::Quota, &[Check::NoCompaction, Check::Fragmentation]),
        (Check::SlowDisk, &[Check::LaggingMember, Check::FrequentElections]),
        (Check::SlowLink, &[Check::LaggingMember, Check::FrequentElections]),
        (Check::BackupProblem, &[Check::StaleBackup]),
    ];
    EFFECTS.iter().find(|(cause, _)| *cause == check).map_or(&[], |(_, effects)| effects)
}
