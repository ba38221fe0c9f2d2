//! Long outputs, written while the files are read.

use std::fmt::Display;
use std::io::{BufWriter, StdoutLock, Write as _};

use cmdline::{Exit, Failure};

use crate::output::Format;
use crate::{Invocation, Outcome};

/// Lines to standard output. If the reader is gone, the command fails without a message.
pub(crate) struct Lines(BufWriter<StdoutLock<'static>>);

impl Lines {
    /// Refuses the formats of `--write-out` that need the whole output at once.
    pub(crate) fn of(invocation: &Invocation<'_>) -> Result<Self, Failure> {
        match Format::of(invocation)? {
            Format::Simple => Ok(Self(BufWriter::new(std::io::stdout().lock()))),
            Format::Fields | Format::Json | Format::Table => Err(Failure::new(
                Exit::BadFeature,
                "this command only has the simple output format",
            )),
        }
    }

    pub(crate) fn line(&mut self, line: impl Display) -> Outcome {
        writeln!(self.0, "{line}").map_err(|_| Failure::silent(Exit::Error))
    }

    /// Writes what is buffered.
    pub(crate) fn flush(&mut self) -> Outcome {
        self.0.flush().map_err(|_| Failure::silent(Exit::Error))
    }
}
