//! `log`: prints the entries of a member's log. Takes little memory, however long the log is, and does not disturb the member.
//!
//! Upstream: `tools/etcd-dump-logs` (3.5.30). Differs: begins with the first entry that the log has, unless told otherwise; shows the
//! fields of requests by name, and neither passwords nor, unless asked for, their hashes.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use cmdline::{Failure, Flag, Kind, flag};
use ids::{ClusterId, MemberId};
use machine::{Committed, DecodedRequest, Payload, decode_request, op_name};
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::raftpb;
use vfs::real::RealDir;
use wal::{RecordContent, Records};

use crate::describe::{self, Show, Words};
use crate::files::{failure, parent_of};
use crate::stream::Lines;
use crate::{Invocation, Outcome, print_error};

/// Flags of `log`, which have the names of etcd-dump-logs.
pub(crate) const FLAGS: &[Flag] = &[
    flag("end-index", Kind::Uint, "0", "index of the first entry not to print (0: print all)"),
    flag(
        "entry-type",
        Kind::List,
        "Normal,ConfigChange",
        "types of entries to print: ConfigChange, Normal, Request (of the v2 API), InternalRaftRequest, IRRRange, IRRPut, \
         IRRDeleteRange, IRRTxn, IRRCompaction, IRRLeaseGrant, IRRLeaseRevoke or IRRLeaseCheckpoint",
    ),
    flag("password-hashes", Kind::Bool, "false", "print the hashes of passwords"),
    flag("raw", Kind::Bool, "false", "also print hard states and the records of raft snapshots"),
    flag("start-index", Kind::Uint, "0", "index of the first entry to print"),
    flag("start-snap", Kind::Text, "", "name of a .snap file: print the entries after it"),
    flag(
        "stream-decoder",
        Kind::Text,
        "",
        "command that reads each entry's data as a line of hex digits, and responds with a line 'status|data'",
    ),
    flag("wal-dir", Kind::Text, "", "WAL directory, if not in the data directory"),
    flag("whole-values", Kind::Bool, "false", "do not truncate long values"),
];

/// Names of `--entry-type`. Those of requests are `IRR` and the request's name.
const TYPES: [&str; 12] = [
    "ConfigChange",
    "Normal",
    "Request",
    "InternalRaftRequest",
    "IRRRange",
    "IRRPut",
    "IRRDeleteRange",
    "IRRTxn",
    "IRRCompaction",
    "IRRLeaseGrant",
    "IRRLeaseRevoke",
    "IRRLeaseCheckpoint",
];

pub(crate) fn log(invocation: &Invocation<'_>) -> Outcome {
    let path = invocation.only_argument("log requires exactly one argument")?;
    let data = Path::new(OsStr::from_bytes(path));
    let flags = &invocation.flags;
    let types = flags.list("entry-type");
    if let Some(unknown) = types.iter().find(|name| !TYPES.contains(&name.as_str())) {
        let known = TYPES.join(", ");
        return Err(Failure::arguments(format!(
            "{unknown:?} is not a valid entry-type; it must be one of {known}"
        )));
    }
    let show = Show {
        password_hashes: flags.bool("password-hashes"),
        whole_values: flags.bool("whole-values"),
    };
    let mut lines = Lines::of(invocation)?;
    let mut start = flags.int("start-index").cast_unsigned();
    let snap = flags.text("start-snap");
    if !snap.is_empty() {
        let found = load_snapshot(data, &snap)?;
        lines.line(format_args!(
            "Snapshot:\nterm={} index={} nodes=[{}]",
            found.term,
            found.index,
            ids(&found.conf_state.voters)
        ))?;
        start = start.max(found.index.saturating_add(1));
    }
    let end = match flags.int("end-index").cast_unsigned() {
        0 => u64::MAX,
        end => end,
    };

    let records = open(data, &flags.text("wal-dir"), start)?;
    print_summary(&mut lines, records.summary())?;
    let mut decoder = match flags.text("stream-decoder") {
        command if command.is_empty() => None,
        command => Some(Decoder::start(&command)?),
    };
    let more = if decoder.is_some() { "\tdecoder_status\tdecoded_data" } else { "" };
    lines.line(format_args!("{:>4}\t{:>10}\ttype\tdata{more}", "term", "index"))?;
    let torn = records.summary().torn.clone();
    let mut count = 0_u64;
    let mut is_in_range = start == 0;
    for record in records {
        let record = record.map_err(|error| {
            // The entries before the damage are the reason for this command.
            let _ = lines.flush();
            Failure::error(error)
        })?;
        let entry = match record {
            RecordContent::Entry(entry) => entry,
            other @ (RecordContent::HardState(_) | RecordContent::Snapshot(_)) => {
                if flags.bool("raw") && is_in_range {
                    lines.line(describe_record(&other))?;
                }
                continue;
            }
        };
        is_in_range = (start..end).contains(&entry.index);
        if !is_in_range {
            continue;
        }
        let described = Described::of(&entry, show);
        if !types.iter().any(|name| described.is_of_type(name)) {
            continue;
        }
        count += 1;
        let mut line = format!(
            "{:>4}\t{:>10}\t{}\t{}",
            entry.term, entry.index, described.kind, described.text
        );
        if let Some(decoder) = &mut decoder {
            let (status, data) = decoder.decode(&entry.data.unwrap_or_default())?;
            line.push_str(&format!("\t{status}\t{data}"));
        }
        lines.line(line)?;
    }
    lines.line(format_args!("\nEntry types ({}) count is : {count}", types.join(",")))?;
    lines.flush()?;
    if let Some(wal::Repair { file, offset, what, .. }) = torn {
        print_error(&format!("{file}: the record at offset {offset} is incomplete: {what}\n"));
    }
    Ok(())
}

