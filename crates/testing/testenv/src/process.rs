//! The launcher of all servers under test: members, proxies and helpers such as an S3 server.
//!
//! A [`Process`] owns its child. A thread reads the child's log, and every wait fails as soon as the child has exited.
//!
//! Dropping a process kills and reaps it. If nothing is dropped (after an interrupt, an abort, or SIGKILL of the test), the kernel
//! kills the child. It does so when the *thread* that started the child ends, so a long-lived [`Spawner`] thread starts all children.
//!
//! A dropped process also prints the end of its log. The test harness shows that output only if the test fails, by a panic or with an
//! error. A binary gets the same behaviour from [`show_logs_on_error`].

mod log;
mod threads;

use std::fs::{self, File};
use std::io::{self, PipeReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, set_parent_process_death_signal};

use self::log::Log;
pub use self::log::show_logs_on_error;
pub use self::threads::keep_default_threads;
use crate::{CommandExt as _, TIMEOUT, lock, poll};

/// Part of the line that a member logs when it is ready. etcd's own tests wait for it too.
const READY: &str = "ready to serve client requests";

/// A running server. It does not inherit the `ETCD_` variables of the test.
#[derive(Debug)]
pub struct Process {
    /// Locked for single calls that do not block.
    child: Mutex<Child>,
    name: String,
    log: Arc<Log>,
}

impl Process {
    /// Starts a command whose stdout and stderr are its log, which is also appended to a file. Errors call the process `name`.
    pub fn spawn(command: Command, name: String, log_path: &Path) -> io::Result<Self> {
        Self::spawn_from(Spawner::global(), command, name, log_path)
    }

