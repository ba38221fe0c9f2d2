//! The figures of a run, the rule that says when one server is worse than another, and the Markdown table.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::compare::median;

/// Service that has not returned this long after a fault counts as never returning.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A quantity that a run measures. Less is better for all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Figure {
    /// Failed requests of the well-behaved client.
    Failed,
    P99Ms,
    OutageMs,
    WatchDelayMs,
    /// The increase of the raft term.
    Elections,
    /// Leases that expired although the client kept renewing them.
    ExpiredLeases,
    PeerMb,
    /// Peer traffic divided by the puts that the client has sent.
    PeerBytesPerPut,
    /// The peak of anonymous memory in any one member.
    MemoryMib,
    /// File descriptors that a member still has in excess after misbehaving clients have left.
    LeakedDescriptors,
    /// Members that exited when a resource ran out.
    Exits,
    /// Database transfers that were started for a follower that returned.
    Transfers,
    /// The time until that follower had caught up; infinite if it did not.
    CatchUpSeconds,
    /// The peak size of a member's database file, less its size before the fault.
    GrowthMb,
    /// The time from the end of the fault until service had returned; infinite if it did not.
    RecoverySeconds,
}

/// The results of a run.
pub(super) type Figures = BTreeMap<Figure, f64>;

/// A column of the table. The subject is worse beyond noise if its value exceeds `reference × factor + margin`.
struct Column {
    figure: Figure,
    heading: &'static str,
    decimals: usize,
    factor: f64,
    margin: f64,
    /// Added to the margin if the reference had an election: election timeouts are random, between one and two seconds.
    election_margin: f64,
    /// A value up to this is never worse.
    floor: f64,
}

const fn column(
    figure: Figure,
    heading: &'static str,
    decimals: usize,
    (factor, margin, election_margin): (f64, f64, f64),
) -> Column {
    Column { figure, heading, decimals, factor, margin, election_margin, floor: 0.0 }
}

const COLUMNS: [Column; 8] = [
    // The client sends about 40 requests a second.
    column(Figure::Failed, "failed", 0, (1.25, 3.0, 40.0)),
    column(Figure::P99Ms, "p99 ms", 0, (1.5, 100.0, 1000.0)),
    column(Figure::OutageMs, "outage ms", 0, (1.5, 100.0, 1000.0)),
    // A member without a leader ends its watches at a check that runs once a second, which adds a second of noise.
    column(Figure::WatchDelayMs, "watch delay ms", 0, (1.5, 200.0, 2000.0)),
    column(Figure::Elections, "elections", 0, (1.0, 1.0, 0.0)),
    column(Figure::ExpiredLeases, "expired leases", 0, (1.0, 0.0, 0.0)),
    column(Figure::PeerMb, "peer MB", 1, (1.5, 0.5, 0.0)),
    column(Figure::MemoryMib, "memory MiB", 0, (1.25, 16.0, 0.0)),
];

/// Figures that only some conditions have. They are printed below the table.
const EXTRAS: [Column; 5] = [
    column(Figure::Exits, "members that exited", 0, (1.0, 0.0, 0.0)),
    column(Figure::Transfers, "database transfers", 0, (1.0, 0.0, 0.0)),
    column(Figure::CatchUpSeconds, "seconds to catch up", 1, (1.25, 2.0, 0.0)),
    // Maintenance may need as much space as in etcd, or 32 MB if that is more.
    Column { floor: 32.0, ..column(Figure::GrowthMb, "file growth MB", 0, (1.25, 0.0, 0.0)) },
    // Only whether service returns is compared. A slow return shows as failed requests.
    column(
        Figure::RecoverySeconds,
        "seconds until service",
        1,
        (1.0, RECOVERY_TIMEOUT.as_secs_f64(), 0.0),
    ),
];

impl Column {
    fn value(&self, figures: &Figures) -> String {
        match figures[&self.figure] {
            f64::INFINITY => "never".to_owned(),
            value => format!("{value:.*}", self.decimals),
        }
    }

    /// `reference → subject`, marked if the subject is worse beyond noise.
    fn cell(&self, reference: Option<&Figures>, subject: Option<&Figures>) -> String {
        let [left, right] = [reference, subject]
            .map(|figures| figures.map_or_else(|| "error".to_owned(), |found| self.value(found)));
        match reference.zip(subject) {
            Some((reference, subject)) if self.is_worse(reference, subject) => {
                format!("**{left} → {right} (worse)**")
            }
            Some(_) | None => format!("{left} → {right}"),
        }
    }

