//! The epoll of the node loop: waits for the streams from other members, for a wake-up, or for an alarm.
//!
//! Several threads may [wait](Poller::wait) at once, and the kernel wakes one of them for each event. An async runtime cannot do that: only
//! one of its threads waits for sockets. Waiting only notes which streams are readable. The thread that runs the node loop
//! [reads them](Poller::read_ready) between its turns, so a busy node loop slows its peers down.
//!
//! The poller owns the open streams. The task that dialled a stream holds its [`Registration`], which closes the stream when it is
//! dropped. Lock order: `streams`, then `ready`.

use std::collections::BTreeMap;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use locks::Mutex;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::sync::oneshot;

use super::stream_reader::{ReadError, StreamReader};

// The tokens above these are streams. A token is never used twice, so a late event cannot reach another stream.
const WAKE: u64 = 0;
const ALARM: u64 = 1;

const EVENTS_MAX: usize = 32;
const BUFFER_BYTES: usize = 256 * 1024;
const ZERO: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

/// Waits for the streams from other members, for a wake-up, or for an alarm. Several threads may wait at once.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
    /// This and `alarm` are edge-triggered, so they need not be read.
    wake: OwnedFd,
    alarm: OwnedFd,
    ready: Mutex<Vec<Ready>>,
    /// Locked while streams are read.
    streams: Mutex<Streams>,
}

/// The events that ended a [`Poller::wait`]. Neither is set after [`Poller::wake`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Polled {
    /// [`Poller::read_ready`] has work.
    pub is_readable: bool,
    /// The alarm has gone off.
    pub is_alarm: bool,
}

/// A stream that may have data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ready {
    token: u64,
    is_closed: bool,
}

#[derive(Debug)]
struct Streams {
    /// Each with the channel that tells its task why it ended.
    open: BTreeMap<u64, (StreamReader, oneshot::Sender<ReadError>)>,
    last_token: u64,
    /// This and `buffer` are kept between reads for their memory.
    batch: Vec<Ready>,
    buffer: Vec<u8>,
}

impl Poller {
    /// Creates a poller without streams.
    ///
    /// # Errors
    /// There are no more file descriptors.
    pub fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let alarm = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        for (source, token) in [(&wake, WAKE), (&alarm, ALARM)] {
            epoll::add(&epoll, source, EventData::new_u64(token), EventFlags::IN | EventFlags::ET)?;
        }
        let streams = Streams {
            open: BTreeMap::new(),
            last_token: ALARM,
            batch: Vec::new(),
            buffer: vec![0; BUFFER_BYTES],
        };
        Ok(Self { epoll, wake, alarm, ready: Mutex::default(), streams: Mutex::new(streams) })
    }

    /// Takes the events that have happened. With `may_block`, waits for one; it may also return without.
    ///
    /// # Errors
    /// The system call fails.
    pub fn wait(&self, may_block: bool) -> io::Result<Polled> {
        let mut events = [MaybeUninit::uninit(); EVENTS_MAX];
        let mut polled = Polled::default();
        let events = match epoll::wait(&self.epoll, &mut events, (!may_block).then_some(&ZERO)) {
            Ok((events, _)) => events,
            Err(Errno::INTR) => return Ok(polled),
            Err(error) => return Err(error.into()),
        };
        let mut ready = self.ready.lock();
        for event in events {
            let flags = event.flags;
            let is_closed = flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR);
            match event.data.u64() {
                WAKE => {}
                ALARM => polled.is_alarm = true,
                token => add_once(&mut ready, Ready { token, is_closed }),
            }
        }
        polled.is_readable = !ready.is_empty();
        Ok(polled)
    }

    /// Ends one [`Poller::wait`], or the next one if no thread waits.
    #[expect(clippy::missing_panics_doc, reason = "cannot happen")]
    pub fn wake(&self) {
        rustix::io::write(&self.wake, &1_u64.to_ne_bytes())
            .expect("the counter of an eventfd has room for 2^64 wake-ups");
    }

    /// Makes the alarm go off once, after `delay`. Replaces an earlier setting.
    ///
    /// # Errors
    /// The delay is out of range.
    pub fn set_alarm(&self, delay: Duration) -> io::Result<()> {
        // Zero would turn the alarm off.
        let it_value = delay.max(Duration::from_nanos(1)).try_into().map_err(io::Error::other)?;
        let setting = Itimerspec { it_interval: ZERO, it_value };
        timerfd_settime(&self.alarm, TimerfdTimerFlags::empty(), &setting)?;
        Ok(())
    }

    /// Reads a limited amount from each readable stream, and gives the messages to [`Host::deliver`](crate::Host::deliver). Returns true
    /// if data may be left: no event announces that, so call this again.
    pub fn read_ready(&self) -> bool {
        let mut streams = self.streams.lock();
        let mut batch = std::mem::take(&mut streams.batch);
        batch.append(&mut self.ready.lock());
        batch.retain(|ready| streams.read(*ready));
        let is_left = !batch.is_empty();
        for ready in batch.drain(..) {
            add_once(&mut self.ready.lock(), ready);
        }
        streams.batch = batch;
        is_left
    }

    /// Takes a stream over. The channel reports its end.
    pub(crate) fn register(
        &self,
        stream: StreamReader,
    ) -> io::Result<(Registration<'_>, oneshot::Receiver<ReadError>)> {
        let mut streams = self.streams.lock();
        streams.last_token += 1;
        let token = streams.last_token;
        let interest = EventFlags::IN | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.epoll, stream.as_fd(), EventData::new_u64(token), interest)?;
        let (end, ended) = oneshot::channel();
        streams.open.insert(token, (stream, end));
        drop(streams);
        // TLS may hold data that it has already read from the socket.
        self.mark_readable(token);
        Ok((Registration { poller: self, token }, ended))
    }

    fn mark_readable(&self, token: u64) {
        add_once(&mut self.ready.lock(), Ready { token, is_closed: false });
        self.wake();
    }
}

impl Streams {
    /// Returns true if data may be left.
    fn read(&mut self, Ready { token, is_closed }: Ready) -> bool {
        let Some((stream, _)) = self.open.get_mut(&token) else { return false };
        stream.read(&mut self.buffer, is_closed).unwrap_or_else(|error| {
            if let Some((_, end)) = self.open.remove(&token) {
                // A task that is being aborted needs no reason.
                let _ = end.send(error);
            }
            false
        })
    }
}

/// Keeps a stream open.
#[derive(Debug)]
pub(crate) struct Registration<'a> {
    poller: &'a Poller,
    token: u64,
}

impl Registration<'_> {
    /// Reads the stream on the calling thread.
    pub(crate) fn read_now(&self) {
        let ready = Ready { token: self.token, is_closed: false };
        if self.poller.streams.lock().read(ready) {
            self.poller.mark_readable(self.token);
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        // Closing the socket removes it from the epoll.
        self.poller.streams.lock().open.remove(&self.token);
    }
}

fn add_once(list: &mut Vec<Ready>, ready: Ready) {
    if !list.contains(&ready) {
        list.push(ready);
    }
}
