//! Metrics of the peer transport. As in etcd, the series of a peer starts with its first event.

use machine::Version;
use peer::metrics::{PeerFigures, Snapshots};

use super::Scrape;
use super::metric::{IN_CLUSTER, Metric, family, flag};
use crate::observe::metrics::text::Family;
use crate::observe::metrics::text::Kind::{Counter, Gauge, Histogram};

const TO: &[&str] = &["To"];
const FROM: &[&str] = &["From"];
const LINK: &[&str] = &["Local", "Remote"];

const AFTER_FAILURE: &[&str] = &[IN_CLUSTER, "after the first failure"];
const AFTER_SNAPSHOT: &[&str] = &[IN_CLUSTER, "from the first snapshot on"];

pub(super) const PEERS: &[Metric] = &[
    family(
        Gauge,
        "etcd_network_known_peers",
        LINK,
        "1 for each member, including this one; 0 for a removed member.",
        known_peers,
    )
    .versions(Version::has_known_peers_metric),
    family(Gauge, "etcd_network_active_peers", LINK, "1 if the peer is reachable.", |s, out| {
        for (id, peer) in &s.peers {
            if let Some(is_active) = peer.is_active() {
                out.value(&[&s.local_id, id], flag(is_active));
            }
        }
    })
    .appears(&[IN_CLUSTER]),
    family(
        Counter,
        "etcd_network_disconnected_peers_total",
        LINK,
        "Times that the peer became unreachable.",
        |s, out| {
            for (id, peer) in &s.peers {
                out.nonzero(&[&s.local_id, id], peer.lost.get());
            }
        },
    )
    .appears(AFTER_FAILURE),
    family(
        Histogram,
        "etcd_network_peer_round_trip_time_seconds",
        TO,
        "Smoothed round-trip time to the peer.",
        |s, out| times(s, out, |peer| &peer.round_trip),
    )
    .appears(&[IN_CLUSTER]),
    family(
        Counter,
        "etcd_network_peer_sent_bytes_total",
        TO,
        "Bytes sent to the peer.",
        |s, out| counts(s, out, |peer| peer.sent_bytes.get()),
    )
    .appears(&[IN_CLUSTER]),
    family(
        Counter,
        "etcd_network_peer_received_bytes_total",
        FROM,
        "Bytes received from the peer.",
        |s, out| counts(s, out, |peer| peer.received_bytes.get()),
    )
    .appears(&[IN_CLUSTER]),
    family(
        Counter,
        "etcd_network_peer_sent_failures_total",
        TO,
        "Messages that could not be sent to the peer.",
        |s, out| counts(s, out, |peer| peer.send_failures.get()),
    )
    .appears(AFTER_FAILURE),
    family(
        Counter,
        "etcd_network_peer_received_failures_total",
        FROM,
        "Messages from the peer that were rejected or dropped.",
        |s, out| counts(s, out, |peer| peer.receive_failures.get()),
    )
    .appears(AFTER_FAILURE),
    family(
        Counter,
        "etcd_network_snapshot_send_success",
        TO,
        "Snapshots sent to the peer.",
        |s, out| counts(s, out, |peer| peer.snapshots_sent.succeeded.get()),
    )
    .appears(AFTER_SNAPSHOT),
    family(
        Counter,
        "etcd_network_snapshot_send_failures",
        TO,
        "Failed snapshot transfers to the peer.",
        |s, out| counts(s, out, |peer| peer.snapshots_sent.failed.get()),
    )
    .appears(AFTER_FAILURE),
    family(
        Gauge,
        "etcd_network_snapshot_send_inflights_total",
        TO,
        "Snapshot transfers to the peer in progress.",
        |s, out| in_flight(s, out, |peer| &peer.snapshots_sent),
    )
    .appears(AFTER_SNAPSHOT),
    family(
        Histogram,
        "etcd_network_snapshot_send_total_duration_seconds",
        TO,
        "Duration of snapshot transfers to the peer.",
        |s, out| times(s, out, |peer| &peer.snapshots_sent.took),
    )
    .appears(AFTER_SNAPSHOT),
    family(
        Counter,
        "etcd_network_snapshot_receive_success",
        FROM,
        "Snapshots received from the peer.",
        |s, out| counts(s, out, |peer| peer.snapshots_received.succeeded.get()),
    )
    .appears(AFTER_SNAPSHOT),
    family(
        Counter,
        "etcd_network_snapshot_receive_failures",
        FROM,
        "Failed snapshot transfers from the peer.",
        |s, out| counts(s, out, |peer| peer.snapshots_received.failed.get()),
    )
    .appears(AFTER_FAILURE),
    family(
        Gauge,
        "etcd_network_snapshot_receive_inflights_total",
        FROM,
        "Snapshot transfers from the peer in progress.",
        |s, out| in_flight(s, out, |peer| &peer.snapshots_received),
    )
    .appears(AFTER_SNAPSHOT),
    family(
        Histogram,
        "etcd_network_snapshot_receive_total_duration_seconds",
        FROM,
        "Duration of snapshot transfers from the peer.",
        |s, out| times(s, out, |peer| &peer.snapshots_received.took),
    )
    .appears(AFTER_SNAPSHOT),
];

fn known_peers(scrape: &Scrape<'_>, out: &mut Family<'_>) {
    let cluster = scrape.server.cluster.get();
    let members = cluster.membership.members().map(|member| ids::MemberId(member.id));
    let mut known: Vec<_> = members.map(|id| (id.to_string(), true)).collect();
    // Removed members stay on the page, as in etcd.
    for (id, _) in &scrape.peers {
        if !known.iter().any(|(known, _)| known == id) {
            known.push((id.clone(), false));
        }
    }
    known.sort_unstable();
    for (id, is_member) in &known {
        out.value(&[&scrape.local_id, id], flag(*is_member));
    }
}

fn counts(scrape: &Scrape<'_>, out: &mut Family<'_>, count: fn(&PeerFigures) -> u64) {
    for (id, peer) in &scrape.peers {
        out.nonzero(&[id], count(peer));
    }
}

fn times(
    scrape: &Scrape<'_>,
    out: &mut Family<'_>,
    select: fn(&PeerFigures) -> &metrics::Histogram,
) {
    for (id, peer) in &scrape.peers {
        if select(peer).count() > 0 {
            out.histogram(&[id], select(peer));
        }
    }
}

fn in_flight(scrape: &Scrape<'_>, out: &mut Family<'_>, select: fn(&PeerFigures) -> &Snapshots) {
    for (id, peer) in &scrape.peers {
        let Snapshots { succeeded, failed, under_way, .. } = select(peer);
        if succeeded.get() + failed.get() > 0 || under_way.get() > 0 {
            out.value(&[id], under_way.get() as f64);
        }
    }
}
