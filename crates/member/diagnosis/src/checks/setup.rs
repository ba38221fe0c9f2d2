//! Checks of certificates, roles and versions.

use std::collections::BTreeSet;

use versions::Version;

use super::Severity::{Critical, Warning};
use super::{Check, Cluster, Diagnosis, Member, Problem, labels, span};
use crate::facts::Certificate;

/// A certificate is reported this long before it expires, or in the last quarter of its lifetime if that is shorter.
const CERTIFICATE_WARNING_SECONDS: i64 = 30 * 86_400;

pub(super) fn check(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known() {
        for found in &facts.certificates {
            certificate(cluster, member, found, out);
        }
        for (flag, error) in &facts.unusable_tls_files {
            out.found(Problem {
                check: Check::TlsFile,
                severity: Warning,
                member: Some(member),
                summary: format!("{} cannot load its --{flag}", member.label()),
                evidence: error.clone(),
                advice: "Correct the file before the member restarts. The member's user must be able to read the file. Then check again",
                command: cluster.recheck(),
            });
        }
        if !facts.is_retcd {
            for reason in [
                "free disk space, stalled disks, configuration files, peer and CA certificates, and settings other than the quota: the \
                 original etcd does not expose them",
                "recent changes of disks, links and elections: the figures of the original etcd cover its whole uptime",
            ] {
                out.skipped(Some(member), reason);
            }
        }
    }
    plaintext(cluster, out);
    shared_ca(cluster, out);
    roles(cluster, out);
    versions(cluster, out);
}

fn roles(cluster: &Cluster, out: &mut Diagnosis) {
    let has_etcd = cluster.known().any(|(_, facts)| !facts.is_retcd);
    let mut report = |roles: BTreeSet<&String>, summary: &str, evidence: &str, advice| {
        for role in roles {
            out.found(Problem {
                check: Check::Role,
                severity: Warning,
                member: None,
                summary: format!("the role {role:?} {summary}"),
                evidence: evidence.to_owned(),
                advice,
                command: cluster.etcdctl(None, &["role", "get", "--", role]),
            });
        }
    };
    report(
        cluster.known().flat_map(|(_, facts)| &facts.roles_with_ineffective_grants).collect(),
        "may allow more than was last granted",
        "the role has the same key range twice, with different permissions, and both permissions apply",
        "Connect to a member that runs retcd, and grant each range of the role again, with the permission that the range should have. To \
         see the ranges",
    );
    if has_etcd {
        report(
            cluster.known().flat_map(|(_, facts)| &facts.roles_with_uncertain_order).collect(),
            "can come to differ between etcd and retcd",
            "it has more than 12 permissions, of which several start at the same key",
            "Until all members run retcd, change the role only through a member that runs retcd. To see the role",
        );
    }
}

fn plaintext(cluster: &Cluster, out: &mut Diagnosis) {
    for (member, facts) in cluster.known() {
        for flag in &facts.plaintext_flags {
            let advice = "Once all callers use https, remove the http URL and restart the member. To see the URLs";
            out.found(Problem {
                check: Check::Plaintext,
                severity: Warning,
                member: Some(member),
                summary: format!("{} can be reached without a certificate", labels([member])),
                evidence: format!("the port asks for certificates, but --{flag} has an http URL"),
                advice,
                command: cluster.etcdctl_at(member, &["config", "show", flag]),
            });
        }
    }
}

/// Reports a CA of both ports only if the client port restricts some of its certificates. Under kubeadm it does not.
fn shared_ca(cluster: &Cluster, out: &mut Diagnosis) {
    let mut members = Vec::new();
    let mut cas = Vec::new();
    for (member, facts) in cluster.known() {
        if let Some(ca) = &facts.shared_ca
            && !facts.trusts_all_clients
        {
            members.push(member);
            cas.push(ca);
        }
    }
    let Some((ca, first)) = cas.first().zip(members.first().copied()) else { return };
    let advice = "Use a separate CA for peers, or list the common names of all peer certificates in --peer-cert-allowed-cn. To see the files";
    out.found(Problem {
        check: Check::SharedCa,
        severity: Warning,
        member: None,
        summary: "client certificates also open the peer port, where no users and roles apply"
            .to_owned(),
        evidence: format!("both ports of {} trust {ca:?}, with any name", labels(members)),
        advice,
        command: cluster
            .etcdctl_at(first, &["config", "show", "peer-cert-file", "peer-trusted-ca-file"]),
    });
}