/// Opens the log of a data directory, or the log's directory itself.
fn open(data: &Path, wal: &str, start: u64) -> Result<Records, Failure> {
    let place = if !wal.is_empty() {
        PathBuf::from(wal)
    } else if data.join("member").is_dir() || !data.is_dir() {
        data.join("member/wal")
    } else {
        data.to_owned()
    };
    // `.` and `..` have to be looked up.
    let place = match place.file_name() {
        Some(_) => place,
        None => place.canonicalize().map_err(|error| failure("open", place.display(), &error))?,
    };
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    let parent = parent_of(&place);
    let parent = RealDir::open_for_tool(parent, None)
        .map_err(|error| failure("open", parent.display(), &error))?;
    Records::open(&parent, &name, start).map_err(Failure::error)
}

/// Returns the metadata of a raft snapshot.
fn load_snapshot(data: &Path, name: &str) -> Result<raftpb::SnapshotMetadata, Failure> {
    let dir = data.join("member/snap");
    let dir = RealDir::open(&dir).map_err(|error| failure("open", dir.display(), &error))?;
    Ok(wal::snap::load(&dir, name).map_err(Failure::error)?.metadata)
}

fn print_summary(lines: &mut Lines, summary: &wal::Summary) -> Outcome {
    let wal::Summary { metadata, hard_state, last_index, .. } = summary;
    let Metadata { node_id, cluster_id } = Metadata::decode(metadata.clone())
        .map_err(|error| Failure::error(format!("the WAL's metadata cannot be read: {error}")))?;
    let raftpb::HardState { term, vote, commit } = hard_state;
    let (node_id, cluster_id, vote) = (MemberId(node_id), ClusterId(cluster_id), MemberId(*vote));
    lines.line(format_args!(
        "WAL metadata:\nnodeID={node_id} clusterID={cluster_id} term={term} commitIndex={commit} vote={vote}\n\
         WAL entries:\nlastIndex={last_index}"
    ))
}

fn describe_record(record: &RecordContent) -> String {
    match record {
        RecordContent::HardState(raftpb::HardState { term, vote, commit }) => {
            format!("{term:>4}\t{:>10}\tstate\tvote={} commit={commit}", "", MemberId(*vote))
        }
        RecordContent::Snapshot(snapshot) => {
            let voters = snapshot.conf_state.as_ref().map(|state| ids(&state.voters));
            let voters = voters.unwrap_or_default();
            format!("{:>4}\t{:>10}\tsnap\tvoters=[{voters}]", snapshot.term, snapshot.index)
        }
        RecordContent::Entry(_) => String::new(),
    }
}