    /// Like [`Self::spawn`], from the given thread.
    pub fn spawn_from(
        spawner: &Spawner,
        mut command: Command,
        name: String,
        log_path: &Path,
    ) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(log_path);
        let file = file.map_err(|error| failed(&format!("open {}", log_path.display()), &error))?;
        let (reader, writer) = io::pipe()?;
        command.stdout(writer.try_clone()?).stderr(writer);
        Self::launch(spawner, command, name, reader, Some(file))
    }

    /// Starts a command whose stderr is its log, which is kept only in memory.
    pub fn start(mut command: Command) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let name = format!("{command:?}");
        command.stderr(writer);
        Self::launch(Spawner::global(), command, name, reader, None)
    }

    /// Like [`Self::start`], for tests that control stderr themselves. The log is stdout.
    pub fn start_with_stderr(mut command: Command, stderr: Stdio) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let name = format!("{command:?}");
        command.stdout(writer).stderr(stderr);
        Self::launch(Spawner::global(), command, name, reader, None)
    }

    fn launch(
        spawner: &Spawner,
        mut command: Command,
        name: String,
        reader: PipeReader,
        file: Option<File>,
    ) -> io::Result<Self> {
        command.default_signals().stdin(Stdio::null());
        for (variable, _) in std::env::vars_os() {
            let is_set = command.get_envs().any(|(set, _)| set == variable);
            if variable.to_string_lossy().starts_with("ETCD_") && !is_set {
                command.env_remove(variable);
            }
        }
        threads::choose(&mut command);
        let log = Log::follow(reader, file)?;
        // This drops the command and so our writing ends of the pipe: the log ends when the child exits.
        let child = spawner.spawn(command);
        let child = child.map_err(|error| failed(&format!("start {name}"), &error))?;
        Ok(Self { child: Mutex::new(child), name, log })
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        lock(&self.child).id()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        self.log.tail()
    }

    /// Log lines of level warn and above since the start.
    pub fn complaints(&self) -> Vec<String> {
        self.log.complaints()
    }

    /// The log from its first line, or from the oldest line that is still in memory. The iterator waits for new lines, and ends when
    /// the process has exited. It yields errors once [`TIMEOUT`] has passed since this call.
    pub fn lines(&self) -> impl Iterator<Item = io::Result<String>> + use<> {
        Arc::clone(&self.log).lines(Instant::now() + TIMEOUT)
    }

    /// The exit status, or `None` while the process runs.
    pub fn try_wait(&self) -> io::Result<Option<ExitStatus>> {
        lock(&self.child).try_wait()
    }

    /// Fails if the process has exited.
    pub fn check_running(&self) -> io::Result<()> {
        let Some(status) = self.try_wait()? else { return Ok(()) };
        self.log.drain();
        Err(self.error(&format!("ended by itself ({status})")))
    }

    /// Waits until the member logs that it is ready to serve clients.
    pub fn wait_ready(&self, timeout: Duration) -> io::Result<()> {
        self.find_line(READY, timeout).map(drop)
    }

    /// Waits for a log line with this text, and returns it. The line may have been logged before this call.
    pub fn wait_logged(&self, text: &str) -> io::Result<String> {
        self.find_line(text, TIMEOUT)
    }

    fn find_line(&self, text: &str, timeout: Duration) -> io::Result<String> {
        let mut lines = Arc::clone(&self.log).lines(Instant::now() + timeout);
        match lines.find(|line| line.as_ref().map_or(true, |line| line.contains(text))) {
            Some(Ok(line)) => Ok(line),
            Some(Err(_)) => Err(self.error(&format!("has not logged {text:?} in {timeout:?}"))),
            None => Err(self.error(&format!("ended before it logged {text:?}"))),
        }
    }

    /// Waits for a condition, for at most [`TIMEOUT`]. Fails if the process exits first.
    pub fn wait_until(&self, what: &str, mut holds: impl FnMut() -> bool) -> io::Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !holds() {
            self.check_running().map_err(|error| failed(&format!("wait until {what}"), &error))?;
            if Instant::now() >= deadline {
                return Err(self.error(&format!("has not reached this in {TIMEOUT:?}: {what}")));
            }
            thread::sleep(crate::CONDITION_INTERVAL);
        }
        Ok(())
    }

    /// Sends a signal, unless the process has exited.
    ///
    /// After SIGSTOP, waits until the main thread has stopped: the other threads keep answering requests until that thread gets a CPU
    /// and takes the signal. It does not wait for all threads, because a thread that waits for a stalled disk cannot stop.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let mut child = lock(&self.child);
        // The ID of a reaped child may belong to another process.
        if child.try_wait()?.is_some() {
            return Ok(());
        }
        kill_process(Pid::from_child(&child), signal)?;
        if signal == Signal::STOP {
            poll(Instant::now() + TIMEOUT, || {
                let status = fs::read_to_string(format!("/proc/{}/status", child.id()))?;
                Ok((status.contains("(stopped)") || status.contains("(zombie)")).then_some(()))
            })?;
        }
        Ok(())
    }

    /// Waits until the process has exited and its log is complete, for at most [`TIMEOUT`].
    pub fn wait(&self) -> io::Result<ExitStatus> {
        let status = poll(Instant::now() + TIMEOUT, || self.try_wait());
        let status = status.map_err(|error| self.error(&format!("does not exit ({error})")))?;
        self.log.drain();
        Ok(status)
    }

    /// Stops the process (SIGTERM) and waits for its exit.
    pub fn stop(self) -> io::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait()
    }

    /// Kills the process (SIGKILL) and waits for its exit.
    pub fn kill(self) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL)?;
        self.wait()
    }

    fn error(&self, problem: &str) -> io::Error {
        io::Error::other(format!("{} {problem}:\n{}", self.name, self.log_tail()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let end = match self.try_wait() {
            Ok(Some(status)) => status.to_string(),
            Ok(None) | Err(_) => "still running".to_owned(),
        };
        // Errors are ignored: nothing else can end the process.
        let _ = self.signal(Signal::KILL).and_then(|()| self.wait());
        log::show(format!("log of {} ({end}):\n{}", self.name, self.log_tail()));
    }
}

fn failed(action: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{action}: {error}"))
}

/// A command to start, and the channel for its child.
type SpawnRequest = (Command, mpsc::Sender<io::Result<Child>>);

/// A thread that starts children. It ends when this handle is dropped, and the kernel then kills them.
#[derive(Debug)]
pub struct Spawner(mpsc::Sender<SpawnRequest>);

impl Spawner {
    /// Starts the thread, which first calls `prepare` to set up what its children inherit.
    pub fn new(prepare: impl FnOnce() + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::channel::<SpawnRequest>();
        thread::spawn(move || {
            prepare();
            for (mut command, reply) in receiver {
                let _ = reply.send(command.spawn());
            }
        });
        Self(sender)
    }

    /// The spawner that lasts as long as this process.
    pub fn global() -> &'static Self {
        static GLOBAL: OnceLock<Spawner> = OnceLock::new();
        GLOBAL.get_or_init(|| Self::new(|| ()))
    }

    /// Starts a child.
    #[allow(unsafe_code, reason = "std has no safe way to set a child's parent-death signal")]
    pub fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let bind = || set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from);
        // SAFETY: `bind` runs between fork and exec. It makes one system call, and does not allocate.
        unsafe { command.pre_exec(bind) };
        let gone = || io::Error::other("the spawner thread has ended");
        let (reply, child) = mpsc::channel();
        self.0.send((command, reply)).map_err(|_| gone())?;
        child.recv().map_err(|_| gone())?
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;
    use crate::ChildExt as _;

    fn shell(script: &str) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Process::start(command).unwrap()
    }

    #[test]
    fn waits_fail_with_the_log_when_the_process_exits() {
        let process = shell("echo $((6 * 7)) >&2; exit 3");
        let error = process.wait_ready(TIMEOUT).unwrap_err().to_string();
        assert!(error.contains("ended before") && error.ends_with("  42\n"), "{error}");
        let error = process.wait_until("never", || false).unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.ends_with("  42\n"), "{error}");
        assert_eq!(process.wait_logged("42").unwrap(), "42");
    }

    #[test]
    fn process_has_stopped_when_the_signal_returns() {
        let process = shell("exec sleep 600");
        for _ in 0..100 {
            process.signal(Signal::STOP).unwrap();
            let status = fs::read_to_string(format!("/proc/{}/status", process.pid()));
            assert!(status.unwrap().contains("(stopped)"));
            process.signal(Signal::CONT).unwrap();
        }
    }

    #[test]
    fn dropped_process_is_reaped() {
        let pid = shell("exec sleep 600").pid();
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }

    #[test]
    fn kernel_kills_the_children_of_a_spawner_that_ends() {
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = Spawner::new(|| ()).spawn(command).unwrap();
        assert_eq!(child.timed_wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    /// The test runs itself again, so that it sees what the harness shows.
    #[test]
    fn log_is_shown_only_if_the_test_fails() -> Result<(), &'static str> {
        const INNER: &str = "TESTENV_OUTCOME";
        if let Ok(outcome) = std::env::var(INNER) {
            let process = shell("echo line $((6 * 7)) >&2; exec sleep 600");
            process.wait_logged("line").unwrap();
            assert_ne!(outcome, "panic");
            return if outcome == "error" { Err("failed") } else { Ok(()) };
        }
        for (outcome, is_shown) in [("success", false), ("panic", true), ("error", true)] {
            let mut test = Command::new(std::env::current_exe().unwrap());
            test.arg("log_is_shown_only").env(INNER, outcome).env_remove("RUST_TEST_NOCAPTURE");
            let output = test.timed_output().unwrap();
            let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert_eq!(shown.contains("line 42"), is_shown, "{outcome}: {shown}");
        }
        Ok(())
    }
}
