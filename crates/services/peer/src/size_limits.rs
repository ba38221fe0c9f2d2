//! Limits on the size of messages between members, and on the memory of their queues.
//!
//! A member must be able to receive whatever a member with the same flags can write. So the limits on single messages are
//! generous, and an empty queue accepts a message of any size. An announced length never allocates memory: buffers grow as the
//! bytes arrive.
//!
//! A stream needs no limit on received messages. Its reader shares a thread with the node loop, and lets the node loop take
//! them after every 256 KiB (`incoming`).

/// etcd's limit on a message. Raft sends up to 1 MiB of entries at a time, unless a single entry is larger.
pub(crate) const MESSAGE_BYTES_DEFAULT: u64 = 512 * 1024 * 1024;
/// Room for the headers of the entry and the message around a request.
const ENVELOPE_BYTES: u64 = 1024 * 1024;

/// Size limits of a [`crate::Transport`].
#[derive(Debug, Clone, Copy)]
pub struct SizeLimits {
    /// Largest message on a stream or in a POST.
    pub(crate) message_bytes: u64,
    /// Largest message before a database. It contains the whole v2 store, which no flag limits, so the limit is the memory that
    /// the process can get.
    pub(crate) snapshot_message_bytes: u64,
    /// Entries that wait for one connection. The limit applies to each queue, so that a paused peer does not take the room of
    /// the others. A leader's queues share the memory of their entries with each other and with raft's log.
    pub(crate) queue_bytes: usize,
    /// All posted messages that are being read.
    pub(crate) posted_bytes: usize,
}

impl SizeLimits {
    /// Derives the limits from the member's memory limit and its `--max-request-bytes`.
    #[must_use]
    pub fn new(limits: &memory::Limits, max_request_bytes: u64) -> Self {
        let largest_append = max_request_bytes.saturating_add(ENVELOPE_BYTES);
        Self {
            message_bytes: largest_append.max(MESSAGE_BYTES_DEFAULT),
            snapshot_message_bytes: limits.total_bytes.max(memory::detect()),
            queue_bytes: limits.peer_bytes / 2,
            posted_bytes: limits.peer_bytes / 2,
        }
    }
}

impl Default for SizeLimits {
    /// Returns the limits of a member with default flags.
    fn default() -> Self {
        Self::new(&memory::Limits::new(memory::detect()), 0)
    }
}
