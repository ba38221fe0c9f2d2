//! Holds the steps between the two phases: in memory at first, then in a temporary file.
//!
//! The file has no name, so no other user can open it, and it disappears with the process. A record is the verdict's index in
//! [`VERDICTS`], a length, and a `KeyValue` message with the guard as its `mod_revision`.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::PathBuf;

use bytes::Bytes;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use tempfile::SpooledTempFile;

use super::step::{Step, Verdict};
use crate::Failure;

/// Small jobs need no writable directory, which a container may not have.
const MEMORY_BYTES_MAX: usize = 8 << 20;

/// The verdicts that the comparison produces for keys that differ.
const VERDICTS: [Verdict; 5] =
    [Verdict::Restore, Verdict::Overwrite, Verdict::Delete, Verdict::Keep, Verdict::Changed];

pub(crate) struct Spool(BufWriter<SpooledTempFile>);

/// The steps of a [`Spool`], in their order.
pub(crate) struct Steps(BufReader<SpooledTempFile>);

impl Spool {
    pub(crate) fn new() -> Self {
        Self(BufWriter::new(SpooledTempFile::new_in(MEMORY_BYTES_MAX, directory())))
    }

    pub(crate) fn push(&mut self, step: Step) -> Result<(), Failure> {
        let Step { verdict, key, value, lease, guard } = step;
        let index = VERDICTS.iter().position(|known| *known == verdict);
        let index = index.expect("the comparison produces only these verdicts");
        let kv = KeyValue { key, value, lease, mod_revision: guard, ..KeyValue::default() };
        let message = kv.encode_to_vec();
        [&index.to_ne_bytes()[..], &message.len().to_ne_bytes(), &message]
            .into_iter()
            .try_for_each(|part| self.0.write_all(part))
            .map_err(write_failure)
    }

    pub(crate) fn finish(self) -> Result<Steps, Failure> {
        let mut file = self.0.into_inner().map_err(|error| write_failure(error.into_error()))?;
        file.rewind().map_err(write_failure)?;
        Ok(Steps(BufReader::new(file)))
    }
}

impl Steps {
    pub(crate) fn next_step(&mut self) -> Result<Option<Step>, String> {
        self.read().map_err(|error| format!("read the temporary file: {error}"))
    }

    fn read(&mut self) -> io::Result<Option<Step>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let verdict = *VERDICTS.get(self.read_number()?).ok_or(io::ErrorKind::InvalidData)?;
        let mut message = vec![0; self.read_number()?];
        self.0.read_exact(&mut message)?;
        let KeyValue { key, value, lease, mod_revision, .. } =
            KeyValue::decode(Bytes::from(message)).map_err(io::Error::other)?;
        Ok(Some(Step { verdict, key, value, lease, guard: mod_revision }))
    }

    fn read_number(&mut self) -> io::Result<usize> {
        let mut bytes = [0; size_of::<usize>()];
        self.0.read_exact(&mut bytes)?;
        Ok(usize::from_ne_bytes(bytes))
    }
}

/// Returns the directory for temporary files. The default is that of `etcdutl`: `/tmp` is often in memory.
pub(crate) fn directory() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

pub(crate) fn write_failure(error: io::Error) -> Failure {
    Failure::error(format!(
        "write a temporary file in {}: {}; nothing was changed. Set TMPDIR to a directory with room for the values",
        directory().display(),
        gotext::system_error(&error)
    ))
}
