//! Reads an export, and returns its keys in order.
//!
//! The lines are sorted in runs that fit into memory. Each full run goes to a temporary file without a name, and the runs are merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use etcdutl::progress::Progress;
use prost::Message as _;
use proto::mvccpb::KeyValue;

use super::record::{self, Lines};
use crate::command_line::Invocation;
use crate::commands::bulk::spool;
use crate::output::shown;
use crate::password::Prompt;
use crate::{Exit, Failure, terminal};

/// Memory for a run.
const RUN_BYTES: usize = 32 << 20;

/// The file that a command names, or standard input.
pub(super) struct Input(Option<PathBuf>);

impl Input {
    pub(super) fn of(invocation: &Invocation<'_>) -> Result<Self, Failure> {
        cmdline::refuse_surplus(&invocation.arguments, 1)?;
        match invocation.arguments.first().filter(|path| *path != b"-") {
            Some(path) => Ok(Self(Some(OsStr::from_bytes(path).into()))),
            None if terminal::input_is_typed() => {
                Err(Failure::arguments("name the file of an export, or pipe one into this command"))
            }
            None => Ok(Self(None)),
        }
    }

    pub(super) fn prompt(&self) -> Prompt {
        if self.0.is_some() { Prompt::Error } else { Prompt::Never }
    }

    /// Reads all lines. `select` may change a key, and returns whether to keep it.
    pub(super) fn read(self, select: impl FnMut(&mut KeyValue) -> bool) -> Result<Sorted, Failure> {
        let Some(path) = self.0 else {
            return Sorted::read(&mut *terminal::input(), "standard input", RUN_BYTES, select);
        };
        let name = path.display().to_string();
        // In a pipe, the export shows its progress.
        let _progress = Progress::start(&format!("Reading {name}"));
        let file = File::open(&path).map_err(|error| {
            Failure::error(format!("open {name}: {}", gotext::system_error(&error)))
        })?;
        Sorted::read(&mut BufReader::with_capacity(64 << 10, file), &name, RUN_BYTES, select)
    }
}

/// The end of an error. The last line of a failed export has it too.
const UNCHANGED: &str = "; nothing was changed";

/// The keys of a file. The `version` of each is the number of its line.
pub(super) struct Sorted {
    name: String,
    runs: Vec<Run>,
    /// The next key of each run, with the run's index.
    next_keys: BinaryHeap<Reverse<(Bytes, usize)>>,
    /// The key and the line that were returned last.
    previous: Option<(Bytes, i64)>,
    /// The lowest and the highest key; `None` if there are no keys.
    pub(super) bounds: Option<(Bytes, Bytes)>,
    pub(super) count: u64,
}

struct Run {
    next: Option<KeyValue>,
    rest: Box<dyn Iterator<Item = io::Result<KeyValue>>>,
}

impl Sorted {
    fn read(
        input: &mut dyn BufRead,
        name: &str,
        run_bytes: usize,
        mut select: impl FnMut(&mut KeyValue) -> bool,
    ) -> Result<Self, Failure> {
        let mut sorted = Self {
            name: name.to_owned(),
            runs: Vec::new(),
            next_keys: BinaryHeap::new(),
            previous: None,
            bounds: None,
            count: 0,
        };
        let (mut lines, mut run, mut bytes) = (Lines::new(input), Vec::new(), 0);
        for number in 1.. {
            let line = lines
                .next()
                .map_err(|error| sorted.bad_line(number, &gotext::system_error(&error)))?;
            let Some(line) = line else { break };
            let decoded =
                record::decode(line).map_err(|reason| sorted.bad_line(number, &reason))?;
            let Some(mut kv) = decoded else { continue };
            if !select(&mut kv) {
                continue;
            }
            if kv.key.is_empty() {
                return Err(sorted.bad_line(number, "the key would be empty"));
            }
            bytes += size_of::<KeyValue>() + kv.key.len() + kv.value.len();
            run.push(KeyValue { version: number, ..kv });
            if bytes >= run_bytes {
                sorted.add_run(std::mem::take(&mut run), true)?;
                bytes = 0;
            }
        }
        sorted.add_run(run, false)?;
        Ok(sorted)
    }

