//! The log outputs. Each is written to by one thread, that of its [`super::queue::Queue`].

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::SystemTime;

use config::{AuditOutput, AuditOutputs};

use super::Output;
use super::journal::Journal;
use super::queue::Entry;
use super::rotate::{RotatingFile, Rotation};

/// An opened output.
#[derive(Debug)]
pub(crate) enum Sink {
    Stderr,
    Stdout,
    File(File),
    Rotating(RotatingFile),
    Journal(Journal),
}

/// Opens an output.
pub(crate) fn open(output: &Output, rotation: Option<&Rotation>) -> Result<Sink, String> {
    Ok(match output {
        Output::Stderr => Sink::Stderr,
        Output::Stdout => Sink::Stdout,
        Output::Journal => {
            Sink::Journal(Journal::open().map_err(|error| format!("can't find journal ({error})"))?)
        }
        Output::File(path) => {
            let refused =
                |error| format!("couldn't open sink {:?}: {error}", path.display().to_string());
            match rotation {
                Some(rotation) => {
                    Sink::Rotating(RotatingFile::open(path, rotation.clone()).map_err(refused)?)
                }
                None => Sink::File(
                    OpenOptions::new().append(true).create(true).open(path).map_err(refused)?,
                ),
            }
        }
    })
}

impl Sink {
    /// Writes a line; one that the journal does not take goes to stderr.
    pub(crate) fn write(&mut self, line: &Entry) -> io::Result<()> {
        let text = line.text.as_bytes();
        match self {
            Self::Stderr => io::stderr().lock().write_all(text),
            Self::Stdout => io::stdout().lock().write_all(text),
            Self::File(file) => file.write_all(text),
            Self::Rotating(file) => file.write(text, line.time),
            Self::Journal(journal) => {
                journal.write(line).or_else(|_| io::stderr().lock().write_all(text))
            }
        }
    }
}

/// Opens the outputs of the audit log. Only their owner may read new files, because they name keys.
///
/// # Errors
/// A file cannot be opened.
pub fn open_audit(outputs: &[Output], rotation: Option<&Rotation>) -> Result<AuditOutputs, String> {
    let open = |output: &Output| -> Result<Box<dyn AuditOutput>, String> {
        let Output::File(path) = output else {
            return Ok(if *output == Output::Stdout {
                Box::new(io::stdout())
            } else {
                Box::new(io::stderr())
            });
        };
        let refused = |error| {
            format!(
                "--audit-log-outputs: open {}: {}",
                path.display(),
                gotext::system_error(&error)
            )
        };
        Ok(match rotation.cloned() {
            Some(mut rotation) => {
                rotation.is_private = true;
                rotation.delays_cleaning = true;
                Box::new(RotatingAudit(RotatingFile::open(path, rotation).map_err(refused)?))
            }
            None => Box::new(
                OpenOptions::new()
                    .append(true)
                    .create(true)
                    .mode(0o600)
                    .open(path)
                    .map_err(refused)?,
            ),
        })
    };
    outputs.iter().map(open).collect()
}

#[derive(Debug)]
struct RotatingAudit(RotatingFile);

impl Write for RotatingAudit {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        self.0.write(lines, SystemTime::now()).map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
