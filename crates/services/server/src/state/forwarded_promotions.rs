//! The learners whose promotion this member is forwarding to the leader.
//!
//! The leader asks for them if a promotion has no valid token (`http::peer_port::promotion`).

use locks::{Mutex, MutexGuard};

/// IDs of the learners, once for each forwarded request.
#[derive(Debug, Default)]
pub(crate) struct ForwardedPromotions(Mutex<Vec<u64>>);

/// Removes its learner from [`ForwardedPromotions`] when dropped.
#[derive(Debug)]
pub(crate) struct Forwarding<'a>(&'a ForwardedPromotions, u64);

impl ForwardedPromotions {
    pub(crate) fn contains(&self, id: u64) -> bool {
        self.lock().contains(&id)
    }

    /// Records a promotion that is authorized on this member.
    pub(crate) fn add(&self, id: u64) -> Forwarding<'_> {
        self.lock().push(id);
        Forwarding(self, id)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u64>> {
        self.0.lock()
    }
}

impl Drop for Forwarding<'_> {
    fn drop(&mut self) {
        let mut ids = self.0.lock();
        if let Some(place) = ids.iter().position(|id| *id == self.1) {
            ids.swap_remove(place);
        }
    }
}
