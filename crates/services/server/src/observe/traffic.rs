//! Counts requests by key prefix and by client, and keeps the slowest, for `etcdctl top` and the status page.
//!
//! Counting starts when somebody asks, and stops a minute after the last time, unless the status page is on. The counts cover the last 10 to 20
//! seconds. In each window the first requests are counted exactly, and the rest by a sample. All tables have a fixed size: what does not fit is
//! counted under a shorter prefix, or in one row for the rest.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use diagnosis::{Activity, SlowRequest, display_key, prefix_of};
use locks::{Mutex, MutexGuard};
use metrics::{Buckets, Counter, Histogram, MILLISECOND};

const WINDOW: Duration = Duration::from_secs(10);
const LINGER: Duration = Duration::from_secs(60);
/// Requests of a window that are counted exactly.
const EXACT_REQUESTS: u64 = 5000;
/// After them, one in 2 to this power is counted.
const SAMPLE_BITS: u32 = 5;
/// The depths at which prefixes are counted, each while the table has fewer rows than this.
const DEPTHS: [(usize, usize); 3] = [(4, 2000), (2, 3000), (1, 4000)];
const CLIENTS_MAX: usize = 4000;
/// When this many keys are counted, the less written half is forgotten.
const WRITTEN_KEYS_MAX: usize = 2000;
const SLOWEST_MAX: usize = 10;
/// Longer keys and names are cut off.
const TEXT_BYTES_MAX: usize = 256;

/// A client: its user, or else the name in its certificate, and its address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) user: Option<&'a str>,
    pub(crate) address: Option<IpAddr>,
}

impl fmt::Display for Client<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = self.user {
            write!(f, "{}@", &user[..user.floor_char_boundary(TEXT_BYTES_MAX)])?;
        }
        match self.address {
            Some(address) => address.fmt(f),
            None => f.write_str("local"),
        }
    }
}

/// The client of a watch stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct StreamClient {
    /// Set when the first watcher is created with authentication on.
    pub(crate) user: Arc<OnceLock<Arc<str>>>,
    pub(crate) common_name: Option<Arc<str>>,
    pub(crate) remote: Option<std::net::SocketAddr>,
}

impl StreamClient {
    pub(crate) fn client(&self) -> Client<'_> {
        let user = self.user.get().or(self.common_name.as_ref()).map(Arc::as_ref);
        Client { user, address: self.remote.map(|remote| remote.ip()) }
    }
}

/// A request that has ended.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'static str,
    pub(crate) client: Client<'a>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) is_write: bool,
    pub(crate) is_error: bool,
    pub(crate) bytes: usize,
    /// The keys of a transaction, which are counted instead of `key`.
    pub(crate) txn_keys: Vec<TxnKey>,
}

/// A key of a transaction.
#[derive(Debug)]
pub(crate) struct TxnKey {
    pub(crate) key: Vec<u8>,
    pub(crate) is_write: bool,
    pub(crate) bytes: usize,
}

/// Activity by prefix, by client, and of the most written keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tables {
    pub(crate) prefixes: HashMap<Vec<u8>, Activity>,
    pub(crate) other_prefixes: Activity,
    pub(crate) clients: HashMap<String, Activity>,
    pub(crate) other_clients: Activity,
    pub(crate) written_keys: HashMap<Vec<u8>, Activity>,
}

impl Tables {
    pub(crate) fn add_key(&mut self, key: &[u8], activity: &Activity) {
        if activity.writes > 0 {
            self.add_written_key(&key[..key.len().min(TEXT_BYTES_MAX)], activity);
        }
        let rows = self.prefixes.len();
        for (depth, rows_max) in DEPTHS {
            let prefix = prefix_of(key, 0, depth);
            if let Some(row) = self.prefixes.get_mut(prefix) {
                return row.add(activity);
            } else if rows < rows_max {
                self.prefixes.insert(prefix.to_vec(), *activity);
                return;
            }
        }
        self.other_prefixes.add(activity);
    }

    fn add_written_key(&mut self, key: &[u8], activity: &Activity) {
        if let Some(row) = self.written_keys.get_mut(key) {
            return row.add(activity);
        }
        if self.written_keys.len() >= WRITTEN_KEYS_MAX {
            let mut counts: Vec<u64> = self.written_keys.values().map(|row| row.writes).collect();
            let median = *counts.select_nth_unstable(WRITTEN_KEYS_MAX / 2).1;
            self.written_keys.retain(|_, row| row.writes > median);
        }
        self.written_keys.insert(key.to_vec(), *activity);
    }

    pub(crate) fn add_client(&mut self, client: String, activity: &Activity) {
        if self.clients.len() < CLIENTS_MAX || self.clients.contains_key(&client) {
            self.clients.entry(client).or_default().add(activity);
        } else {
            self.other_clients.add(activity);
        }
    }

