//! The checks. Each finding has its evidence and the command that fixes it.

mod agreement;
mod backups;
mod causes;
mod consensus;
mod damage;
mod network;
mod process;
mod restores;
mod setup;
mod storage;
mod unknown_peers;

use std::time::Duration;

pub use agreement::{diagnose_old_and_new, diagnose_split};
pub use causes::{Cause, by_cause};
use gotext::escape_controls;
use serde::Serialize;

use crate::command::Connection;
use crate::facts::{Facts, MemberInfo};

/// All that is known about a cluster.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Cluster {
    /// The members.
    pub members: Vec<Member>,
    /// The highest commit index at least a second before the facts were read. A member that has not applied it lags.
    pub committed_before: u64,
    /// The highest revision at that time, if it is known.
    pub revision_before: Option<i64>,
    /// Whether the members come from the metrics, which keep removed members and do not mark learners.
    pub is_list_guessed: bool,
    /// The caller's settings, for the printed commands.
    #[serde(skip)]
    pub connection: Connection,
    /// The endpoints that the caller gave.
    pub endpoints: Vec<String>,
    /// An endpoint at which the caller reaches any member, such as a load balancer.
    pub shared_endpoint: Option<String>,
    /// The member on the caller's machine, if its settings were read because it does not serve clients.
    #[serde(skip)]
    pub local: Option<LocalMember>,
}

/// The member that is installed on the caller's machine.
#[derive(Debug, Clone, Default)]
pub struct LocalMember {
    /// Its name.
    pub name: String,
    /// Its advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The command that shows the end of its log.
    pub log_command: String,
    /// The error at its peer port, if nothing listens there.
    pub down_evidence: Option<String>,
    /// The reason in its data directory why it does not simply start.
    pub hindrance: Option<String>,
}

impl LocalMember {
    /// Whether this is its entry in the member list.
    #[must_use]
    pub fn is(&self, info: &MemberInfo) -> bool {
        info.peer_urls.iter().any(|url| self.peer_urls.contains(url))
    }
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
    /// An endpoint at which the caller reaches only this member.
    pub endpoint: Option<String>,
    /// The evidence that clients cannot use its advertised URLs.
    pub client_url_error: Option<String>,
    /// Whether the caller reaches another member or cluster at its advertised URLs.
    #[serde(skip)]
    pub has_foreign_url: bool,
}

impl Member {
    /// Returns the name, or the ID if it has none.
    #[must_use]
    pub fn label(&self) -> &str {
        if self.info.name.is_empty() { &self.info.id } else { &self.info.name }
    }
}

impl Cluster {
    /// Returns the members whose facts are known.
    fn known(&self) -> impl Iterator<Item = (&Member, &Facts)> {
        self.members.iter().filter_map(|member| Some((member, member.facts.as_ref()?)))
    }

    /// Whether a member has refused to tell its facts. No check may then conclude that the cluster lacks something.
    fn is_restricted(&self) -> bool {
        self.known().any(|(_, facts)| facts.is_restricted)
    }

    /// Whether this switch is on at all members whose facts are known.
    fn all_have(&self, flag: &str) -> bool {
        self.known()
            .all(|(_, facts)| facts.minor_settings.get(flag).map(String::as_str) == Some("true"))
    }

    fn as_local(&self, member: &Member) -> Option<&LocalMember> {
        self.local.as_ref().filter(|local| local.is(&member.info))
    }

