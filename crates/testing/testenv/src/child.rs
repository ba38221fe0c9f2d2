//! Child processes that react to signals, and that cannot make a test hang.

use std::io::{self, BufRead as _, BufReader, Read};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Instant;

use crate::{TIMEOUT, poll};

/// Starts commands in tests.
pub trait CommandExt {
    /// Restores the default handling of SIGINT, SIGQUIT and SIGHUP in the child. Call it before sending one of these.
    ///
    /// A script starts background jobs with SIGINT and SIGQUIT ignored, `nohup` ignores SIGHUP, and all descendants inherit that.
    fn default_signals(&mut self) -> &mut Self;

    /// Like [`Command::output`], but kills the child and fails after [`TIMEOUT`]. Always captures stdout and stderr, and closes
    /// stdin; to provide input, spawn the child and use [`ChildExt::timed_output`].
    fn timed_output(&mut self) -> io::Result<Output>;
}

impl CommandExt for Command {
    #[allow(unsafe_code, reason = "std has no safe way to reset a child's signals")]
    fn default_signals(&mut self) -> &mut Self {
        let reset = || {
            for signal in [libc::SIGINT, libc::SIGQUIT, libc::SIGHUP] {
                // SAFETY: `SIG_DFL` installs no handler, so no code of ours can run in signal context.
                if unsafe { libc::signal(signal, libc::SIG_DFL) } == libc::SIG_ERR {
                    return Err(io::Error::last_os_error());
                }
            }
            Ok(())
        };
        // SAFETY: `reset` runs between fork and exec. It only calls `signal`, which is async-signal-safe, and does not allocate.
        unsafe { self.pre_exec(reset) }
    }

    fn timed_output(&mut self) -> io::Result<Output> {
        self.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        self.spawn()?.timed_output()
    }
}

/// Waits for child processes in tests.
pub trait ChildExt {
    /// Like [`Child::wait`], but kills the child and fails after [`TIMEOUT`].
    fn timed_wait(&mut self) -> io::Result<ExitStatus>;

    /// Like [`Child::wait_with_output`], but kills the child and fails after [`TIMEOUT`].
    fn timed_output(self) -> io::Result<Output>;
}

impl ChildExt for Child {
    fn timed_wait(&mut self) -> io::Result<ExitStatus> {
        wait_until(self, Instant::now() + TIMEOUT)
    }

    fn timed_output(self) -> io::Result<Output> {
        output_until(self, Instant::now() + TIMEOUT)
    }
}

/// Like [`BufRead::lines`](io::BufRead::lines) for a child's pipe, but yields errors once [`TIMEOUT`] has passed since this call.
pub fn lines(pipe: impl Read + Send + 'static) -> impl Iterator<Item = io::Result<String>> {
    let deadline = Instant::now() + TIMEOUT;
    let (sender, receiver) = channel();
    thread::spawn(move || BufReader::new(pipe).lines().try_for_each(|line| sender.send(line)));
    std::iter::from_fn(move || {
        match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => Some(line),
            Err(RecvTimeoutError::Timeout) => Some(Err(io::ErrorKind::TimedOut.into())),
            Err(RecvTimeoutError::Disconnected) => None,
        }
    })
}

fn wait_until(child: &mut Child, deadline: Instant) -> io::Result<ExitStatus> {
    drop(child.stdin.take());
    let status = poll(deadline, || child.try_wait());
    if status.is_err() {
        child.kill()?;
        child.wait()?;
    }
    status
}

fn output_until(mut child: Child, deadline: Instant) -> io::Result<Output> {
    let (stdout, stderr) =
        (read_in_thread(child.stdout.take()), read_in_thread(child.stderr.take()));
    let status = wait_until(&mut child, deadline)?;
    // A grandchild may keep the pipes open after the child has exited.
    let finish = |pipe: Receiver<io::Result<Vec<u8>>>| {
        let left = deadline.saturating_duration_since(Instant::now());
        pipe.recv_timeout(left).map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    };
    Ok(Output { status, stdout: finish(stdout)?, stderr: finish(stderr)? })
}

fn read_in_thread(pipe: Option<impl Read + Send + 'static>) -> Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = pipe.map_or(Ok(0), |mut pipe| pipe.read_to_end(&mut bytes));
        // The receiver is gone after a timeout.
        let _ = sender.send(read.map(|_| bytes));
    });
    receiver
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn child_that_does_not_exit_is_killed_at_the_deadline() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let error = wait_until(&mut child, Instant::now()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    }

    #[test]
    fn output_larger_than_a_pipe_is_captured() {
        let script = "head -c 1000000 /dev/zero >&2; echo out; exit 3";
        let output = Command::new("sh").args(["-c", script]).timed_output().unwrap();
        assert_eq!((output.status.code(), output.stderr.len()), (Some(3), 1_000_000));
        assert_eq!(output.stdout, b"out\n");
    }

    /// The test runs itself again with the signals ignored, as a script's background job has them.
    #[test]
    fn signals_that_the_test_inherited_as_ignored_reach_the_child() {
        const INNER: &str = "TESTENV_SIGNALS_IGNORED";
        if std::env::var_os(INNER).is_some() {
            for signal in [libc::SIGINT, libc::SIGHUP] {
                let mut shell = Command::new("sh");
                shell.args(["-c", &format!("kill -{signal} $$")]);
                assert!(shell.timed_output().unwrap().status.success());
                let status = shell.default_signals().timed_output().unwrap().status;
                assert_eq!(status.signal(), Some(signal));
            }
        } else {
            let mut shell = Command::new("sh");
            shell.args(["-c", "trap '' INT QUIT HUP; exec \"$0\" inherited_as_ignored"]);
            shell.arg(std::env::current_exe().unwrap()).env(INNER, "1");
            let report = String::from_utf8(shell.timed_output().unwrap().stdout).unwrap();
            assert!(report.contains("ok. 1 passed"), "{report}");
        }
    }
}
