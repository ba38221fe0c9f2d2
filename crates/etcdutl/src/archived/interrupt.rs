//! Removes a partly written database, which may have been decrypted, when a signal ends the command.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cmdline::Failure;
use locks::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::CALLER;
use crate::log::{self, text};

/// While this exists, a signal removes a directory and ends the process. Afterwards, the first signal lets the command finish.
pub(super) struct RemoveOnSignal(Arc<Mutex<Option<PathBuf>>>);

impl RemoveOnSignal {
    pub(super) fn new(dir: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::error(format!("handle signals: {error}"));
        let wanted =
            [SIGHUP, SIGINT, SIGQUIT, SIGTERM].into_iter().filter(|signal| !is_ignored(*signal));
        let mut signals = Signals::new(wanted).map_err(failed)?;
        let guard = Self(Arc::new(Mutex::new(Some(dir.to_owned()))));
        let shared = Arc::clone(&guard.0);
        let handle = move || {
            for (count, signal) in signals.forever().enumerate() {
                // The lock keeps the command from using a directory that is half removed.
                let dir = shared.lock();
                match &*dir {
                    Some(dir) => remove(dir),
                    None if count == 0 => {
                        log::info(CALLER, "the database is complete; finishing", &[]);
                        continue;
                    }
                    None => {}
                }
                // This fails only for an unknown signal.
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
        };
        std::thread::Builder::new().spawn(handle).map_err(failed)?;
        Ok(guard)
    }
}

impl Drop for RemoveOnSignal {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

fn remove(dir: &Path) {
    // The command may create a file during the first attempt.
    if let Err(error) = std::fs::remove_dir_all(dir).or_else(|_| std::fs::remove_dir_all(dir)) {
        let fields =
            [("path", text(&dir.display().to_string())), ("error", text(&error.to_string()))];
        log::warn(CALLER, "failed to remove the unfinished database", &fields);
    }
}

/// Returns true if the process was started with this signal ignored, as by `nohup`.
fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}
