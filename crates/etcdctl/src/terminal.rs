//! The standard streams. No other module of this crate writes to them.

use std::io::{BufRead, BufReader, IsTerminal, Read, Stdin, Write};
use std::os::fd::AsFd;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};

use crate::Exit;

/// Most bytes that [`has_more_text`] looks at.
const REST_BYTES_MAX: u64 = 1 << 20;

/// Writes to standard output. If the reader is gone, the process exits quietly, as SIGPIPE would end it.
pub(crate) fn out(bytes: &[u8]) {
    if let Err(error) = try_out(bytes) {
        if error.kind() != std::io::ErrorKind::BrokenPipe {
            error_line(&format!(
                "Error: write to standard output: {}",
                gotext::system_error(&error)
            ));
        }
        std::process::exit(Exit::Error.code());
    }
}

/// Writes what clients have stored to standard output. A terminal gets its control characters as escapes.
pub(crate) fn out_shown(bytes: &[u8]) {
    if output_is_seen() {
        out(crate::output::shown::without_controls(bytes).as_bytes());
    } else {
        out(bytes);
    }
}

/// Writes to standard output, for a command that must not end halfway.
pub(crate) fn try_out(bytes: &[u8]) -> std::io::Result<()> {
    // Rust's own buffer would split the bytes at the last line end, which `Buffered` must avoid.
    let (stdout, mut rest) = (std::io::stdout().lock(), bytes);
    while !rest.is_empty() {
        match retry_on_intr(|| rustix::io::write(&stdout, rest)) {
            // Another program that shares the pipe, such as Node.js, has made it non-blocking.
            Err(Errno::AGAIN) => {
                retry_on_intr(|| poll(&mut [PollFd::new(&stdout, PollFlags::OUT)], None))?;
            }
            written => rest = &rest[written?..],
        }
    }
    Ok(())
}

pub(crate) fn out_line(line: &str) {
    out(format!("{line}\n").as_bytes());
}

/// Collects many lines for standard output, and writes them in large pieces. Dropping it writes the rest.
///
/// A piece ends within a line. So the output of a process that was killed does not look complete.
#[derive(Default)]
pub(crate) struct Buffered(Vec<u8>);

impl Buffered {
    const BYTES: usize = 64 << 10;

    pub(crate) fn line(&mut self, line: &[u8]) {
        self.0.extend_from_slice(line);
        self.0.push(b'\n');
        if self.0.len() >= Self::BYTES {
            let end = self.0.len() - "}\n".len();
            out(&self.0[..end]);
            self.0.drain(..end);
        }
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        out(&self.0);
    }
}

/// Writes to standard error. Errors are ignored: there is no other place to report them.
pub(crate) fn err(bytes: &[u8]) {
    let _ = etcdutl::progress::suspend(|| std::io::stderr().lock().write_all(bytes));
}

pub(crate) fn error_line(line: &str) {
    err(format!("{line}\n").as_bytes());
}

/// Reads the rest of standard input. Returns `None` if it is empty or cannot be read.
pub(crate) fn read_rest() -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match input().read_to_end(&mut bytes) {
        Ok(count) if count > 0 => Some(bytes),
        Ok(_) | Err(_) => None,
    }
}

/// Whether a person types the standard input.
pub(crate) fn input_is_typed() -> bool {
    std::io::stdin().is_terminal()
}

/// Whether standard output is a terminal.
pub(crate) fn output_is_seen() -> bool {
    std::io::stdout().is_terminal()
}

/// Whether standard error is a terminal.
pub(crate) fn errors_are_seen() -> bool {
    std::io::stderr().is_terminal()
}

/// Whether a person has typed this command, and reads its output.
///
/// A script that runs in a terminal has that terminal too. But an interactive shell gives each command a process group of its own, and a
/// script does not. `sudo` and `ssh -t` also do that for a script's command, so the parent must be a shell.
pub(crate) fn is_run_by_a_person() -> bool {
    const SHELLS: &[&str] =
        &["ash", "bash", "csh", "dash", "fish", "ksh", "nu", "sh", "tcsh", "zsh"];
    let has_own_group =
        rustix::termios::tcgetpgrp(std::io::stdin()) == Ok(rustix::process::getpid());
    let parent = format!("/proc/{}/comm", std::os::unix::process::parent_id());
    has_own_group
        && output_is_seen()
        && errors_are_seen()
        && std::fs::read_to_string(parent).is_ok_and(|name| SHELLS.contains(&name.trim_end()))
}