fn certificate(cluster: &Cluster, member: &Member, certificate: &Certificate, out: &mut Diagnosis) {
    let Certificate { flag, lifetime_seconds, remaining_seconds } = certificate;
    let warning = CERTIFICATE_WARNING_SECONDS.min(lifetime_seconds / 4);
    if *remaining_seconds >= warning {
        return;
    }
    let time = span(remaining_seconds.unsigned_abs() as f64);
    let when = if *remaining_seconds > 0 {
        format!("expires in {time}")
    } else {
        format!("expired {time} ago")
    };
    let advice = "Renew the certificate at the same path, for example with etcdutl pki renew. New connections use the new certificate at \
        once. Then check again";
    out.found(Problem {
        check: Check::Certificate,
        severity: if *remaining_seconds < warning / 4 { Critical } else { Warning },
        member: Some(member),
        summary: format!("a certificate of {} {when}", member.label()),
        evidence: format!(
            "it is the one in --{flag}, with a lifetime of {}",
            span(*lifetime_seconds as f64)
        ),
        advice,
        command: cluster.recheck(),
    });
}

/// Reports the errors of TLS handshakes in which either side has found a certificate expired. No facts can be read then.
pub(super) fn expired_certificates(cluster: &Cluster, errors: &[String], out: &mut Diagnosis) {
    for (text, whose) in [
        (
            "x509: certificate has expired",
            "a member's certificate has expired, or this machine's clock is wrong",
        ),
        ("tls: expired certificate", "a member refuses the certificate of this command as expired"),
    ] {
        let Some(error) = errors.iter().find(|error| error.contains(text)) else { continue };
        out.found(Problem {
            check: Check::Certificate,
            severity: Critical,
            member: None,
            summary: whose.to_owned(),
            evidence: error.clone(),
            advice: "Renew the certificates at the same paths, for example with etcdutl pki renew. New connections use the new \
                certificates at once. Then check again",
            command: cluster.recheck(),
        });
    }
}

fn versions(cluster: &Cluster, out: &mut Diagnosis) {
    let all: Vec<(&Member, Version)> = cluster
        .known()
        .filter_map(|(member, facts)| Some((member, Version::parse(&facts.version)?)))
        .collect();
    let evidence = all.iter().map(|(member, version)| format!("{} runs {version}", member.label()));
    let evidence = evidence.collect::<Vec<_>>().join(", ");
    let status = || cluster.etcdctl(None, &["endpoint", "status", "--cluster"]);
    let minors: BTreeSet<Version> = all.iter().map(|(_, version)| version.of_cluster()).collect();
    if minors.len() > 1 {
        let summary = "members run different minor versions".to_owned();
        out.found(Problem {
            check: Check::VersionMix,
            severity: Warning,
            member: None,
            summary,
            evidence: evidence.clone(),
            advice: "Finish the upgrade or the downgrade, one member at a time. To follow the progress",
            command: status(),
        });
    }
    // Equal releases apply entries in the same way, however old they are.
    if all.iter().any(|(_, version)| version.safe_upgrade().is_none()) {
        for &(member, version) in &all {
            let Some(safe) = version.safe_upgrade() else { continue };
            // The differences are known only within a minor version.
            if version.of_cluster() == safe.of_cluster() && serves_only_kubernetes(cluster) {
                let reason = format!(
                    "whether Kubernetes is the only client, as the keys suggest: etcd {version} applies some requests differently from \
                     {safe}, but an API server sends none of them"
                );
                out.skipped(Some(member), &reason);
                continue;
            }
            out.found(Problem {
                check: Check::VersionMix,
                severity: Critical,
                member: Some(member),
                summary: format!("{} applies some requests differently from newer members, so its data can diverge", member.label()),
                evidence: format!("{evidence}; the lowest safe release is {safe}"),
                advice: "Upgrade the member, and then compare the members",
                command: cluster.hash_command(),
            });
        }
    }
}

/// Whether a member reports that, and none contradicts it. Only retcd reports it.
fn serves_only_kubernetes(cluster: &Cluster) -> bool {
    let reports: Vec<bool> =
        cluster.known().filter_map(|(_, facts)| facts.serves_only_kubernetes).collect();
    reports.contains(&true) && !reports.contains(&false)
}
