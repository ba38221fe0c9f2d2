//! `changes`: lists the changes of keys by revision, up to the revision at which the command starts.
//!
//! `history` reads the events, and `report` prints each revision as soon as it is complete. Memory holds one response of the server
//! and the largest deletions. If the history cannot be read to its end, the command fails and prints no summary.
//! With `--from-backup`, `backups` reads the events from the archived log instead.

mod backups;
pub(super) mod history;
mod report;

use client::Client;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use rpc::errors::Error as Etcd;

use self::history::History;
use self::report::{Report, Termination};
use super::selection::{Namespace, Selection};
use super::{Outcome, is_json, run};
use crate::Failure;
use crate::command_line::Invocation;

/// The flags of `revert` that undo a line.
const UNDO: &str = "--to-revision BEFORE --keep-changes-after REVISION";

pub(crate) fn changes(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("changes takes no arguments: use --prefix"));
    }
    let selection = Selection::read(flags)?;
    if flags.is_given("from-backup") {
        return backups::list(invocation, &selection);
    }
    if let Some(flag) = etcdutl::STORE_FLAGS.iter().find(|flag| flags.is_given(flag.name)) {
        return Err(Failure::arguments(format!("--{} needs --from-backup", flag.name)));
    }
    let namespace_key = selection.namespace().map(Namespace::own_key);
    run(invocation, async |globals| {
        let mut report = Report::new(is_json(&globals, "changes")?, flags);
        let client = globals.quiet_client().await?.require_leader();
        let mut history =
            History::open(&client, &globals, &selection, flags.int("from-revision")).await?;
        let mut termination = None;
        while let Some(events) = history.next_events().await? {
            for event in &events {
                let Some(kv) = &event.kv else { continue };
                if selection.contains(&kv.key) {
                    report.record(event.r#type(), kv);
                }
                if namespace_key.as_deref() == Some(&kv.key[..]) && is_terminating(kv) {
                    if was_active_before(&client, kv).await? {
                        termination = Some(Termination::BeganAt(kv.mod_revision));
                    } else if termination.is_none() {
                        termination = Some(Termination::BeganEarlier);
                    }
                }
            }
        }
        report.finish(&selection, &history.span, termination, UNDO);
        Ok(())
    })
}

/// Returns whether a Namespace object has the phase `Terminating`, in protobuf (field 1, 11 bytes) or JSON. Kubernetes sets it before
/// it deletes the objects, and would delete them again after a revert to such a revision.
fn is_terminating(namespace: &KeyValue) -> bool {
    let has = |part: &[u8]| namespace.value.windows(part.len()).any(|window| window == part);
    has(b"\x0a\x0bTerminating") || has(br#""phase":"Terminating""#)
}

/// Returns whether the history has the namespace in another phase just before this change.
async fn was_active_before(client: &Client, changed: &KeyValue) -> Result<bool, Failure> {
    let revision = changed.mod_revision - 1;
    let read = RangeRequest { key: changed.key.clone(), revision, ..RangeRequest::default() };
    match client.range(read).await {
        Ok(before) => Ok(before.kvs.iter().any(|kv| !is_terminating(kv))),
        Err(error) if error.etcd() == Some(Etcd::Compacted) => Ok(false),
        Err(error) => Err(Failure::error(error.message())),
    }
}
