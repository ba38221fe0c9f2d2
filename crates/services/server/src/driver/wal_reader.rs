//! The thread of the WAL reader.

use std::collections::VecDeque;

use stages::WalReader;

use super::environment::MemberEnvironment;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender, Wait};

/// Runs until the node loop has ended.
pub(crate) fn run(
    mut reader: WalReader,
    inbox: &Receiver<raft_driver::Lacked>,
    node: &Sender<Work>,
    mut env: MemberEnvironment,
) {
    let mut batch = VecDeque::new();
    while inbox.take(&mut batch, None) != Wait::Closed {
        for fetch in batch.drain(..) {
            node.send_all([reader.run(fetch, &mut env).into()]);
        }
    }
}