/// Returns the columns and lines of the terminal, or the usual ones if it does not say.
pub(crate) fn size() -> (usize, usize) {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0);
    size.map_or((80, 24), |size| (size.ws_col.into(), size.ws_row.into()))
}

/// Whether standard input is a file, neither a terminal nor a pipe.
pub(crate) fn input_is_file() -> bool {
    let input = std::io::stdin().as_fd().try_clone_to_owned().map(std::fs::File::from);
    input.and_then(|file| file.metadata()).is_ok_and(|found| found.is_file())
}

/// Locks standard input. Its buffer replaces that of [`Stdin`], which cannot be inspected without waiting for input.
pub(crate) fn input() -> MutexGuard<'static, BufReader<Stdin>> {
    static INPUT: LazyLock<Mutex<BufReader<Stdin>>> =
        LazyLock::new(|| Mutex::new(BufReader::new(std::io::stdin())));
    INPUT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns standard input without reading ahead, so that the rest stays for the script's next command.
pub(crate) fn unbuffered_input() -> impl BufRead {
    BufReader::with_capacity(1, UnbufferedInput)
}

struct UnbufferedInput;

impl Read for UnbufferedInput {
    fn read(&mut self, bytes: &mut [u8]) -> std::io::Result<usize> {
        let mut input = input();
        if input.buffer().is_empty() {
            Ok(rustix::io::read(input.get_ref(), bytes)?)
        } else {
            input.read(bytes)
        }
    }
}

/// Reads what has arrived on a file or a pipe, and returns whether that is more than white space.
///
/// It does not wait for the end of the input, because some callers leave their pipe open. So call it as late as possible.
pub(crate) fn has_more_text() -> std::io::Result<bool> {
    if input_is_typed() {
        return Ok(false);
    }
    // Devices such as /dev/null have no count.
    let unread = rustix::io::ioctl_fionread(std::io::stdin()).unwrap_or(0);
    let mut input = input();
    let arrived = input.buffer().len() as u64 + unread;
    let mut rest = Vec::new();
    (&mut *input).take(arrived.min(REST_BYTES_MAX)).read_to_end(&mut rest)?;
    Ok(crate::lines::has_text(&rest))
}

/// Reads keys as they are pressed, without echo. Dropping it restores the terminal.
pub(crate) struct Keyboard {
    saved: Option<rustix::termios::Termios>,
    bytes: tokio::sync::mpsc::Receiver<u8>,
}

impl Keyboard {
    /// Takes over standard input. If that is not a terminal, no key ever arrives.
    pub(crate) fn open() -> Self {
        use rustix::termios::{
            LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcgetpgrp, tcsetattr,
        };
        let stdin = std::io::stdin();
        // A background process, such as the child of `timeout`, would be stopped.
        let is_foreground =
            tcgetpgrp(&stdin).ok().is_none_or(|group| group == rustix::process::getpgrp());
        let saved = tcgetattr(&stdin).ok().filter(|saved| {
            let mut raw = saved.clone();
            raw.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON);
            raw.special_codes[SpecialCodeIndex::VMIN] = 1;
            is_foreground && tcsetattr(&stdin, OptionalActions::Now, &raw).is_ok()
        });
        let (sender, bytes) = tokio::sync::mpsc::channel(1);
        if saved.is_some() {
            // A read cannot be cancelled, so the thread ends with the process.
            std::thread::spawn(move || {
                stdin
                    .lock()
                    .bytes()
                    .map_while(Result::ok)
                    .try_for_each(|byte| sender.blocking_send(byte))
            });
        }
        Self { saved, bytes }
    }

    /// Waits for the next byte.
    pub(crate) async fn next(&mut self) -> u8 {
        match self.bytes.recv().await {
            Some(byte) => byte,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(saved) = &self.saved {
            // This fails only if the terminal is gone.
            let _ = rustix::termios::tcsetattr(
                std::io::stdin(),
                rustix::termios::OptionalActions::Now,
                saved,
            );
        }
    }
}
