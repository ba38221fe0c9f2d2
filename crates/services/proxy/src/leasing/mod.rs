//! Answers linearizable reads from memory, with the leasing protocol of etcd's `client/v3/leasing`.
//!
//! To answer reads of `KEY` from memory, a leasing client has to own it. An owned key has a *lease key*, whose name
//! is the prefix followed by `KEY`, and which is attached to the lease of the owner's session. No client that
//! follows the protocol writes `KEY` while another one owns it.
//!
//! ```text
//!  read KEY     owned ─► answer from memory
//!               else  ─► txn: if there is no lease key, and KEY has no lease:  get KEY, put the lease key ""  (now KEY is owned)
//!                             else:                                            get KEY, get the lease key
//!  write KEY          ─► txn: if there is no lease key, or only our own:       write KEY
//!                             else:                                            get the lease key ─► revoke ─► write again
//!  revoke             ─► put "REVOKE" in the lease key, keep its lease; wait until the owner has deleted it
//!  our own lease key becomes "REVOKE" ─► forget KEY, delete the lease key
//! ```
//!
//! - A write knows its own lease key by the create revision, which it compares in the same transaction. So a delayed
//!   write changes nothing if ownership was lost and regained in the meantime.
//! - Before a range is written, its lease keys are listed and those of other clients revoked, until a listing has
//!   none of them. The write then requires that no lease key in the range is newer than that listing.
//! - A transaction that writes is nested in another one, which has the guards of all keys that either branch may write.
//!
//! The parts:
//!
//! - [`keys`] decides which keys are owned, what they contain, and which requests can be answered. It has no clock,
//!   tasks or network access.
//! - [`session`] keeps the lease alive and follows all lease keys with a single watch, so it also sees those of
//!   other clients.
//! - [`Leasing`] sends the requests of clients, with their tokens.
//!
//! Invariants:
//!
//! - Nothing is answered from memory after the lease has expired. Its time to live is counted from before the last
//!   renewal was sent.
//! - Nor if the watch is silent for long: each renewal also requests a progress notification, and the next renewal
//!   counts only if it has arrived. The watch ends if the member that serves it has no leader. So an owner cannot
//!   keep keys while it misses that other clients revoke them.
//! - Keys that a write in progress affects are neither answered from memory nor acquired. If the outcome of a write
//!   is unknown (its client disconnected, or the connection broke), the keys are given up: the lease keys are
//!   deleted, and later ones have other create revisions.
//! - Without a session no key is owned: reads are forwarded, and writes still wait for other owners. When a session
//!   ends, its lease is revoked.
//! - A key that gets a lease is given up, since it could expire without notice.
//! - A session has no user. With authentication enabled its watch is rejected, or it ends at the next renewal, and
//!   no key is owned. Until then the KV service drops responses from memory (`auth_probe`).
//!   Clients that write need permission for the lease keys of the keys that they write.
//! - The number and the size of owned keys are limited ([`keys`]); the least recently used key is given up first.
//!
//! Writes of clients that do not follow the protocol go unnoticed: reads may return the old value until the key is given up.
//!
//! Upstream: `client/v3/leasing` (3.6.16). Differs: one watch instead of one for each key; ranges up to the end of all
//! keys work; a key that another client owns is not tried again for a while; a range deletion does not list the keys
//! first; keys below the prefix are never owned; and the invariants about unknown outcomes, leases and permissions.

mod calls;
mod keys;
mod session;

pub(crate) use calls::Leasing;

#[cfg(test)]
mod tests;
