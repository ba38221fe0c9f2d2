//! Databases on their way from one member to another.
//!
//! The sender reads its database in pieces while it goes on with other work. The receiver stores them with the
//! server's code, [`Download`], and raft gets the snapshot when the file is durable.
//!
//! Some snapshots arrive twice, as after a broken connection. The second copy is complete a little later, or in the middle of the
//! first one's installation.
//!
//! A member that has received a database must be able to catch up from the log. The leader keeps the entries for that,
//! however long the transfer took and however much was written meanwhile.

use std::error::Error as _;
use std::io;

use backend::Download;
use raft::{Body, Message, Term};
use raft_driver::Input;

use super::env::{Env, Event, Life, Step};
use super::marks::Mark;
use super::world::World;
use crate::violation::{Violation, broken};

/// Minimum time between two pieces.
const PIECE_US: u64 = 3_000;

/// After a member has received a database, its leader keeps the entries that the member needs for at least this time. In
/// fact the leader keeps them for 30 election timeouts if the member is silent. This is less, even with the shortest timeout
/// and the fastest clock.
const ENOUGH_US: u64 = 10_000_000;

/// Databases that a member may take from its leader, each less than [`ENOUGH_US`] after the one before. More than one: an answer that the
/// member gave before it took the database may arrive afterwards, and look to the leader as if the member did not have it.
const TAKEN_MAX: u32 = 2;

/// Such answers are on their way for less than this. Databases that follow each other faster count as one.
const LATE_ANSWERS_US: u64 = 500_000;

/// Share of the snapshots that arrive twice.
const REPEATED_PERCENT: u64 = 30;

/// The second copy of a snapshot arrives at most this long after the first.
const REPEATED_AFTER_US: u64 = 400_000;

/// Databases that a member has received from a leader.
#[derive(Debug, Clone, Copy)]
pub(super) struct Taken {
    term: Term,
    /// When the last database arrived.
    at_us: u64,
    /// Number of databases, each less than [`ENOUGH_US`] after the previous one.
    count: u32,
}

/// A database on its way.
pub(super) struct Transfer {
    from: Life,
    to: Life,
    message: Message,
    database: backend::Snapshot,
    download: Download,
    /// The second copy, if this snapshot arrives twice.
    repeated: Option<Download>,
    piece_us: u64,
}

/// The second copy of a snapshot, written and checked. Raft has the first copy.
pub(super) struct SecondCopy {
    to: Life,
    message: Message,
    /// `None` once the file is kept.
    download: Option<Download>,
}

/// Keeps the files of a member's second copies, while its apply stage has a received database open. Raft gets their messages later.
pub(super) fn keep_second_copies(env: &mut Env, life: Life) {
    let mut has_kept = false;
    env.second_copies.retain(|_, copy| {
        let Some(download) = copy.download.take_if(|_| copy.to == life) else { return true };
        has_kept = true;
        download.keep().is_ok()
    });
    if has_kept {
        env.mark(Mark::SnapshotRepeatedDuringInstall);
    }
}

