//! A child process that never outlives this one, and whose log is read.
//!
//! [`Process`] owns the child: dropping it kills and reaps it. If nothing is dropped (after an interrupt, an abort, or
//! SIGKILL of the test), the kernel kills the child, because it was started with `setpriv --pdeathsig`. The kernel does
//! so when the *thread* ends that has started the child. So a [`Spawner`] thread that outlives them starts all children.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use testenv::{ChildExt as _, CommandExt as _};

/// Part of the line that etcd logs when it is ready to serve clients; etcd's own test suite waits for it as well.
const READY: &str = "ready to serve client requests";

/// Number of log lines kept in memory for error messages.
const TAIL_LINES: usize = 60;

/// Longest time for a process to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Tool of util-linux that asks the kernel for a signal at its parent's death, and then executes the program.
const SETPRIV: &str = "/usr/bin/setpriv";

/// A command that executes `program`. If `setpriv` is installed, the kernel kills the program when this process dies.
pub(crate) fn bound_command(program: &Path) -> Command {
    if !Path::new(SETPRIV).is_file() {
        return Command::new(program);
    }
    let mut command = Command::new(SETPRIV);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// Runs a command with a deadline, while other tasks continue.
pub(crate) async fn timed_output(command: &mut Command) -> Result<Output> {
    let mut command = std::mem::replace(command, Command::new(""));
    Ok(tokio::task::spawn_blocking(move || command.timed_output()).await??)
}

/// Runs a command that must succeed, and returns its output.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let what = format!("{command:?}");
    let output = timed_output(command).await.with_context(|| what.clone())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{what}: {}: {errors}", output.status);
    String::from_utf8(output.stdout).context(what)
}

/// A running child.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    what: String,
    log: Arc<Log>,
}

impl Process {
    /// Starts a command whose output is appended to a file. `what` is its name in errors.
    pub(crate) fn spawn(command: Command, what: String, log_path: &Path) -> Result<Self> {
        Self::spawn_from(Spawner::global(), command, what, log_path)
    }