    /// Returns the name of a member if etcdctl cannot take it for another member, an ID or a flag, and otherwise its ID.
    ///
    /// A removal always has the ID: by the time that it is pasted, the name may belong to the member's healthy replacement.
    fn argument_for<'a>(&self, member: &'a Member) -> &'a str {
        let name = &member.info.name;
        let is_unique = self.members.iter().filter(|other| other.info.name == *name).count() == 1;
        let is_word = name.starts_with(char::is_alphabetic)
            && !name.bytes().all(|byte| byte.is_ascii_hexdigit());
        if is_unique && is_word { name } else { &member.info.id }
    }

    fn has_leader(&self) -> bool {
        self.known().any(|(_, facts)| facts.has_leader)
    }

    /// Returns the endpoint for commands that concern only this member.
    fn own_endpoint<'a>(&self, member: &'a Member) -> Option<&'a String> {
        let is_shared = |url| {
            self.members.iter().filter(|other| other.info.client_urls.contains(url)).count() > 1
        };
        let mut urls = member.info.client_urls.iter();
        member.endpoint.as_ref().or(urls.find(|url| !member.has_foreign_url && !is_shared(url)))
    }

    /// Returns an etcdctl command that must go to this member.
    fn etcdctl_at(&self, member: &Member, arguments: &[&str]) -> String {
        match self.own_endpoint(member) {
            Some(endpoint) => self.connection.etcdctl(std::slice::from_ref(endpoint), arguments),
            None => self.connection.etcdctl_at_unknown(arguments),
        }
    }

    /// Returns an etcdctl command that any voter can serve, through the most usable one. Without an endpoint, it could reach another cluster.
    fn etcdctl(&self, avoided: Option<&Member>, arguments: &[&str]) -> String {
        let rank = |(member, facts): &(&Member, &Facts)| {
            (
                self.own_endpoint(member).is_none(),
                member.info.is_learner,
                avoided.is_some_and(|avoided| avoided.info.id == member.info.id),
                member.endpoint.is_none(),
                !facts.has_leader || facts.stalled.is_some() || damage::is_damaged(facts),
                facts.applied_index < self.committed_before,
                !member.endpoint.as_ref().is_some_and(|url| self.connection.omits_endpoint(url)),
            )
        };
        let best = self.known().min_by_key(rank).map(|(member, _)| member);
        let reached =
            best.and_then(|member| member.endpoint.as_ref()).or(self.shared_endpoint.as_ref());
        match reached.or(best.and_then(|member| self.own_endpoint(member))) {
            Some(endpoint) => self.connection.etcdctl(std::slice::from_ref(endpoint), arguments),
            None => self.connection.etcdctl_at_unknown(arguments),
        }
    }

    /// Returns the command that repeats this diagnosis, for a fix that etcdctl cannot make.
    fn recheck(&self) -> String {
        match self.endpoints.as_slice() {
            [] => self.etcdctl(None, &["doctor"]),
            given => self.connection.etcdctl_again(given, &["doctor"]),
        }
    }

    /// Returns the command that compares the hashes of the members.
    fn hash_command(&self) -> String {
        self.etcdctl(None, &["endpoint", "hashkv", "--cluster", "--compare"])
    }

    /// Returns the end of the advice to replace a member's data, and the command.
    ///
    /// `etcdutl reset` needs a shell beside the stopped member. Pods of the chart have none, and join again after a removal instead.
    fn replacement(&self, member: &Member) -> (&'static str, String) {
        let joins_when_empty =
            self.all_have("auto-join") && !self.all_have("auto-join-after-removal");
        if joins_when_empty || self.as_local(member).is_some() {
            return (
                "stop the member, run this command on its machine, and follow the steps that the command prints",
                "etcdutl reset".to_owned(),
            );
        }
        (
            "replace the member with this command, and start it with the settings that the command prints",
            self.replace_command(member),
        )
    }

    /// Returns the command that replaces a member by a new one with the same name and URLs.
    fn replace_command(&self, member: &Member) -> String {
        let (id, name) = (member.info.id.as_str(), member.label());
        let urls = format!("--peer-urls={}", member.info.peer_urls.join(","));
        let arguments: &[&str] = match name.starts_with('-') {
            true => &["member", "replace", &urls, "--", id, name],
            false => &["member", "replace", id, name, &urls],
        };
        self.etcdctl(Some(member), arguments)
    }

    fn member(&self, id: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.info.id == id)
    }
}