    fn add_run(&mut self, mut keys: Vec<KeyValue>, is_full: bool) -> Result<(), Failure> {
        keys.sort_by(|a, b| a.key.cmp(&b.key));
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(()) };
        let (low, high) = self.bounds.take().unwrap_or((first.key.clone(), last.key.clone()));
        self.bounds = Some((low.min(first.key.clone()), high.max(last.key.clone())));
        self.count += keys.len() as u64;
        let rest: Box<dyn Iterator<Item = _>> = match is_full {
            true => Box::new(through_file(&keys).map_err(spool::write_failure)?),
            false => Box::new(keys.into_iter().map(Ok)),
        };
        self.runs.push(Run { next: None, rest });
        self.advance(self.runs.len() - 1).map(drop)
    }

    /// Returns the next key of a run, and reads the one after it.
    fn advance(&mut self, index: usize) -> Result<Option<KeyValue>, Failure> {
        let run = &mut self.runs[index];
        let after = run.rest.next().transpose();
        let after =
            after.map_err(|error| Failure::error(format!("read a temporary file: {error}")))?;
        self.next_keys.extend(after.iter().map(|kv| Reverse((kv.key.clone(), index))));
        Ok(std::mem::replace(&mut run.next, after))
    }

    /// Returns the next key; `None` at the end. Fails if the file has that key twice.
    pub(super) fn next(&mut self) -> Result<Option<KeyValue>, Failure> {
        let Some(Reverse((_, index))) = self.next_keys.pop() else { return Ok(None) };
        let kv = self.advance(index)?.expect("a run with a next key has that key");
        match self.previous.replace((kv.key.clone(), kv.version)) {
            Some((key, line)) if key == kv.key => Err(self.bad_line(
                kv.version,
                &format!("the key {} is in line {line} too", shown::key(&key)),
            )),
            Some(_) | None => Ok(Some(kv)),
        }
    }

    fn bad_line(&self, number: i64, reason: &str) -> Failure {
        Failure::new(
            Exit::InvalidInput,
            format!(
                "{}, line {number}: {}{UNCHANGED}",
                self.name,
                reason.trim_end_matches(UNCHANGED)
            ),
        )
    }
}

