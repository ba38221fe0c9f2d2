//! Generates `docs/reference/metrics.md` from the table of metrics, and checks the table against a running member.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use machine::Version;

use super::backup::{WITH_BACKUPS, WITH_LOG};
use super::metric::{EXTENSIVE, IN_CLUSTER, Metric};
use super::{SECTIONS, all};
use crate::listen::test_server::TestServer;

/// Describes the versions and conditions under which a metric is on the page.
fn appears(metric: &Metric) -> String {
    let versions: Vec<String> = Version::EMULATED
        .into_iter()
        .filter(|version| (metric.is_in_version)(*version))
        .map(Version::major_minor)
        .collect();
    let versions = (versions.len() < Version::EMULATED.len()).then(|| versions.join(", "));
    let parts: Vec<&str> =
        versions.as_deref().into_iter().chain(metric.conditions.iter().copied()).collect();
    if parts.is_empty() { "always".to_owned() } else { parts.join(", ") }
}

#[test]
fn metric_reference_page_is_current() {
    let mut text = String::new();
    for (heading, metrics) in SECTIONS {
        writeln!(text, "\n## {heading}\n").unwrap();
        text.push_str("| Metric | Type | Labels | Appears | Description |\n");
        text.push_str("| --- | --- | --- | --- | --- |\n");
        for metric in *metrics {
            let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let (name, kind, labels) = (metric.name, metric.kind.name(), labels.join(", "));
            let (appears, help) = (appears(metric), metric.help);
            writeln!(text, "| `{name}` | {kind} | {labels} | {appears} | {help} |").unwrap();
        }
    }
    testenv::check_reference_page("reference/metrics.md", &text);
}

#[test]
fn metric_names_are_unique_and_labels_are_sorted() {
    let mut names = BTreeSet::new();
    for metric in all() {
        assert!(names.insert(metric.name), "{} has two rows", metric.name);
        assert!(metric.labels.is_sorted(), "{}", metric.name);
    }
}

/// Conditions are only documentation, so they could disagree with the functions that write the samples.
#[tokio::test(flavor = "multi_thread")]
async fn single_member_exports_metrics_under_their_documented_conditions() {
    for (version, is_extensive) in
        Version::EMULATED.into_iter().zip([false, true].repeat(Version::EMULATED.len()))
    {
        let server = TestServer::start(|config| {
            config.emulated_version = Some(version);
            config.metrics_extensive = is_extensive;
            config.features =
                vec![crate::config::Feature { name: "AllAlpha", stage: "ALPHA", is_on: false }];
        })
        .await;
        server
            .until_metrics(|page| {
                for metric in all() {
                    let is_expected = match metric.conditions {
                        _ if !(metric.is_in_version)(version) => false,
                        [] => true,
                        [EXTENSIVE] => is_extensive,
                        [IN_CLUSTER | WITH_BACKUPS | WITH_LOG, ..] => false,
                        _ => continue,
                    };
                    let is_on_page = page.contains(&format!("# TYPE {} ", metric.name));
                    assert_eq!(is_on_page, is_expected, "{} in {version}", metric.name);
                }
                true
            })
            .await;
        server.stop().await;
    }
}

/// etcd-mixin's alert divides by the quota, and would fire for 0.
#[tokio::test(flavor = "multi_thread")]
async fn disabled_quota_is_exported_as_negative() {
    let server = TestServer::start(|config| config.quota_backend_bytes = -1).await;
    server.until_metrics(|page| page.contains("\netcd_server_quota_backend_bytes -1\n")).await;
    server.stop().await;
}
