//! Shows whether the thread of a stage makes progress, to an observer on another thread.
//!
//! The thread counts the beginning and the end of each piece of work, which costs no clock reading. A piece may take long and still
//! be healthy: a commit has several syncs, an installation rebuilds the key index. So while one
//! lasts, the observer asks the kernel whether the thread is runnable or has run since the last sample. A thread that hangs on its
//! disk is neither.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use stages::stall::Sample;

/// Samples of one WAL write in which a thread that only woke up counts as alive: enough for the syncs of a new segment. The kernel
/// also wakes a thread that it throttles because writeback is stuck.
const WAL_WAKEUPS_MAX: u32 = 5;

thread_local! {
    /// The id of this thread as `/proc` shows it, which may belong to another PID namespace. Zero if there is no `/proc`.
    static THREAD_ID: u32 = std::fs::read_link("/proc/thread-self")
        .ok()
        .and_then(|path| path.file_name()?.to_str()?.parse().ok())
        .unwrap_or(0);
}

/// The activity of one stage. Relaxed accesses suffice: the count guards no other memory.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Odd while the thread works.
    steps: AtomicU64,
    /// The thread that does the current piece of work.
    thread: AtomicU32,
}

/// A piece of work. It ends when this is dropped.
#[derive(Debug)]
#[must_use = "the work ends when this is dropped"]
pub(crate) struct Busy<'a>(&'a Activity);

impl Activity {
    /// Begins a piece of work. Only the thread that runs the stage may call this.
    pub(crate) fn begin(&self) -> Busy<'_> {
        self.thread.store(THREAD_ID.with(|id| *id), Ordering::Relaxed);
        self.step();
        Busy(self)
    }

    fn step(&self) {
        self.steps.store(self.steps.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    /// Returns whether the thread is runnable, and how often it has gone to sleep; `None` if the kernel does not say.
    fn scheduling(&self) -> Option<(bool, u64)> {
        let thread = self.thread.load(Ordering::Relaxed);
        let status = std::fs::read_to_string(format!("/proc/self/task/{thread}/status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let sleeps = field("voluntary_ctxt_switches:")?.parse().ok().filter(|&count| count > 0)?;
        Some((field("State:")?.starts_with('R'), sleeps))
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.step();
    }
}

/// The threads that wait for the disk.
#[derive(Debug, Default)]
pub(crate) struct Activities {
    /// The node loop, while it runs the log writer and the apply stage itself.
    pub(crate) inline: Activity,
    pub(crate) wal: Activity,
    pub(crate) commit: Activity,
    pub(crate) apply: Activity,
}

/// Samples the threads of a member.
#[derive(Debug)]
pub(crate) struct Sampler {
    activities: Arc<Activities>,
    /// In the order of the fields of [`Activities`].
    last: [Last; 4],
}

impl Sampler {
    pub(crate) fn new(activities: Arc<Activities>) -> Self {
        Self { activities, last: Default::default() }
    }

    /// Returns what each stage did since the last call, in the order of [`stages::stall::Stage::ALL`].
    pub(crate) fn sample(&mut self) -> [Sample; 3] {
        let (threads, [inline, wal, commit, apply]) = (&*self.activities, &mut self.last);
        let (inline, wal) = (inline.sample(&threads.inline, false), wal.sample(&threads.wal, true));
        [
            if inline == Sample::Waiting { inline } else { wal },
            commit.sample(&threads.commit, false),
            apply.sample(&threads.apply, false),
        ]
    }
}

/// The last sample of a thread.
#[derive(Debug, Default)]
struct Last {
    steps: u64,
    /// How often the thread had gone to sleep, if that was read during the current piece of work.
    sleeps: Option<u64>,
    /// Samples of the current piece of work in which that number had grown.
    wakeups: u32,
}

impl Last {
    fn sample(&mut self, activity: &Activity, is_wal: bool) -> Sample {
        let steps = activity.steps.load(Ordering::Relaxed);
        if steps != self.steps || steps.is_multiple_of(2) {
            *self = Self { steps, ..Self::default() };
            return Sample::Alive;
        }
        let Some((is_runnable, sleeps)) = activity.scheduling() else {
            // Most WAL writes are a single sync. For the other stages, a long job cannot be told from a stall.
            return if is_wal { Sample::Waiting } else { Sample::Alive };
        };
        let has_woken = self.sleeps.replace(sleeps).is_some_and(|before| before != sleeps);
        self.wakeups = self.wakeups.saturating_add(u32::from(has_woken));
        let counts = has_woken && (!is_wal || self.wakeups <= WAL_WAKEUPS_MAX);
        if is_runnable || counts { Sample::Alive } else { Sample::Waiting }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn long_job_is_alive_whenever_one_of_its_waits_ends() {
        let activities = Arc::new(Activities::default());
        let mut sampler = Sampler::new(Arc::clone(&activities));
        assert_eq!(sampler.sample(), [Sample::Alive; 3]);
        let (finish_sync, syncs) = mpsc::channel::<mpsc::Sender<()>>();
        let committer = std::thread::spawn(move || {
            let _busy = activities.commit.begin();
            for finished in syncs {
                finished.send(()).unwrap();
            }
        });
        for _ in 0..3 {
            // Twice, because the first sample of a job has nothing to compare with.
            while [sampler.sample()[1], sampler.sample()[1]] != [Sample::Waiting; 2] {
                std::thread::yield_now();
            }
            let (finished, wait) = mpsc::channel();
            finish_sync.send(finished).unwrap();
            wait.recv().unwrap();
            // The kernel shows a thread as asleep a moment before it counts the switch.
            while sampler.sample()[1] != Sample::Alive {
                std::thread::yield_now();
            }
        }
        drop(finish_sync);
        committer.join().unwrap();
        assert_eq!([sampler.sample(), sampler.sample()], [[Sample::Alive; 3]; 2]);
    }
}
