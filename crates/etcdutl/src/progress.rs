//! A line on the terminal that shows how far a long job is, for `etcdutl` and `etcdctl`. Nothing is shown unless standard error is a terminal.

use std::sync::LazyLock;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

/// A shorter job shows nothing.
const DELAY: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The lines of all jobs.
static LINES: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// The line of one job. Dropping it removes the line.
#[derive(Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Shows the time that a job has taken, for a job that does not say how far it is.
    #[must_use]
    pub fn start(job: &str) -> Self {
        Self::with_template(job, "{spinner} {msg} ({elapsed})")
    }

    /// Shows a number of keys.
    #[must_use]
    pub fn of_keys(job: &str) -> Self {
        Self::with_template(job, "{msg} [{bar:30}] {pos} of {len} keys ({elapsed})")
    }

    /// Shows a number of bytes.
    #[must_use]
    pub fn of_bytes(job: &str) -> Self {
        Self::with_template(
            job,
            "{msg} [{bar:30}] {decimal_bytes} of {decimal_total_bytes} ({elapsed})",
        )
    }

    fn with_template(job: &str, template: &str) -> Self {
        let style = ProgressStyle::with_template(template).expect("the templates are valid");
        let bar = ProgressBar::hidden()
            .with_style(style.progress_chars("=> "))
            .with_finish(ProgressFinish::AndClear);
        bar.set_message(gotext::escape_controls(job).into_owned());
        if !LINES.is_hidden() {
            let waiting = bar.downgrade();
            // Without a thread, the job runs without its line.
            let _ = std::thread::Builder::new().spawn(move || {
                std::thread::sleep(DELAY);
                if let Some(bar) = waiting.upgrade() {
                    LINES.add(bar).enable_steady_tick(REDRAW_INTERVAL);
                }
            });
        }
        Self(bar)
    }

    /// Records how much of the job is done.
    pub fn set(&self, done: u64, total: u64) {
        if self.0.length() != Some(total) {
            self.0.set_length(total);
        }
        self.0.set_position(done);
    }
}

/// Shows a job until it completes.
pub async fn during<T>(job: &str, work: impl Future<Output = T>) -> T {
    let _progress = Progress::start(job);
    work.await
}

/// Removes the lines while `print` writes to the terminal. It holds a lock, so `print` must not call it again.
pub fn suspend<T>(print: impl FnOnce() -> T) -> T {
    LINES.suspend(print)
}