    fn merge(&mut self, other: Self) {
        other
            .prefixes
            .into_iter()
            .for_each(|(prefix, row)| self.prefixes.entry(prefix).or_default().add(&row));
        other
            .clients
            .into_iter()
            .for_each(|(client, row)| self.clients.entry(client).or_default().add(&row));
        for (key, row) in other.written_keys {
            self.written_keys.entry(key).or_default().add(&row);
        }
        self.other_prefixes.add(&other.other_prefixes);
        self.other_clients.add(&other.other_clients);
    }
}

#[derive(Debug, Clone)]
struct Window {
    begun: Instant,
    tables: Tables,
    is_sampled: bool,
}

impl Window {
    fn new(begun: Instant) -> Self {
        Self { begun, tables: Tables::default(), is_sampled: false }
    }
}

#[derive(Debug)]
struct Windows {
    previous: Window,
    current: Window,
    /// When counting stops; `None` for never.
    until: Option<Instant>,
}

/// The recent requests of a member. The atomics guard no other memory.
#[derive(Debug)]
pub(crate) struct Traffic {
    is_counting: AtomicBool,
    /// Requests in the current window.
    seen: AtomicU64,
    windows: Mutex<Windows>,
    /// A faster request is not among the slowest.
    slow_micros: AtomicU64,
    /// The slowest requests of the current period and the one before, each with the time at which it ended.
    slowest: Mutex<[Vec<(Instant, SlowRequest)>; 2]>,
    /// Totals for the charts, which grow only while requests are counted.
    pub(crate) reads: Counter,
    pub(crate) writes: Counter,
    pub(crate) durations: Histogram,
}

impl Traffic {
    pub(crate) fn new(is_always_counting: bool, now: Instant) -> Self {
        let until = (!is_always_counting).then_some(now);
        Self {
            is_counting: AtomicBool::new(is_always_counting),
            seen: AtomicU64::new(0),
            windows: Mutex::new(Windows {
                previous: Window::new(now),
                current: Window::new(now),
                until,
            }),
            slow_micros: AtomicU64::new(0),
            slowest: Mutex::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            durations: Histogram::of_seconds(Buckets::Doubling {
                first: MILLISECOND / 8,
                count: 17,
            }),
        }
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.is_counting.load(Relaxed)
    }

