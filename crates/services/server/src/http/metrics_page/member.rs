//! Metrics of the member's state, of raft, and of health checks.

use machine::Version;
use proto::etcdserverpb::AlarmType;

use super::metric::{Metric, counter, family, flag, gauge};
use crate::observe::metrics::text::Kind::{Counter, Gauge, Histogram};

/// Value of a gauge whose information is in its labels.
const INFO: f64 = 1.0;

pub(super) const STATE: &[Metric] = &[
    family(Gauge, "etcd_server_id", &["server_id"], "This member's ID.", |s, out| {
        out.value(&[&s.local_id], INFO)
    }),
    family(
        Gauge,
        "etcd_server_version",
        &["server_version"],
        "The emulated etcd version.",
        |s, out| out.value(&[&s.server.local.version.to_string()], INFO),
    ),
    family(
        Gauge,
        "etcd_server_go_version",
        &["server_go_version"],
        "Has the label value rust in place of a Go version.",
        |_, out| out.value(&["rust"], INFO),
    ),
    family(
        Gauge,
        "retcd_build_info",
        &["commit", "version"],
        "The commit and the version of retcd.",
        |_, out| out.value(&[crate::version::commit(), crate::version::OWN], INFO),
    ),
    family(
        Gauge,
        "etcd_cluster_version",
        &["cluster_version"],
        "The cluster version.",
        |s, out| {
            if let Some(version) = s.server.cluster.get().membership.version() {
                out.value(&[&version.major_minor()], INFO);
            }
        },
    )
    .appears(&["once the leader has set the version"]),
    family(
        Gauge,
        "etcd_server_feature_enabled",
        &["name", "stage"],
        "1 if the feature gate is enabled.",
        |s, out| {
            for feature in &s.server.config.features {
                if s.server.local.version.has_feature_gate(feature.name) {
                    out.value(&[feature.name, feature.stage], flag(feature.is_on));
                }
            }
        },
    )
    .versions(Version::has_feature_gates),
    family(
        Gauge,
        "etcd_debugging_server_alarms",
        &["alarm_type", "server_id"],
        "Active alarms.",
        |s, out| {
            for alarm in s.server.cluster.get().alarms.list(AlarmType::None as i32) {
                let id = ids::MemberId(alarm.member_id).to_string();
                out.value(&[&machine::alarm_name(alarm.alarm), &id], INFO);
            }
        },
    )
    .versions(Version::has_alarm_metrics)
    .appears(&["while an alarm is active"]),
    gauge("etcd_debugging_auth_revision", "Revision of users, roles and permissions.", |s| {
        backend::schema::auth::revision(&s.server.storage.backend.view()).unwrap_or(0) as f64
    }),
    gauge("etcd_server_is_learner", "1 if this member is a learner.", |s| {
        flag(s.server.raft.status.is_learner())
    }),
    counter(
        "etcd_server_learner_promote_successes",
        "Learners that this member promoted as the leader.",
        |s| s.metrics.promotions.succeeded.get(),
    ),
    family(
        Counter,
        "etcd_server_learner_promote_failures",
        &["Reason"],
        "Promotions that failed on this member as the leader.",
        |s, out| {
            for (reason, count) in s.metrics.promotions.failures() {
                out.value(&[&reason], count as f64);
            }
        },
    )
    .appears(&["after the first failure"]),
];

