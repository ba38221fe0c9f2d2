//! The share of the memory limit that each queue and pool gets.

const MIB: u64 = 1024 * 1024;

/// The lowest limit. Each queue on the write path then still holds a request of the default maximum size, 1.5 MiB.
pub const LIMIT_MIN_BYTES: u64 = 128 * MIB;

/// Byte caps, derived from one limit. Together they take about half of it; large reservations and overdrafts come on top.
///
/// Queues on the write path stop growing at a limit of 4 GiB: longer queues only add latency. An empty queue must accept an item that
/// is larger than its cap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The limit itself.
    pub total_bytes: u64,
    /// The largest single reservation. It may exceed the capacity of its pool; see [`crate::Pool::new`].
    pub reservation_bytes: usize,
    /// Capacity of [`crate::Budget::requests`].
    pub requests_bytes: usize,
    /// Capacity of [`crate::Budget::responses`].
    pub responses_bytes: usize,
    /// Capacity of [`crate::Budget::watch`].
    pub watch_bytes: usize,
    /// Events on their way from the apply stage to the watch stage.
    pub watch_mailbox_bytes: usize,
    /// Proposals that are not applied yet.
    pub proposed_bytes: usize,
    /// Committed entries that the apply stage has been given and has not applied yet.
    pub applying_bytes: u64,
    /// Applied writes at which a commit of the database starts.
    pub commit_bytes: u64,
    /// Applied writes that wait for a commit of the database.
    pub uncommitted_bytes: u64,
    /// Applied raft entries that stay in memory in case a follower needs them. Older ones are read from the WAL.
    pub log_spare_bytes: u64,
    /// Applied raft entries that stay in memory because a follower needs them.
    pub log_needed_bytes: u64,
    /// Raft messages that are queued for other members, or are being received from them.
    pub peer_bytes: usize,
}

impl Limits {
    /// Divides a limit. One below [`LIMIT_MIN_BYTES`] is raised to that.
    #[must_use]
    pub fn new(total_bytes: u64) -> Self {
        let total_bytes = total_bytes.max(LIMIT_MIN_BYTES);
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let queue = |divisor: u64, max_mib: u64| (total_bytes / divisor).min(max_mib * MIB);
        Self {
            total_bytes,
            reservation_bytes: size(total_bytes / 2),
            requests_bytes: size(total_bytes / 16),
            responses_bytes: size(total_bytes / 8),
            watch_bytes: size(total_bytes / 16),
            watch_mailbox_bytes: size(queue(64, 64)),
            proposed_bytes: size(queue(64, 64)),
            applying_bytes: queue(64, 24),
            commit_bytes: queue(64, 64),
            uncommitted_bytes: queue(16, 256),
            log_spare_bytes: queue(64, 4),
            log_needed_bytes: queue(16, 256),
            peer_bytes: size(queue(16, 256)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caps_leave_nearly_half_of_any_limit() {
        for total in [0, LIMIT_MIN_BYTES, 512 * MIB, 4096 * MIB, 1 << 40] {
            let l = Limits::new(total);
            let pools = l.requests_bytes + l.responses_bytes + l.watch_bytes;
            let queues = l.watch_mailbox_bytes + l.proposed_bytes + l.peer_bytes;
            let write_path = l.applying_bytes + l.commit_bytes + l.uncommitted_bytes;
            let sum = (pools + queues) as u64 + write_path + l.log_needed_bytes;
            assert!(sum <= l.total_bytes / 2, "{l:?}");
            assert!(l.applying_bytes >= 3 * MIB / 2, "{l:?}");
        }
    }
}
