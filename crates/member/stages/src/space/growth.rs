//! Decides whether a member that is short of space needs the NOSPACE alarm.

use super::Space;

/// Remembers whether the database has grown into the reserve. Its free pages do not tell: they may be too scattered for the values.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// If it has, the size to which the data must shrink.
    fitting_bytes: Option<u64>,
    /// How much of the reserve it has taken during this shortage.
    taken_bytes: u64,
}

impl Growth {
    /// Returns the state of a member that starts under an alarm for disk space. Its data must shrink, unless half of the file is free.
    pub(crate) fn under_alarm(space: &Space) -> Self {
        Self {
            fitting_bytes: Some(space.live_bytes.saturating_sub(1).max(space.db_bytes / 2)),
            taken_bytes: 0,
        }
    }

    pub(crate) fn has_taken_reserve(&self) -> bool {
        self.fitting_bytes.is_some()
    }

    /// Returns whether the member's own writes take the reserve. After the file has grown, that lasts until the data is as small as before.
    /// Call it with consecutive measurements of one shortage.
    pub(crate) fn takes_reserve(
        &mut self,
        before: &Space,
        now: &Space,
        uncommitted_bytes: u64,
    ) -> bool {
        let pending_bytes = now.growth_bytes(uncommitted_bytes);
        let lacks_room =
            now.db_room_bytes() < now.reserve_bytes() + now.snapshot_file_bytes + pending_bytes;
        // A few more pages are no danger to the recovery.
        let tolerated_bytes = now.proposed_bytes_max();
        if lacks_room && now.db_bytes > before.db_bytes {
            // Each end of the alarm may cost a commit, so each needs more free pages than the last.
            let extra_bytes =
                (2 * self.taken_bytes.saturating_sub(tolerated_bytes)).min(before.live_bytes / 2);
            self.taken_bytes += now.db_bytes - before.db_bytes;
            if self.taken_bytes > tolerated_bytes {
                self.fitting_bytes.get_or_insert(before.live_bytes - extra_bytes);
            }
        }
        self.fitting_bytes.take_if(|bytes| now.live_bytes <= *bytes);
        self.has_taken_reserve()
            || (lacks_room && pending_bytes > tolerated_bytes)
            || now.is_wal_ending()
    }
}
