//! Reads the facts of an etcd member from its `/metrics`, which needs neither a quorum nor a user.

use crate::facts::{
    Build, Descriptors, Elections, Facts, Latency, Link, QUOTA_SETTING, SLOW_COMMIT_SECONDS,
    SLOW_FSYNC_SECONDS,
};

/// A line of the text format.
struct Sample<'a> {
    name: &'a str,
    labels: &'a str,
    value: f64,
}

impl<'a> Sample<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        Some(Self { name, labels, value: value.parse().ok()? })
    }

    /// Returns the value of a label. Those that are read here contain no comma or quote.
    fn label(&self, name: &str) -> Option<&'a str> {
        let value =
            |label: &'a str| label.strip_prefix(name)?.strip_prefix("=\"")?.split('"').next();
        self.labels.split(',').find_map(value)
    }
}

struct Page<'a>(Vec<Sample<'a>>);

impl<'a> Page<'a> {
    fn all(&self, name: &str) -> impl Iterator<Item = &Sample<'a>> {
        self.0.iter().filter(move |sample| sample.name == name)
    }

    fn value(&self, name: &str) -> Option<f64> {
        self.all(name).next().map(|sample| sample.value)
    }

    fn count(&self, name: &str) -> Option<u64> {
        self.value(name).map(whole)
    }

    fn label(&self, name: &str, label: &str) -> Option<String> {
        self.all(name).find(|sample| sample.value > 0.0)?.label(label).map(str::to_owned)
    }

    fn latency(&self, name: &str, slow_seconds: f64, uptime: f64) -> Option<Latency> {
        let bucket =
            |sample: &Sample<'_>| Some((sample.label("le")?.parse().ok()?, whole(sample.value)));
        let buckets: Vec<(f64, u64)> = self.all(name).filter_map(bucket).collect();
        (!buckets.is_empty()).then(|| Latency::of_buckets(&buckets, slow_seconds, uptime))
    }

    fn link(&self, active: &Sample<'_>) -> Option<Link> {
        let to = active.label("Remote")?;
        let of_peer =
            |name| Some(self.all(name).find(|sample| sample.label("To") == Some(to))?.value);
        let probes = of_peer("etcd_network_peer_round_trip_time_seconds_count");
        let sum = of_peer("etcd_network_peer_round_trip_time_seconds_sum");
        let rtt_seconds =
            sum.zip(probes.filter(|count| *count > 0.0)).map(|(sum, count)| sum / count);
        Some(Link { to: to.to_owned(), is_up: active.value > 0.0, rtt_seconds, ..Link::default() })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "counts are whole numbers, and the cast saturates"
)]
fn whole(value: f64) -> u64 {
    value as u64
}

impl Facts {
    /// Reads a metrics page at Unix time `now`. Returns `None` if it is not a member's. Histograms and counters cover the member's whole uptime.
    #[must_use]
    pub fn of_metrics(text: &str, now: f64) -> Option<Self> {
        let page = Page(text.lines().filter_map(Sample::parse).collect());
        let started = page.value("process_start_time_seconds").unwrap_or(now);
        let uptime = (now - started).max(0.0);
        let revision = |name| page.count(name).and_then(|count| i64::try_from(count).ok());
        let quota = page.count("etcd_server_quota_backend_bytes");
        Some(Self {
            id: page.label("etcd_server_id", "server_id")?,
            version: page.label("etcd_server_version", "server_version")?,
            build: page
                .label("retcd_build_info", "version")
                .zip(page.label("retcd_build_info", "commit"))
                .map(|(version, commit)| Build { version, commit }),
            has_leader: page.value("etcd_server_has_leader")? > 0.0,
            is_leader: page.value("etcd_server_is_leader")? > 0.0,
            commit_index: page.count("etcd_server_proposals_committed_total")?,
            applied_index: page.count("etcd_server_proposals_applied_total")?,
            revision: revision("etcd_debugging_mvcc_current_revision"),
            compact_revision: revision("etcd_debugging_mvcc_compact_revision"),
            uncompacted_seconds: page
                .value("etcd_debugging_mvcc_db_compaction_last")
                .map(|last| (now - last.max(started)).max(0.0)),
            keys: page.count("etcd_debugging_mvcc_keys_total"),
            db_bytes: page.count("etcd_mvcc_db_total_size_in_bytes"),
            db_in_use_bytes: page.count("etcd_mvcc_db_total_size_in_use_in_bytes"),
            wal_fsync: page.latency(
                "etcd_disk_wal_fsync_duration_seconds_bucket",
                SLOW_FSYNC_SECONDS,
                uptime,
            ),
            backend_commit: page.latency(
                "etcd_disk_backend_commit_duration_seconds_bucket",
                SLOW_COMMIT_SECONDS,
                uptime,
            ),
            elections: page
                .count("etcd_server_leader_changes_seen_total")
                .map(|count| Elections { window_seconds: uptime, count: count.saturating_sub(1) }),
            links: page
                .all("etcd_network_active_peers")
                .filter_map(|peer| page.link(peer))
                .collect(),
            settings: quota
                .map(|bytes| (QUOTA_SETTING.to_owned(), bytes.to_string()))
                .into_iter()
                .collect(),
            descriptors: page
                .count("process_open_fds")
                .zip(page.count("process_max_fds"))
                .map(|(open, limit)| Descriptors { open, limit }),
            ..Self::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_page_gives_facts_and_garbage_gives_none() {
        let page = r#"# HELP etcd_server_id Server ID 1
etcd_server_id{server_id="a1"} 1
etcd_server_version{server_version="3.6.5"} 1
etcd_server_has_leader 1
etcd_server_is_leader 0
etcd_server_proposals_committed_total 1.2e+06
etcd_server_proposals_applied_total 7
etcd_server_quota_backend_bytes 2.147483648e+09
process_start_time_seconds 900
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.064"} 90
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.128"} 100
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 100
etcd_network_active_peers{Local="a1",Remote="b2"} 1
etcd_network_peer_round_trip_time_seconds_sum{To="b2"} 1
etcd_network_peer_round_trip_time_seconds_count{To="b2"} 4
"#;
        let facts = Facts::of_metrics(page, 1000.0).unwrap();
        assert_eq!((facts.commit_index, facts.quota_bytes()), (1_200_000, Some(2 << 30)));
        let fsync = Latency { window_seconds: 100.0, count: 100, slow: 10, p99_seconds: 0.128 };
        assert_eq!((facts.wal_fsync, facts.backend_commit), (Some(fsync), None));
        assert_eq!(
            facts.links,
            [Link { to: "b2".into(), is_up: true, rtt_seconds: Some(0.25), ..Link::default() }]
        );
        assert_eq!(facts.build, None);
        let page = format!("{page}retcd_build_info{{commit=\"abc\",version=\"0.2.0\"}} 1\n");
        let build = Build { version: "0.2.0".into(), commit: "abc".into() };
        assert_eq!(Facts::of_metrics(&page, 1000.0).unwrap().build, Some(build));
        assert_eq!(Facts::of_metrics("<html> { } NaN", 0.0), None);
    }
}