pub(super) const RAFT: &[Metric] = &[
    gauge("etcd_server_has_leader", "1 if this member knows a leader.", |s| {
        flag(s.server.raft.status.leader() != raft::NodeId::NONE)
    }),
    gauge("etcd_server_is_leader", "1 if this member is the leader.", |s| {
        flag(s.server.raft.status.is_leader())
    }),
    counter("etcd_server_leader_changes_seen_total", "Leader changes.", |s| {
        s.metrics.consensus.leader_changes.get()
    }),
    counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member sent too late as the leader, for example for lack of CPU.",
        |s| s.metrics.consensus.late_heartbeats.get(),
    ),
    gauge("etcd_server_proposals_committed_total", "The commit index.", |s| {
        s.server.raft.status.commit().0 as f64
    }),
    gauge("etcd_server_proposals_applied_total", "The applied index.", |s| {
        s.server.raft.status.applied().0 as f64
    }),
    gauge("etcd_server_proposals_pending", "Proposals that wait to be applied.", |s| {
        s.server.pipeline.waiters.len() as f64
    }),
    counter(
        "etcd_server_proposals_failed_total",
        "Proposals that ended without a result, such as those that timed out.",
        |s| s.metrics.consensus.failed_proposals.get(),
    ),
    counter(
        "etcd_server_slow_read_indexes_total",
        "Linearizable reads whose read index timed out.",
        |s| s.metrics.consensus.slow_reads.get(),
    ),
    counter(
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads whose read index failed for another reason than a timeout.",
        |s| s.metrics.consensus.failed_reads.get(),
    ),
    family(
        Histogram,
        "etcd_server_apply_duration_seconds",
        &["op", "success", "version"],
        "Latency of applying an entry.",
        |s, out| {
            for (op, is_success, times) in s.metrics.applying.times() {
                out.histogram(&[op, &is_success.to_string(), "v3"], times);
            }
        },
    )
    .appears(&["after the first applied request"]),
    counter(
        "etcd_server_slow_apply_total",
        "Entries that took longer to apply than --warning-apply-duration.",
        |s| s.metrics.applying.slow.get(),
    ),
];

pub(super) const HEALTH: &[Metric] = &[
    gauge(
        "retcd_disk_stalled",
        "1 if a WAL write, a database commit or apply has stopped making progress.",
        |s| flag(s.server.health.stalled().is_some()),
    ),
    family(
        Gauge,
        "retcd_member_stuck",
        &["cause"],
        "1 if the member is stuck for this cause, and sends its clients to other members.",
        |s, out| {
            let found = s.server.health.standing.cause();
            for cause in stages::standing::Cause::ALL {
                out.value(&[cause.name()], flag(found == Some(cause)));
            }
        },
    ),
    family(
        Gauge,
        "retcd_member_stuck_link",
        &["peer"],
        "1 if the member is stuck because of its link to the peer with this name.",
        |s, out| {
            for peer in s.server.peers_to_blame() {
                out.value(&[&peer.name], 1.0);
            }
        },
    )
    .appears(&["while a link is the cause"]),
    family(
        Gauge,
        "retcd_alarm",
        &["alarm_type"],
        "1 if any member has this alarm, so that the cluster refuses requests.",
        |s, out| {
            for kind in [AlarmType::Nospace as i32, AlarmType::Corrupt as i32] {
                let is_active =
                    s.server.cluster.get().alarms.list(kind).into_iter().next().is_some();
                out.value(&[&machine::alarm_name(kind)], flag(is_active));
            }
        },
    ),
    gauge("retcd_disk_space_short", "1 if the member's volume is nearly full.", |s| {
        flag(s.server.health.space.borrow().is_short)
    }),
    counter("etcd_server_health_success", "Successful /health checks.", |s| {
        s.metrics.checks.succeeded.get()
    }),
    counter("etcd_server_health_failures", "Failed /health checks.", |s| {
        s.metrics.checks.failed.get()
    }),
    family(
        Gauge,
        "etcd_server_healthcheck",
        &["name", "type"],
        "1 if the latest run of a /livez or /readyz check succeeded.",
        |s, out| {
            s.metrics.checks.with_named(|named| {
                for (&(check, endpoint), results) in named {
                    out.value(&[check, endpoint], results.last.get() as f64);
                }
            });
        },
    )
    .appears(&["after the first check"]),
    family(
        Counter,
        "etcd_server_healthchecks_total",
        &["name", "status", "type"],
        "Runs of /livez and /readyz checks.",
        |s, out| {
            s.metrics.checks.with_named(|named| {
                for (&(check, endpoint), results) in named {
                    out.nonzero(&[check, "error", endpoint], results.failed.get());
                    out.nonzero(&[check, "success", endpoint], results.succeeded.get());
                }
            });
        },
    )
    .appears(&["after the first check"]),
];