/// A kind of problem. Its name in JSON is stable. Causes come before their effects, because findings of equal severity have this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "docs/reference/doctor.md describes each check under its name")]
pub enum Check {
    SplitCluster,
    NoQuorum,
    StuckMember,
    MemberDown,
    NoSpareMember,
    DiskSpace,
    Quota,
    Damage,
    Alarm,
    Certificate,
    TlsFile,
    Restart,
    FileDescriptors,
    SlowDisk,
    BrokenLink,
    SlowLink,
    ClientPort,
    ClockDrift,
    LaggingMember,
    FrequentElections,
    NoCompaction,
    Fragmentation,
    Plaintext,
    SharedCa,
    Role,
    AuditLog,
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
            Self::SplitCluster => "split-cluster",
            Self::NoQuorum => "no-quorum",
            Self::StuckMember => "stuck-member",
            Self::MemberDown => "member-down",
            Self::NoSpareMember => "no-spare-member",
            Self::DiskSpace => "disk-space",
            Self::Restart => "restart",
            Self::FileDescriptors => "file-descriptors",
            Self::ClientPort => "client-port",
            Self::ClockDrift => "clock-drift",
            Self::AuditLog => "audit-log",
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
            Self::Plaintext => "plaintext",
            Self::SharedCa => "shared-ca",
            Self::Role => "role",
            Self::BackupProblem => "backup-problem",
            Self::StaleBackup => "stale-backup",
            Self::VersionMix => "version-mix",
            Self::DifferentSettings => "different-settings",
        }
    }

    /// Returns the page of the manual that says what to do, relative to `docs`. `tests/book` checks that it exists.
    const fn page(self) -> &'static str {
        match self {
            Self::SplitCluster | Self::NoQuorum | Self::Alarm => "outage.md",
            Self::MemberDown | Self::NoSpareMember | Self::BrokenLink | Self::ClientPort => {
                "tasks/member-down.md"
            }
            Self::StuckMember => "reference/stuck-members.md",
            Self::DiskSpace => "tasks/full-disk.md",
            Self::Quota => "tasks/full-quota.md",
            Self::Damage => "tasks/damaged-member.md",
            Self::Certificate => "tasks/renew-certificates.md",
            Self::TlsFile | Self::SharedCa => "reference/certificates.md",
            Self::Restart | Self::ClockDrift => "reference/doctor.md",
            Self::FileDescriptors => "explanations/tuning.md",
            Self::SlowDisk | Self::SlowLink | Self::LaggingMember | Self::FrequentElections => {
                "tasks/slow-cluster.md"
            }
            Self::NoCompaction | Self::Fragmentation => "reference/maintenance.md",
            Self::Plaintext => "start/enable-tls.md",
            Self::AuditLog => "reference/audit.md",
            Self::BackupProblem | Self::StaleBackup => "tasks/check-backups.md",
            Self::VersionMix | Self::Role => "reference/versions.md",
            Self::DifferentSettings => "tasks/change-setting.md",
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
    /// The page of the manual that says what to do, relative to `docs`.
    pub page: &'static str,
}

/// Something that could not be checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Unchecked {
    /// The members that it concerns; empty for the whole cluster.
    pub members: Vec<String>,
    /// The skipped check, and the reason.
    pub reason: String,
    /// Whether a problem may be hidden by it. False if there is nothing to check, as for backups that are off.
    pub is_gap: bool,
}

/// The verdict on a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// All checks ran, and found nothing.
    Ok,
    /// The worst finding is a warning.
    Warning,
    /// A finding is critical.
    Critical,
    /// No member could be checked, or the member list is unknown.
    Unknown,
    /// The checks that ran found nothing, but others could not run.
    Incomplete,
}

/// The result of all checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    /// The problems, most urgent first.
    pub findings: Vec<Finding>,
    /// Differences between the members that do no harm.
    pub notes: Vec<String>,
    /// The limits of this diagnosis.
    pub unchecked: Vec<Unchecked>,
}