    /// Records a request, with its duration if it is unary. `describe` is called only if the request is counted or slow.
    pub(crate) fn record<'a>(
        &self,
        took: Option<Duration>,
        describe: impl FnOnce() -> Request<'a>,
    ) {
        let slow = took.filter(|took| took.as_micros() > self.slow_micros.load(Relaxed).into());
        let weight = if self.is_counting() { self.weight() } else { 0 };
        if weight == 0 && slow.is_none() {
            return;
        }
        let (request, now) = (describe(), Instant::now());
        if let Some(took) = slow {
            self.record_slow(&request, took, now);
        }
        if weight > 0 {
            took.inspect(|took| self.durations.observe(*took));
            self.count(&request, weight, now);
        }
    }

    /// Returns the number of requests that the next one stands for.
    fn weight(&self) -> u64 {
        let number = self.seen.fetch_add(1, Relaxed);
        // Fibonacci hashing: every 32nd request would miss clients that take turns.
        let is_picked =
            number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SAMPLE_BITS) == 0;
        if number < EXACT_REQUESTS { 1 } else { u64::from(is_picked) << SAMPLE_BITS }
    }

    fn count(&self, request: &Request<'_>, weight: u64, now: Instant) {
        let weighted = |is_write: bool, bytes: usize| {
            let (reads, writes) = if is_write { (0, weight) } else { (weight, 0) };
            let errors = u64::from(request.is_error) * weight;
            Activity { reads, writes, errors, bytes: bytes as u64 * weight, watchers: 0 }
        };
        let activity = weighted(request.is_write, request.bytes);
        self.reads.add(activity.reads);
        self.writes.add(activity.writes);
        let client = request.client.to_string();
        let mut windows = self.advance(now);
        let Window { tables, is_sampled, .. } = &mut windows.current;
        *is_sampled |= weight > 1;
        tables.add_client(client, &activity);
        for TxnKey { key, is_write, bytes } in &request.txn_keys {
            tables.add_key(key, &weighted(*is_write, *bytes));
        }
        if let Some(key) = request.key.filter(|_| request.txn_keys.is_empty()) {
            tables.add_key(key, &activity);
        }
    }

    /// Locks the windows, after it has begun a new one or stopped counting if that is due.
    fn advance(&self, now: Instant) -> MutexGuard<'_, Windows> {
        let mut windows = self.windows.lock();
        let age = now.saturating_duration_since(windows.current.begun);
        if windows.until.is_some_and(|until| until <= now) {
            self.is_counting.store(false, Relaxed);
            (windows.previous, windows.current) = (Window::new(now), Window::new(now));
            self.seen.store(0, Relaxed);
        } else if age >= WINDOW {
            let ended = std::mem::replace(&mut windows.current, Window::new(now));
            windows.previous = if age < 2 * WINDOW { ended } else { Window::new(now - WINDOW) };
            self.seen.store(0, Relaxed);
        }
        windows
    }

    /// Returns the recent counts, the time that they cover, and whether they are estimates. Starts or prolongs counting.
    pub(crate) fn read(&self, now: Instant) -> (Tables, Duration, bool) {
        let mut windows = self.advance(now);
        windows.until = windows.until.map(|_| now + LINGER);
        self.is_counting.store(true, Relaxed);
        let (mut previous, current) = (windows.previous.clone(), windows.current.clone());
        drop(windows);
        previous.tables.merge(current.tables);
        (
            previous.tables,
            now.saturating_duration_since(previous.begun),
            previous.is_sampled || current.is_sampled,
        )
    }

    fn record_slow(&self, request: &Request<'_>, took: Duration, now: Instant) {
        let key = request.key.unwrap_or_default();
        let slow = SlowRequest {
            seconds: took.as_secs_f64(),
            age_seconds: 0.0,
            method: request.method.to_owned(),
            client: display_key(request.client.to_string().as_bytes()),
            key: display_key(&key[..key.len().min(TEXT_BYTES_MAX)]),
            bytes: request.bytes as u64,
        };
        let [current, _] = &mut *self.slowest.lock();
        current.insert(
            current.partition_point(|(_, known)| known.seconds >= slow.seconds),
            (now, slow),
        );
        current.truncate(SLOWEST_MAX);
        if let Some((_, fastest)) = current.get(SLOWEST_MAX - 1) {
            let micros = Duration::from_secs_f64(fastest.seconds).as_micros();
            self.slow_micros.store(u64::try_from(micros).unwrap_or(u64::MAX), Relaxed);
        }
    }

    /// Begins a new period for the slowest requests, and forgets the one before the last.
    pub(crate) fn age_slowest(&self) {
        let [current, previous] = &mut *self.slowest.lock();
        *previous = std::mem::take(current);
        self.slow_micros.store(0, Relaxed);
    }

    /// Returns the slowest requests, slowest first.
    pub(crate) fn slowest(&self, now: Instant) -> Vec<SlowRequest> {
        let aged = |(ended, slow): (Instant, _)| SlowRequest {
            age_seconds: now.saturating_duration_since(ended).as_secs_f64(),
            ..slow
        };
        let mut all: Vec<SlowRequest> =
            self.slowest.lock().concat().into_iter().map(aged).collect();
        all.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        all.truncate(SLOWEST_MAX);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put<'a>(user: &'a str, key: &'a str) -> Request<'a> {
        let client = Client { user: Some(user), address: None };
        Request {
            method: "Put",
            client,
            key: Some(key.as_bytes()),
            is_write: true,
            is_error: false,
            bytes: 1,
            txn_keys: Vec::new(),
        }
    }

    #[test]
    fn tables_stay_bounded_and_keep_their_total_whatever_the_keys_and_users_are() {
        let now = Instant::now();
        let traffic = Traffic::new(true, now);
        for number in 0..20_000 {
            traffic.count(
                &put(&format!("{number}{}", "u".repeat(999)), &format!("/{number}/a/b/c/d")),
                1,
                now,
            );
        }
        let (tables, ..) = traffic.read(now);
        assert_eq!((tables.prefixes.len(), tables.clients.len()), (4000, CLIENTS_MAX));
        assert!(tables.clients.keys().all(|client| client.len() < 2 * TEXT_BYTES_MAX));
        assert_eq!(
            tables.prefixes.values().map(|row| row.writes).sum::<u64>()
                + tables.other_prefixes.writes,
            20_000
        );
    }

    #[test]
    fn most_written_key_stays_among_many_that_are_written_once() {
        let now = Instant::now();
        let traffic = Traffic::new(true, now);
        for number in 0..20_000 {
            let key = if number % 100 == 0 { "hot".to_owned() } else { number.to_string() };
            traffic.count(&put("a", &key), 1, now);
        }
        let written = traffic.read(now).0.written_keys;
        assert!(written.len() <= WRITTEN_KEYS_MAX);
        assert_eq!(written[&b"hot"[..]].writes, 200);
    }

    #[test]
    fn sample_estimates_clients_that_take_turns() {
        let traffic = Traffic::new(true, Instant::now());
        let mut counts = [0_u64; 4];
        (0..400_000).for_each(|number| counts[number % 4] += traffic.weight());
        assert!(counts.iter().all(|count| count.abs_diff(100_000) < 2000), "{counts:?}");
    }

    #[test]
    fn counting_runs_only_for_a_minute_after_a_read() {
        let now = Instant::now();
        let traffic = Traffic::new(false, now);
        traffic.record(None, || unreachable!("nobody has asked"));
        traffic.read(now);
        traffic.count(&put("a", "k"), 1, now + WINDOW / 2);
        assert_eq!(traffic.read(now + WINDOW).0.clients["a@local"].writes, 1);
        traffic.count(&put("a", "k"), 1, now + WINDOW + LINGER);
        traffic.record(None, || unreachable!("nobody asks any more"));
    }
}