fn ids(ids: &[u64]) -> String {
    ids.iter().map(|id| MemberId(*id).to_string()).collect::<Vec<_>>().join(" ")
}

/// An entry as text, and what `--entry-type` needs to know of it.
struct Described {
    /// `conf` or `norm`.
    kind: &'static str,
    /// `Request`, `InternalRaftRequest`, or `None` for an unknown one.
    request: Option<&'static str>,
    /// Name of the request.
    operation: Option<&'static str>,
    text: String,
}

impl Described {
    fn of(entry: &raftpb::Entry, show: Show) -> Self {
        let normal = |request, operation, text| Self { kind: "norm", request, operation, text };
        match Committed::from_entry(entry.clone()).map(|committed| committed.payload) {
            Ok(Payload::ConfChange(change)) => {
                let words = Words::new("")
                    // As in Go: `ConfChangeAddNode`.
                    .add("method", format_args!("{:?}", change.r#type()))
                    .id("id", change.node_id);
                // The context is JSON: the member, and whether it is promoted.
                let context = change.context.as_deref().unwrap_or_default();
                let text = match context.is_empty() {
                    true => words.finish(),
                    false => words.add("context", describe::plain(context)).finish(),
                };
                Self { kind: "conf", request: None, operation: None, text }
            }
            Ok(Payload::Empty) => normal(Some("InternalRaftRequest"), None, "Empty".to_owned()),
            Ok(Payload::Request(request)) => normal(
                Some("InternalRaftRequest"),
                request.request.as_ref().map(op_name),
                describe::request(&request, show),
            ),
            Ok(Payload::Raw(bytes)) => match decode_request(entry.index, bytes) {
                Ok(DecodedRequest::Request(request)) => normal(
                    Some("InternalRaftRequest"),
                    request.request.as_ref().map(op_name),
                    describe::request(&request, show),
                ),
                Ok(DecodedRequest::V2(request)) => {
                    normal(Some("Request"), None, describe::v2_request(&request, show))
                }
                Err(error) => normal(None, None, format!("??? {error}")),
            },
            Err(error) => {
                let is_normal = entry.r#type == i32::from(raftpb::EntryType::EntryNormal);
                let kind = if is_normal { "norm" } else { "conf" };
                Self { kind, request: None, operation: None, text: format!("??? {error}") }
            }
        }
    }

    fn is_of_type(&self, name: &str) -> bool {
        match name {
            "ConfigChange" => self.kind == "conf",
            "Normal" => self.kind == "norm",
            _ => {
                self.request == Some(name)
                    || name.strip_prefix("IRR").is_some_and(|name| self.operation == Some(name))
            }
        }
    }
}

/// The program of `--stream-decoder`. Answers each line before it gets the next one.
struct Decoder {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Decoder {
    fn start(command: &str) -> Result<Self, Failure> {
        let failed = |error| failure("start", command, &error);
        let mut words = command.split_whitespace();
        let mut child = Command::new(words.next().unwrap_or_default())
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Failure::error(format!("start {command}: no pipes")));
        };
        Ok(Self { child, input, output: BufReader::new(output) })
    }

    /// Returns status and data.
    fn decode(&mut self, data: &[u8]) -> Result<(String, String), Failure> {
        let failed = |error| failure("run", "the stream decoder", &error);
        let mut hex = gotext::strconv::hex(data);
        hex.push('\n');
        self.input.write_all(hex.as_bytes()).map_err(failed)?;
        let mut answer = Vec::new();
        if self.output.read_until(b'\n', &mut answer).map_err(failed)? == 0 {
            return Err(Failure::error("the stream decoder ended before the last entry"));
        }
        let answer = String::from_utf8_lossy(&answer);
        let answer = answer.trim_end_matches('\n');
        Ok(match answer.split_once('|') {
            Some((status, data)) => (status.to_owned(), data.to_owned()),
            None => (
                "decoder output format is not right, print output anyway".to_owned(),
                answer.to_owned(),
            ),
        })
    }
}

impl Drop for Decoder {
    fn drop(&mut self) {
        // It has answered every line, so nothing is lost.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