    fn is_worse(&self, reference: &Figures, subject: &Figures) -> bool {
        // Members that exit accept fewer writes, and so have less to replicate.
        if self.figure == Figure::PeerMb
            && reference.get(&Figure::Exits) > subject.get(&Figure::Exits)
        {
            return false;
        }
        let had_election = reference.get(&Figure::Elections).is_some_and(|count| *count > 0.0);
        let margin = self.margin + if had_election { self.election_margin } else { 0.0 };
        subject[&self.figure] > (reference[&self.figure] * self.factor + margin).max(self.floor)
    }
}

fn columns(figures: &[Figure]) -> impl Iterator<Item = &Column> {
    COLUMNS.iter().chain(&EXTRAS).filter(|column| figures.contains(&column.figure))
}

/// Returns true if the subject is worse beyond noise in one of these figures.
pub(super) fn is_worse(figures: &[Figure], reference: &Figures, subject: &Figures) -> bool {
    columns(figures).any(|column| column.is_worse(reference, subject))
}

/// These figures of both servers on one line, marked as in the table.
pub(super) fn side_by_side(
    figures: &[Figure],
    reference: Option<&Figures>,
    subject: Option<&Figures>,
) -> String {
    let parts = columns(figures)
        .map(|column| format!("{} {}", column.heading, column.cell(reference, subject)));
    parts.collect::<Vec<_>>().join(", ")
}

/// The median of each figure; `None` without runs.
pub(super) fn medians(runs: &[&Figures]) -> Option<Figures> {
    let median_of = |figure| median(&runs.iter().map(|run| run[figure]).collect::<Vec<_>>());
    runs.first()?.keys().map(|figure| Some((*figure, median_of(figure)?))).collect()
}

/// The figures of one run as text.
pub(super) fn one_line(figures: &Figures) -> String {
    let columns =
        COLUMNS.iter().chain(&EXTRAS).filter(|column| figures.contains_key(&column.figure));
    let parts = columns.map(|column| format!("{} {}", column.heading, column.value(figures)));
    parts.collect::<Vec<_>>().join(", ")
}

/// The first two lines of the table.
pub(super) fn table_head() -> String {
    crate::report::table_head("condition", COLUMNS.map(|column| column.heading))
}

/// A line of the table: each cell is `reference → subject`, and is marked if the subject is worse beyond noise.
pub(super) fn table_row(
    name: &str,
    reference: Option<&Figures>,
    subject: Option<&Figures>,
) -> String {
    crate::report::table_row(name, COLUMNS.map(|column| column.cell(reference, subject)))
}

/// A list item for each figure of this condition that has no column.
pub(super) fn extra_lines(
    name: &str,
    reference: Option<&Figures>,
    subject: Option<&Figures>,
) -> Vec<String> {
    let is_measured = |column: &&Column| {
        reference.or(subject).is_some_and(|figures| figures.contains_key(&column.figure))
    };
    let line = |column: &Column| {
        format!("- {name}, {}: {}", column.heading, column.cell(reference, subject))
    };
    EXTRAS.iter().filter(is_measured).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(outage_ms: f64, elections: f64) -> Figures {
        let mut figures: Figures = COLUMNS.map(|column| (column.figure, 0.0)).into();
        figures.extend([(Figure::OutageMs, outage_ms), (Figure::Elections, elections)]);
        figures
    }

    #[test]
    fn longer_outage_is_marked_unless_an_election_timeout_explains_it() {
        let row = |elections| {
            table_row("row", Some(&figures(1000.0, elections)), Some(&figures(2000.0, elections)))
        };
        assert!(row(0.0).contains("| **1000 → 2000 (worse)** |"));
        assert!(!row(1.0).contains("worse"));
    }

    #[test]
    fn follower_that_never_catches_up_is_marked_below_the_table() {
        let [reference, subject] = [9.0, f64::INFINITY].map(|seconds| {
            let mut figures = figures(0.0, 0.0);
            figures.insert(Figure::CatchUpSeconds, seconds);
            figures
        });
        assert_eq!(
            extra_lines("row", Some(&reference), Some(&subject)),
            ["- row, seconds to catch up: **9.0 → never (worse)**"]
        );
    }
}