    /// Like [`Self::spawn`], from the given thread.
    pub(crate) fn spawn_from(
        spawner: &Spawner,
        mut command: Command,
        what: String,
        log_path: &Path,
    ) -> Result<Self> {
        let (reader, writer) = std::io::pipe().context("make a pipe for the log")?;
        command
            .default_signals()
            .stdin(Stdio::null())
            .stdout(writer.try_clone().context("share the log pipe")?)
            .stderr(writer);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ETCD_") {
                command.env_remove(name);
            }
        }
        let file = File::options().create(true).append(true).open(log_path);
        let file = file.with_context(|| format!("open {}", log_path.display()))?;
        // This call drops the command and so our writing ends of the pipe: the log ends when the child exits, not when we do.
        let child = spawner.spawn(command).with_context(|| format!("start {what}"))?;
        let log = Arc::new(Log::default());
        let sink = Arc::clone(&log);
        std::thread::Builder::new()
            .name("member-log".to_owned())
            .spawn(move || sink.follow(reader, file))
            .context("start the log thread")?;
        Ok(Self { child, what, log })
    }

    /// Waits until the process logs that it is ready to serve clients.
    pub(crate) fn wait_ready(&self, timeout: Duration) -> Result<()> {
        match self.log.wait(Instant::now() + timeout) {
            Progress::Ready => Ok(()),
            Progress::Ended => bail!("{} ended while starting:\n{}", self.what, self.log.tail()),
            Progress::Starting => {
                bail!("{} not ready in {timeout:?}:\n{}", self.what, self.log.tail())
            }
        }
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        self.log.tail()
    }

    /// Log lines of level warn and above since the start.
    pub(crate) fn complaints(&self) -> Vec<String> {
        self.log.lock().complaints.clone()
    }

    /// The exit status, or `None` while the process runs.
    pub(crate) fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().with_context(|| format!("ask for the end of {}", self.what))
    }

    /// Sends a signal.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.child), signal)
            .with_context(|| format!("send {signal:?} to {}", self.what))
    }

    /// Stops the process (SIGTERM) and waits for its exit. Blocks this thread.
    pub(crate) fn stop(mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            self.check_stop_deadline(deadline)?;
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Stops the process (SIGTERM) and waits for its exit, while other tasks continue.
    pub(crate) async fn stop_async(mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            self.check_stop_deadline(deadline)?;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn check_stop_deadline(&self, deadline: Instant) -> Result<()> {
        if Instant::now() > deadline {
            bail!(
                "{} did not stop in {STOP_TIMEOUT:?} after SIGTERM:\n{}",
                self.what,
                self.log_tail()
            );
        }
        Ok(())
    }

    /// Kills the process (SIGKILL) and waits for its exit.
    pub(crate) fn kill(mut self) -> Result<ExitStatus> {
        self.child.kill().context("send SIGKILL")?;
        self.child.timed_wait().with_context(|| format!("wait for {}", self.what))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.timed_wait();
    }
}

/// A command to start, and the channel for its child.
type SpawnRequest = (Command, mpsc::Sender<std::io::Result<Child>>);

/// A thread that starts children. It ends when this handle is dropped, and the kernel then kills them.
#[derive(Debug)]
pub(crate) struct Spawner(mpsc::Sender<SpawnRequest>);

impl Spawner {
    /// Starts the thread, which first calls `prepare` to set up what its children inherit.
    pub(crate) fn new(prepare: impl FnOnce() + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::channel::<SpawnRequest>();
        std::thread::spawn(move || {
            prepare();
            for (mut command, reply) in receiver {
                let _ = reply.send(command.spawn());
            }
        });
        Self(sender)
    }

    /// The spawner that lasts as long as this process.
    pub(crate) fn global() -> &'static Self {
        static GLOBAL: OnceLock<Spawner> = OnceLock::new();
        GLOBAL.get_or_init(|| Self::new(|| ()))
    }

    /// Starts a child.
    pub(crate) fn spawn(&self, command: Command) -> Result<Child> {
        let (reply, child) = mpsc::channel();
        self.0.send((command, reply)).ok().context("the starting thread is gone")?;
        Ok(child.recv().context("the starting thread is gone")??)
    }
}

/// The file with everything that a member has printed: next to its data directory, with `.log` added.
pub(crate) fn log_path(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.to_owned().into_os_string();
    name.push(".log");
    PathBuf::from(name)
}

/// State of a member that was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Progress {
    #[default]
    Starting,
    Ready,
    Ended,
}

/// The log of a process; filled by a thread, read by the test.
#[derive(Debug, Default)]
struct Log {
    /// Guards the content; locked for one line at a time.
    content: Mutex<Content>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Content {
    progress: Progress,
    tail: VecDeque<String>,
    complaints: Vec<String>,
}

impl Log {
    fn lock(&self) -> std::sync::MutexGuard<'_, Content> {
        self.content.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn follow(&self, reader: std::io::PipeReader, mut file: File) {
        for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
            // Write errors are ignored: if reading stopped because of a full disk, the member would block on its log.
            let _ = file.write_all(&line).and_then(|()| file.write_all(b"\n"));
            let line = String::from_utf8_lossy(&line).into_owned();
            let mut content = self.lock();
            if line.contains(READY) && content.progress == Progress::Starting {
                content.progress = Progress::Ready;
                self.changed.notify_all();
            }
            if ["warn", "error", "panic", "fatal"]
                .iter()
                .any(|level| line.contains(&format!("\"level\":\"{level}\"")))
            {
                content.complaints.push(line.clone());
            }
            if content.tail.len() == TAIL_LINES {
                content.tail.pop_front();
            }
            content.tail.push_back(line);
        }
        self.lock().progress = Progress::Ended;
        self.changed.notify_all();
    }

    fn wait(&self, deadline: Instant) -> Progress {
        let mut content = self.lock();
        while content.progress == Progress::Starting {
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { break };
            content =
                self.changed.wait_timeout(content, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        content.progress
    }

    fn tail(&self) -> String {
        self.lock().tail.iter().map(|line| format!("  {line}\n")).collect()
    }
}