impl World {
    /// Starts the transfers that a member has planned.
    pub(super) fn begin_transfers(&mut self, from: u64) -> Step {
        let Some(live) = self.nodes.get_mut(&from).and_then(|node| node.live.as_mut()) else {
            return Ok(());
        };
        let life = live.life;
        for (message, database) in std::mem::take(&mut live.outgoing) {
            let number = self.env.name();
            let Body::Snapshot(snapshot) = &message.body else { continue };
            let index = snapshot.metadata.index.0;
            let to = self.env.routes.get(&message.to.0).copied();
            let receiver = to.and_then(|to| self.nodes.get(&to)?.live.as_ref());
            let download =
                receiver.and_then(|receiver| Download::create(&receiver.snap, index, number).ok());
            let (Some(receiver), Some(download)) = (receiver, download) else {
                self.report(life, &message, false);
                continue;
            };
            let to = receiver.life;
            let repeated = match self.env.transfers.percent(REPEATED_PERCENT) {
                true => Download::create(&receiver.snap, index, self.env.name()).ok(),
                false => None,
            };
            if let Some(taken) = self.recently_taken(life, to, message.term)
                && taken.count >= TAKEN_MAX
                // A leader that stood still finds old answers when it goes on.
                && self.nodes.get(&from).is_some_and(|node| node.paused_until_us < taken.at_us)
                // A leader that is short of space gives up the segments.
                && self.nodes.get(&from).is_some_and(|node| !node.has_bad_disk)
                && to.node > self.env.swarm.damaged_members
&& self.env.swarm.volume_bytes.is_none()
                && self.env.swarm.full_volumes.is_none()
            {
                let now = self.env.now_us();
                let detail = format!("n{} gets another one at {now} us: {taken:?}", to.node);
                return Ok(broken("a member that took a database catches up", detail)?);
            }
            let pieces = database.remaining_bytes() / self.env.swarm.piece_bytes as u64 + 1;
            let piece_us = PIECE_US.max(self.env.swarm.transfer_us / pieces);
            let transfer =
                Transfer { from: life, to, message, database, download, repeated, piece_us };
            self.transfers.insert(number, transfer);
            self.env.after(piece_us, Event::Piece(number));
        }
        Ok(())
    }

    fn recently_taken(&self, from: Life, by: Life, term: Term) -> Option<Taken> {
        let taken = self.taken.get(&(from, by)).copied();
        taken.filter(|taken| taken.term == term && self.env.now_us() < taken.at_us + ENOUGH_US)
    }

    /// Delivers the next piece of a database, and the snapshot message after the last one.
    pub(super) fn piece(&mut self, number: u64) -> Step {
        let Some(mut transfer) = self.transfers.remove(&number) else {
            self.deliver_second_copy(number);
            return Ok(());
        };
        let now = self.env.now_us();
        let (from, to) = (transfer.from, transfer.to);
        let paused_until =
            |life: Life| self.nodes.get(&life.node).map_or(0, |node| node.paused_until_us);
        let paused_until = paused_until(from).max(paused_until(to));
        let is_broken = !self.is_alive(from)
            || !self.is_alive(to)
            || self.is_cut(from.node, to.node)
            || (!self.env.is_calm && self.env.workload.percent(1));
        if !is_broken && paused_until > now {
            self.transfers.insert(number, transfer);
            self.env.queue.at(paused_until, Event::Piece(number));
            return Ok(());
        }
        let mut piece = vec![0; self.env.swarm.piece_bytes];
        let outcome = if is_broken { Err(()) } else { transfer.advance(&mut piece) };
        match outcome {
            Ok(true) => {
                if transfer.database.remaining_bytes() <= 2 * piece.len() as u64 {
                    self.defragment_before_install(to.node);
                }
                let span = self.env.disk.around(transfer.piece_us);
                self.transfers.insert(number, transfer);
                self.env.after(span, Event::Piece(number));
            }
            Ok(false) => match sync_and_check(&transfer)? {
                Some(rows) => self.finish_transfer(number, transfer, rows),
                None => self.cut_transfer(transfer),
            },
            Err(()) => self.cut_transfer(transfer),
        }
        Ok(())
    }

