//! The checks. Each finding has its evidence and the command that fixes it.

mod backups;
mod consensus;
mod damage;
mod setup;
mod storage;

use std::time::Duration;

use serde::Serialize;

use crate::facts::{Facts, MemberInfo};

/// All that is known about a cluster.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Cluster {
    /// The members.
    pub members: Vec<Member>,
    /// The highest commit index at least a second before the facts were read. A member that has not applied it lags.
    pub committed_before: u64,
    /// Whether the members come from the metrics, which keep removed members and do not mark learners.
    pub is_list_guessed: bool,
}

/// A member of a [`Cluster`].
#[derive(Debug, Clone, Default, Serialize)]
pub struct Member {
    /// Its entry in the member list.
    #[serde(flatten)]
    pub info: MemberInfo,
    /// Its facts, if they could be read.
    pub facts: Option<Facts>,
    /// Why not.
    pub error: Option<String>,
}

impl Member {
    /// Returns the name, or the ID if it has none.
    #[must_use]
    pub fn label(&self) -> &str {
        if self.info.name.is_empty() { &self.info.id } else { &self.info.name }
    }

    /// Returns the start of an etcdctl command for this member.
    fn etcdctl(&self) -> String {
        match self.info.client_urls.first() {
            Some(url) => format!("etcdctl --endpoints {url}"),
            None => "etcdctl".to_owned(),
        }
    }
}

impl Cluster {
    /// Returns the members whose facts are known.
    fn known(&self) -> impl Iterator<Item = (&Member, &Facts)> {
        self.members.iter().filter_map(|member| Some((member, member.facts.as_ref()?)))
    }

    /// Returns the start of an etcdctl command for the cluster. Without an endpoint, it could reach another cluster.
    fn etcdctl(&self, avoided: Option<&Member>) -> String {
        let rank = |member: &&Member| {
            (
                member.info.client_urls.is_empty(),
                avoided.is_some_and(|avoided| avoided.info.id == member.info.id),
                member.info.is_learner,
            )
        };
        self.known()
            .map(|(member, _)| member)
            .min_by_key(rank)
            .map_or("etcdctl".to_owned(), Member::etcdctl)
    }

    fn replace_command(&self, member: &Member) -> String {
        format!(
            "{} member replace {} NAME --peer-urls URL",
            self.etcdctl(Some(member)),
            member.info.id
        )
    }

    fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.info.id == id)
    }
}

/// A kind of problem. Its name in JSON is stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "docs/doctor.md describes each check under its name")]
pub enum Check {
    NoQuorum,
    MemberDown,
    NoSpareMember,
    Alarm,
    Damage,
    SlowDisk,
    BrokenLink,
    SlowLink,
    LaggingMember,
    FrequentElections,
    Quota,
    NoCompaction,
    Fragmentation,
    Certificate,
    TlsFile,
    SharedCa,
    BackupProblem,
    StaleBackup,
    VersionMix,
    DifferentSettings,
}

impl Check {
    /// Returns its name in outputs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoQuorum => "no-quorum",
            Self::MemberDown => "member-down",
            Self::NoSpareMember => "no-spare-member",
            Self::Alarm => "alarm",
            Self::Damage => "damage",
            Self::SlowDisk => "slow-disk",
            Self::BrokenLink => "broken-link",
            Self::SlowLink => "slow-link",
            Self::LaggingMember => "lagging-member",
            Self::FrequentElections => "frequent-elections",
            Self::Quota => "quota",
            Self::NoCompaction => "no-compaction",
            Self::Fragmentation => "fragmentation",
            Self::Certificate => "certificate",
            Self::TlsFile => "tls-file",
            Self::SharedCa => "shared-ca",
            Self::BackupProblem => "backup-problem",
            Self::StaleBackup => "stale-backup",
            Self::VersionMix => "version-mix",
            Self::DifferentSettings => "different-settings",
        }
    }
}

impl Serialize for Check {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// How urgent a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The cluster works, but needs attention.
    Warning,
    /// Requests fail or data is at risk, now or very soon.
    Critical,
}

/// A problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Its kind.
    pub check: Check,
    /// How urgent it is.
    pub severity: Severity,
    /// The member at fault, if it is a single one.
    pub member: Option<String>,
    /// The problem, in a sentence.
    pub summary: String,
    /// The figures that show it.
    pub evidence: String,
    /// The fix, in words.
    pub advice: String,
    /// The command for that.
    pub command: String,
}

/// Something that could not be checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// The members that it concerns; empty for the whole cluster.
    pub members: Vec<String>,
    /// The skipped check, and the reason.
    pub reason: String,
}

/// The result of all checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// The problems, most urgent first.
    pub findings: Vec<Finding>,
    /// The limits of this diagnosis.
    pub unchecked: Vec<Unchecked>,
}

impl Diagnosis {
    /// Adds a finding. `fix` is the advice and its command.
    fn found(
        &mut self,
        (check, severity): (Check, Severity),
        member: Option<&Member>,
        summary: String,
        evidence: String,
        fix: (&str, String),
    ) {
        let member = member.map(|member| member.label().to_owned());
        let (advice, command) = (fix.0.to_owned(), fix.1);
        self.findings.push(Finding { check, severity, member, summary, evidence, advice, command });
    }

    /// Records what was not checked. Members with the same reason share an entry.
    pub fn skipped(&mut self, member: Option<&Member>, reason: &str) {
        let label = member.map(|member| member.label().to_owned());
        match self.unchecked.iter_mut().find(|known| known.reason == reason) {
            Some(known) => known.members.extend(label),
            None => self.unchecked.push(Unchecked {
                members: label.into_iter().collect(),
                reason: reason.to_owned(),
            }),
        }
    }
}

/// Runs all checks.
#[must_use]
pub fn diagnose(cluster: &Cluster) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    consensus::check(cluster, &mut diagnosis);
    damage::check(cluster, &mut diagnosis);
    storage::check(cluster, &mut diagnosis);
    backups::check(cluster, &mut diagnosis);
    setup::check(cluster, &mut diagnosis);
    diagnosis.findings.sort_by_key(|finding| (std::cmp::Reverse(finding.severity), finding.check));
    diagnosis
}

/// Formats a duration with one unit.
fn span(seconds: f64) -> String {
    match Duration::try_from_secs_f64(seconds).unwrap_or_default().as_secs() {
        0..2 => format!("{:.0} ms", seconds * 1e3),
        whole @ 2..120 => format!("{whole} s"),
        whole @ 120..7200 => format!("{} minutes", whole / 60),
        whole @ 7200..172_800 => format!("{} hours", whole / 3600),
        whole => format!("{} days", whole / 86_400),
    }
}

fn labels<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    members.into_iter().map(Member::label).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
