//! Signals. SIGTERM and SIGINT stop the member cleanly. Then the process ends by the same signal, as with etcd, so that its
//! parent process sees the reason.
//!
//! Other signals have the same effect as in Go programs ([`handle_other_signals`]): SIGQUIT prints the state of all threads and ends
//! the process with code 2, and signals that mean nothing to etcd are ignored. SIGHUP keeps its default effect, which is to
//! end the process, unless the binary has a `--runtime-config-file` to reload. The binary also reloads on SIGUSR2.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::member::bootstrap::StartError;

/// Signals that end a process by default, but are ignored by Go programs. Scripts that rotate logs send the first two.
const IGNORED_SIGNALS: &[i32] = &[
    signal_hook::consts::SIGUSR1,
    signal_hook::consts::SIGUSR2,
    signal_hook::consts::SIGALRM,
    signal_hook::consts::SIGVTALRM,
    signal_hook::consts::SIGPROF,
    signal_hook::consts::SIGIO,
    signal_hook::consts::SIGXCPU,
    // A file has reached the maximum size. The write fails, too.
    signal_hook::consts::SIGXFSZ,
];

/// Exit code after SIGQUIT, as with a Go program that prints its stacks.
const QUIT_EXIT_CODE: i32 = 2;

/// A signal that asks for a clean stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// SIGINT, for example after Ctrl-C.
    Interrupt,
    /// SIGTERM, for example from `systemctl stop`.
    Terminate,
}

impl Stop {
    /// The signal's name as etcd logs it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Interrupt => "interrupt",
            Self::Terminate => "terminated",
        }
    }

    /// Logs that this signal starts a shutdown.
    pub fn log_shutdown(self) {
        tracing::info!(signal = self.name(), "received signal; shutting down");
    }
}

/// Receives SIGINT and SIGTERM from its creation on. They no longer end the process by themselves.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    received: Option<Stop>,
}

impl StopSignals {
    /// Installs the signal handlers. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn listen() -> Result<Self, StartError> {
        Self::install().map_err(|source| StartError::System { what: "listen to signals", source })
    }

    fn install() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            received: None,
        })
    }

    /// Runs `work` until it completes or a signal has arrived, now or earlier. If both hold, `work` wins: a member that has failed must
    /// not end as if it had only been asked to stop.
    ///
    /// # Errors
    /// The signal.
    pub async fn unless_received<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Stop> {
        tokio::select! {
            biased;
            output = work => Ok(output),
            signal = self.first() => Err(signal),
        }
    }

    /// Waits for the first signal.
    pub(crate) async fn first(&mut self) -> Stop {
        let stop = match self.received {
            Some(stop) => stop,
            None => tokio::select! {
                _ = self.interrupt.recv() => Stop::Interrupt,
                _ = self.terminate.recv() => Stop::Terminate,
            },
        };
        *self.received.insert(stop)
    }
}

/// Ends the process by the signal, with its default effect. For process 1, signals have no default effect, so it exits instead.
pub fn exit_by_signal(stop: Stop) -> ExitCode {
    let number = match stop {
        Stop::Interrupt => signal_hook::consts::SIGINT,
        Stop::Terminate => signal_hook::consts::SIGTERM,
    };
    if std::process::id() != 1 {
        // Returns only if this fails.
        let _ = signal_hook::low_level::emulate_default_handler(number);
    }
    ExitCode::SUCCESS
}

/// Handles the signals that do not ask for a clean stop, for the whole process: those without a meaning for etcd are
/// ignored, and SIGQUIT ends the process at once, after a line for each thread. `print` writes them to stderr; it must return even
/// if the pipe behind stderr is full.
///
/// # Errors
/// A signal cannot be handled, or the thread that waits for SIGQUIT cannot be started.
pub fn handle_other_signals(print: fn(&str)) -> std::io::Result<()> {
    for signal in IGNORED_SIGNALS {
        // A handler instead of `SIG_IGN`, which child processes would inherit. The flag is not used.
        signal_hook::flag::register(*signal, Arc::new(AtomicBool::new(false)))?;
    }
    let mut quit = signal_hook::iterator::Signals::new([signal_hook::consts::SIGQUIT])?;
    // This needs its own thread, because the runtime may be what hangs.
    std::thread::Builder::new().name("quit".to_owned()).spawn(move || {
        if quit.forever().next().is_some() {
            print(&threads());
            std::process::exit(QUIT_EXIT_CODE);
        }
    })?;
    Ok(())
}

/// Returns the state of each thread, as far as the system shows it: `thread 7 "commit": S futex_wait_queue`.
fn threads() -> String {
    let mut text = "SIGQUIT: quit\n".to_owned();
    for task in std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let read = |file: &str| std::fs::read_to_string(task.path().join(file)).unwrap_or_default();
        let (name, status) = (read("comm"), read("stat"));
        // The state comes after the name, which is in parentheses and may hold anything.
        let state =
            status.rsplit_once(") ").map_or("", |(_, rest)| rest.get(..1).unwrap_or_default());
        let id = task.file_name();
        text.push_str(&format!(
            "thread {} {:?}: {state} {}\n",
            id.to_string_lossy(),
            name.trim_end(),
            read("wchan")
        ));
    }
    text
}
