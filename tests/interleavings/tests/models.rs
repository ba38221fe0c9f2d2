//! Checks each model. The numbers count the orderings that it has shown to be needed; a protocol under a lock has none.

use interleavings::{check, models};

#[test]
fn reader_of_a_revision_sees_its_rows() {
    assert_eq!(check(models::publication), 2);
}

#[test]
fn new_watch_stream_misses_no_write() {
    assert_eq!(check(models::new_listener), 2);
}

#[test]
fn connection_loses_no_wake_up() {
    assert_eq!(check(models::wake_during_poll), 2);
    assert_eq!(check(models::poll_while_borrowed), 0);
}

#[test]
fn mailbox_loses_no_wake_up() {
    assert_eq!(check(models::blocked_receiver), 0);
    assert_eq!(check(models::parked_receiver::<false>), 0);
    assert_eq!(check(models::parked_receiver::<true>), 0);
}