    fn finish_transfer(&mut self, number: u64, transfer: Transfer, rows: mvcc::Loader) {
        let Body::Snapshot(snapshot) = &transfer.message.body else { return };
        let index = snapshot.metadata.index.0;
        let Transfer { from, to, message, download, repeated, .. } = transfer;
        let len_bytes = download.len_bytes();
        let Ok(downloaded) = download.keep() else {
            repeated.into_iter().for_each(Download::discard);
            return self.fail_transfer(from, &message);
        };
        let env = &mut self.env;
        let receiver = self.nodes.get_mut(&to.node).and_then(|node| node.live.as_mut());
        let Some(receiver) = receiver else { return };
        env.trace(to.node, "received", [index, len_bytes, 0]);
        if downloaded.is_first_copy() {
            let rows = stages::apply::Request::Downloaded(raft::LogIndex(index), Box::new(rows));
            receiver.push_input(stages::node::Input::Apply(rows), env);
        }
        receiver.push_raft_input(Input::Received(message.clone()), env);
        if repeated.is_some() {
            let copy = SecondCopy { to, message: message.clone(), download: repeated };
            env.second_copies.insert(number, copy);
            let span = env.transfers.below(REPEATED_AFTER_US);
            env.after(span, Event::Piece(number));
        }
        if let Some(sender) = self.nodes.get(&from.node).and_then(|node| node.live.as_ref())
            && sender.machine().applied()
                > index + sender.flags.snapshot_count + sender.flags.catch_up
        {
            env.mark(Mark::SnapshotOutlastedLog);
        }
        if !env.is_calm && env.transfers.percent(env.swarm.lost_answer_percent) {
            env.mark(Mark::SnapshotAnswerLost);
            self.report(from, &message, false);
            return;
        }
        let now = self.env.now_us();
        let count = self
            .recently_taken(from, to, message.term)
            .map_or(1, |taken| taken.count + u32::from(now > taken.at_us + LATE_ANSWERS_US));
        let taken = Taken { term: message.term, at_us: now, count };
        self.taken.insert((from, to), taken);
        self.report(from, &message, true);
    }

    fn deliver_second_copy(&mut self, number: u64) {
        let Some(SecondCopy { to, message, download }) = self.env.second_copies.remove(&number)
        else {
            return;
        };
        let receiver = self.nodes.get_mut(&to.node).and_then(|node| node.live.as_mut());
        if let Some(receiver) = receiver.filter(|live| live.life == to)
            && download.is_none_or(|download| download.keep().is_ok())
        {
            receiver.push_raft_input(Input::Received(message), &mut self.env);
        }
    }

    fn cut_transfer(&mut self, transfer: Transfer) {
        // A receiver that has crashed leaves its file behind.
        if self.is_alive(transfer.to) {
            transfer.download.discard();
            transfer.repeated.into_iter().for_each(Download::discard);
        }
        self.fail_transfer(transfer.from, &transfer.message);
    }

    fn fail_transfer(&mut self, from: Life, message: &Message) {
        self.env.mark(Mark::SnapshotCut);
        self.report(from, message, false);
    }

    fn is_alive(&self, life: Life) -> bool {
        let live = self.nodes.get(&life.node).and_then(|node| node.live.as_ref());
        live.is_some_and(|live| live.life == life)
    }

    /// Reports the result of a transfer to its sender.
    fn report(&mut self, from: Life, message: &Message, is_taken: bool) {
        let env = &mut self.env;
        let sender = self.nodes.get_mut(&from.node).and_then(|node| node.live.as_mut());
        let Some(sender) = sender.filter(|live| live.life == from) else { return };
        if !is_taken {
            sender.push_raft_input(Input::Unreachable(message.to), env);
        }
        sender.push_raft_input(Input::SnapshotSent { to: message.to, is_taken }, env);
    }
}

/// Syncs and checks the complete files, as the server does before it keeps them. Returns `None` if the disk fails.
fn sync_and_check(transfer: &Transfer) -> Result<Option<mvcc::Loader>, Violation> {
    let mut downloads = std::iter::once(&transfer.download).chain(&transfer.repeated);
    if downloads.any(|download| download.sync().is_err()) {
        return Ok(None);
    }
    let checked = match machine::check_download(&transfer.download) {
        Err(error) if error.source().is_some_and(|source| source.is::<io::Error>()) => {
            return Ok(None);
        }
        checked => checked.map_err(|error| error.to_string()),
    };
    checked
        .map(Some)
        .or_else(|why| broken("received databases pass their check", why).map(|()| None))
}

impl Transfer {
    /// Copies one piece. Returns whether there are more.
    fn advance(&mut self, piece: &mut [u8]) -> Result<bool, ()> {
        let count = self.database.read(piece).map_err(drop)?;
        for download in std::iter::once(&mut self.download).chain(&mut self.repeated) {
            download.write(&piece[..count]).map_err(drop)?;
        }
        Ok(self.database.remaining_bytes() > 0)
    }
}