/// Writes keys to a temporary file, and returns a reader of them.
fn through_file(
    keys: &[KeyValue],
) -> io::Result<impl Iterator<Item = io::Result<KeyValue>> + use<>> {
    let mut writer = BufWriter::new(tempfile::tempfile_in(spool::directory())?);
    for kv in keys {
        let message = kv.encode_to_vec();
        writer.write_all(&message.len().to_ne_bytes())?;
        writer.write_all(&message)?;
    }
    let mut file = writer.into_inner().map_err(io::IntoInnerError::into_error)?;
    file.rewind()?;
    let mut reader = BufReader::new(file);
    Ok((0..keys.len()).map(move |_| {
        let mut length = [0; size_of::<usize>()];
        reader.read_exact(&mut length)?;
        let mut message = vec![0; usize::from_ne_bytes(length)];
        reader.read_exact(&mut message)?;
        KeyValue::decode(Bytes::from(message)).map_err(io::Error::other)
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    type Pair = (Vec<u8>, Vec<u8>);

    fn read(text: &[u8], run_bytes: usize) -> Result<Vec<Pair>, String> {
        let all = || {
            // A small buffer splits line ends too.
            let mut input = BufReader::with_capacity(3, text);
            let (mut sorted, mut keys) =
                (Sorted::read(&mut input, "f", run_bytes, |_| true)?, Vec::new());
            while let Some(kv) = sorted.next()? {
                keys.push((kv.key.to_vec(), kv.value.to_vec()));
            }
            Ok(keys)
        };
        all().map_err(|failure: Failure| failure.text.unwrap())
    }

    fn bytes(length_min: usize) -> impl Strategy<Value = Vec<u8>> {
        let special = prop::sample::select(vec![
            '\n', '\r', '\0', '"', '\\', '\u{feff}', '\u{2028}', '\u{85}',
        ]);
        let text = vec(prop_oneof![special, any::<char>()], length_min..8);
        prop_oneof![
            vec(any::<u8>(), length_min..8),
            text.prop_map(|text| String::from_iter(text).into_bytes())
        ]
    }

    fn lines(keys: &BTreeMap<Vec<u8>, Vec<u8>>) -> Vec<Vec<u8>> {
        let line = |(key, value): (&Vec<u8>, &Vec<u8>)| {
            let kv = KeyValue {
                key: key.clone().into(),
                value: value.clone().into(),
                ..KeyValue::default()
            };
            let mut line = Vec::new();
            record::encode(&kv, &mut line);
            line
        };
        keys.iter().map(line).collect()
    }

    proptest! {
        #[test]
        fn any_keys_survive_an_export_and_an_editor(
            keys in btree_map(bytes(1), bytes(0), 0..20),
            end in prop::sample::select(vec!["\n", "\r\n", "\r", " \n\n"]),
            (has_bom, has_last_end, is_reversed) in any::<(bool, bool, bool)>(),
            run_bytes in 1_usize..2000,
        ) {
            let mut lines = lines(&keys);
            for line in &lines {
                prop_assert!(!std::str::from_utf8(line).unwrap().contains(gotext::is_control));
            }
            if is_reversed {
                lines.reverse();
            }
            let (bom, last) = (if has_bom { textfile::BOM } else { "" }, if has_last_end { end } else { "" });
            let text = [bom.as_bytes(), &lines.join(end.as_bytes()), last.as_bytes()].concat();
            prop_assert_eq!(read(&text, run_bytes), Ok(keys.into_iter().collect()));
        }

        #[test]
        fn line_that_is_cut_short_is_named_by_its_number(
            keys in btree_map(bytes(1), bytes(0), 1..20),
            end in prop::sample::select(vec!["\n", "\r\n", "\r"]),
            (bad, length) in any::<(prop::sample::Index, prop::sample::Index)>(),
        ) {
            let mut lines = lines(&keys);
            let bad = bad.index(lines.len());
            let length = 1 + length.index(lines[bad].len() - 1);
            lines[bad].truncate(length);
            let error = read(&lines.join(end.as_bytes()), 500).unwrap_err();
            prop_assert!(error.starts_with(&format!("f, line {}: ", bad + 1)), "{}", error);
        }
    }

    #[test]
    fn bad_line_is_named_with_its_cause() {
        for (line, cause) in [
            (&br#"{"key":"a","value":"2"}"#[..], "the key a is in line 1 too"),
            (br#"{"key":"b"}"#, r#""value" is missing"#),
            (br#"{"key":"","value":""}"#, "the key is empty"),
            (br#"{"key":"b","value":7}"#, "must be strings"),
            (br#"{"key":"b","vaule":"x"}"#, "unknown field `vaule`"),
            (br#"{"key":"b","value":"x","value":"y"}"#, "duplicate field"),
            (br#"{"key":"b","value":"x","value_base64":"eA=="}"#, "only one of"),
            (br#"{"key":"b","value_base64":"x"}"#, "not valid base64"),
            (br#"{"key":"b","value":"x","lease":"soon"}"#, "hexadecimal"),
            (br#"{"error":"compacted"}"#, "the export has failed here: compacted"),
            (b"{", "jq -c"),
            (b"\xff\xfe{\0", "UTF-16"),
            (b"{\"key\":\"\xe4\",\"value\":\"\"}", "not UTF-8"),
        ] {
            let error =
                read(&[br#"{"key":"a","value":"1"}"#, &b"\n"[..], line].concat(), 1).unwrap_err();
            assert!(error.starts_with("f, line 2: ") && error.contains(cause), "{error}");
        }
    }
}