/// A problem as a check reports it. [`Diagnosis::found`] turns it into a [`Finding`].
struct Problem<'a> {
    check: Check,
    severity: Severity,
    /// The member at fault, if it is a single one.
    member: Option<&'a Member>,
    /// The problem, in a sentence.
    summary: String,
    /// The figures that show it.
    evidence: String,
    /// The fix, in words. Its end leads to the command, as in "Then check again".
    advice: &'a str,
    /// A command that is quoted for the shell. Use [`Cluster::recheck`] if no command makes the fix.
    command: String,
}

/// The advice and the command of a [`Problem`], for checks that choose among several.
struct Fix {
    advice: String,
    command: String,
}

impl Diagnosis {
    /// Adds a finding.
    fn found(&mut self, problem: Problem<'_>) {
        self.findings.push(Finding {
            check: problem.check,
            severity: problem.severity,
            member: problem.member.map(|member| member.label().to_owned()),
            // Names, URLs and errors come from other people. The command is quoted already.
            summary: escape_controls(&problem.summary).into_owned(),
            evidence: escape_controls(&problem.evidence).into_owned(),
            advice: escape_controls(problem.advice).into_owned(),
            command: problem.command,
            page: problem.check.page(),
        });
    }

    /// Gives the last finding another page than the usual one of its check.
    fn refer_to(&mut self, page: &'static str) {
        if let Some(finding) = self.findings.last_mut() {
            finding.page = page;
        }
    }

    /// Records what could not be checked. Members with the same reason share an entry.
    pub fn skipped(&mut self, member: Option<&Member>, reason: &str) {
        self.add_unchecked(member, reason, true);
    }

    /// Like [`Diagnosis::skipped`], for a check that does not apply. It leaves the status `ok`.
    pub fn not_applicable(&mut self, member: Option<&Member>, reason: &str) {
        self.add_unchecked(member, reason, false);
    }

    fn add_unchecked(&mut self, member: Option<&Member>, reason: &str, is_gap: bool) {
        let label = member.map(|member| member.label().to_owned());
        let reason = escape_controls(reason).into_owned();
        match self.unchecked.iter_mut().find(|known| known.reason == reason) {
            Some(known) => known.members.extend(label),
            None => {
                self.unchecked.push(Unchecked { members: Vec::from_iter(label), reason, is_gap })
            }
        }
    }

    /// Returns the verdict on the cluster of this diagnosis.
    #[must_use]
    pub fn status(&self, cluster: &Cluster) -> Status {
        match self.findings.iter().map(|finding| finding.severity).max() {
            Some(Severity::Critical) => Status::Critical,
            Some(Severity::Warning) if cluster.members.is_empty() => Status::Unknown,
            Some(Severity::Warning) => Status::Warning,
            None if cluster.members.is_empty() || cluster.is_list_guessed => Status::Unknown,
            None if self.unchecked.iter().any(|entry| entry.is_gap) => Status::Incomplete,
            None => Status::Ok,
        }
    }
}

/// Diagnoses a cluster of which no member has responded. The `silent` endpoints have accepted a connection, and the others have `errors`.
#[must_use]
pub fn diagnose_silence(cluster: &Cluster, silent: &[String], errors: &[String]) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    consensus::silence(cluster, silent, &mut diagnosis);
    setup::expired_certificates(cluster, errors, &mut diagnosis);
    consensus::local_without_peers(cluster, &mut diagnosis);
    errors.iter().for_each(|error| diagnosis.skipped(None, error));
    diagnosis
}

/// Runs all checks.
#[must_use]
pub fn diagnose(cluster: &Cluster) -> Diagnosis {
    if let Some(diagnosis) = restores::diagnose(cluster) {
        return diagnosis;
    }
    let mut diagnosis = Diagnosis::default();
    unknown_peers::check(cluster, &mut diagnosis);
    consensus::check(cluster, &mut diagnosis);
    network::check(cluster, &mut diagnosis);
    process::check(cluster, &mut diagnosis);
    damage::check(cluster, &mut diagnosis);
    storage::check(cluster, &mut diagnosis);
    backups::check(cluster, &mut diagnosis);
    setup::check(cluster, &mut diagnosis);
    agreement::check(cluster, &mut diagnosis);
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
