//! Users and roles of the v2 API with `--experimental-enable-v2v3`.
//!
//! etcd keeps them in the v3 store then, beside the keys, so backups contain them. Earlier releases of retcd keep them in the v2 store.
//! A cluster can have members of both kinds, and each kind reads and writes only its own store. This member reads both stores, and
//! copies changes in both directions.
//!
//! For each [`Record`], the v2 store also has the *base*: the last value that both stores had. The store that differs from the base has
//! the newer value; a deleted record has the value `None`. The base is not in the v3 store, because a restore empties only the v2 store,
//! and that would look like a deletion.
//!
//! | v2 store | v3 store | In force |
//! | --- | --- | --- |
//! | base | any | v3 |
//! | changed | base | v2 |
//! | changed | changed | v2, unless only the v3 store has authentication enabled |
//!
//! Reads apply this table, so they do not wait for the copy. Copies are ordinary conditional writes through the log. Any member may make
//! them, several at once, and may stop between any two.
//!
//! Nothing is copied to a v2 store without `/2`, which the first change through a retcd member creates. Users that only etcd has written
//! thus add no v2 content, with which 3.6 would not start.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request as V2Request, RequestOp,
    TxnRequest,
};
use proto::mvccpb::KeyValue;
use v2store::{AUTH, Store};

use super::record::{Directory, Record};
use super::{V2State, v3_key};
use crate::config::V2Api;
use crate::state::{Proposal, RaftNode, Refusal, Storage};

/// Interval at which a member looks for changes that members of the other kinds have made.
const COPY_EVERY: Duration = Duration::from_millis(500);
/// Failed copies in a row after which a warning is logged. An election makes one or two fail.
const FAILURES_BEFORE_WARNING: u32 = 5;
/// Attempts at a write whose condition fails because another member writes the same record.
const ATTEMPTS_MAX: usize = 10;

/// Why users and roles could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsersError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Read(#[from] mvcc::Error),
    #[error("v2 users and roles are being changed by other requests; try again")]
    Contended,
}

/// The users and roles in both stores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsersOverV3<'a> {
    raft: &'a RaftNode,
    store: &'a mvcc::Reader,
    v2: &'a V2State,
    prefix: &'a str,
}

/// A record in one store.
#[derive(Debug, Default, PartialEq, Eq)]
struct Stored {
    value: Option<String>,
    /// Index or revision of the last change; 0 without a value.
    modified: u64,
}

/// A record in both stores.
#[derive(Debug, PartialEq, Eq)]
struct Copies {
    v2: Stored,
    v3: Stored,
    base: Stored,
    /// The value that is in force.
    merged: Option<String>,
}

impl<'a> UsersOverV3<'a> {
    /// Returns `None` unless this member serves the v2 API from the v3 store.
    pub(crate) fn new(raft: &'a RaftNode, storage: &'a Storage) -> Option<Self> {
        let (v2, prefix) = (storage.v2.as_deref()?, raft.config.v2_over_v3.as_deref()?);
        (raft.config.v2 == V2Api::Served).then_some(Self {
            raft,
            store: &storage.store,
            v2,
            prefix,
        })
    }

    /// Waits until this member has all committed changes. Like the keys, users are out of reach while v3 authentication is on.
    pub(crate) async fn catch_up(self) -> Result<(), UsersError> {
        self.raft.linearizable().await?;
        Ok(self.raft.access.recheck(None).map_err(Refusal::from)?)
    }

    /// Returns the value that is in force.
    pub(crate) fn get(self, record: &Record) -> Result<Option<String>, UsersError> {
        Ok(self.read(record)?.merged)
    }

    /// Returns the sorted names in a directory.
    pub(crate) fn names(self, directory: Directory) -> Result<Vec<String>, UsersError> {
        let mut names = Vec::new();
        for record in self.records()? {
            if let Some(name) = record.name_in(directory)
                && self.get(&record)?.is_some()
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    /// Writes or deletes a record in both stores. Returns false if its existence is not as `is_present` says.
    pub(crate) async fn write(
        self,
        record: &Record,
        value: Option<&str>,
        is_present: bool,
    ) -> Result<bool, UsersError> {
        for _ in 0..ATTEMPTS_MAX {
            self.catch_up().await?;
            self.copy_all().await?;
            let Copies { v3, .. } = self.read(record)?;
            if v3.value.is_some() != is_present {
                return Ok(false);
            }
            if self.write_v3(record, &v3, value).await? {
                return self.copy(record).await.map(|()| true);
            }
        }
        Err(UsersError::Contended)
    }

    /// Copies changes between the stores. Runs as long as the member.
    pub(crate) async fn keep_copying(self) {
        let mut failures = 0_u32;
        loop {
            if !self.raft.access.is_enabled() {
                match self.copy_all().await {
                    Ok(()) => failures = 0,
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        if failures == FAILURES_BEFORE_WARNING {
                            tracing::warn!(%error, "failed to copy v2 users between the v2 and v3 stores");
                        }
                    }
                }
            }
            tokio::time::sleep(COPY_EVERY).await;
        }
    }

    /// Copies the switch last, so that no member enables authentication before it has the users.
    async fn copy_all(self) -> Result<(), UsersError> {
        if find(&self.v2.lock().store, &Record::enabled().path()).value.is_none() {
            return Ok(());
        }
        for record in self.records()? {
            self.copy(&record).await?;
        }
        Ok(())
    }

    /// Makes both stores and the base equal to the value that is in force.
    async fn copy(self, record: &Record) -> Result<(), UsersError> {
        for _ in 0..ATTEMPTS_MAX {
            let copies = self.read(record)?;
            let Copies { v2, v3, base, merged } = &copies;
            if [v2, v3, base].iter().all(|stored| stored.value == *merged) {
                return Ok(());
            }
            // This member may lag, and the v2 store shows an entry before the v3 store shows earlier ones of the same batch.
            self.catch_up().await?;
            if self.read(record)? != copies {
                continue;
            }
            let value = merged.as_deref();
            if (v3.value == *merged || self.write_v3(record, v3, value).await?)
                && (v2.value == *merged || self.write_v2(record.path(), v2, value).await?)
                && (base.value == *merged
                    || self.write_v2(self.base_path(record), base, value).await?)
            {
                return Ok(());
            }
        }
        Err(UsersError::Contended)
    }

    /// Returns the path of a record's base. It is directly in `/2`, where it does not count as v2 content. Each prefix has its own
    /// bases, or a new prefix would look like the deletion of all users.
    fn base_path(self, record: &Record) -> String {
        self.base_prefix() + &record.path().replacen('/', ":", 3)
    }

    fn base_prefix(self) -> String {
        format!("{AUTH}/_base:{}", self.prefix.replace('%', "%25").replace('/', "%2F"))
    }

    /// Returns the records that have a value in a store, or a base.
    fn records(self) -> Result<BTreeSet<Record>, UsersError> {
        let mut records = BTreeSet::from([Record::enabled()]);
        let base_prefix = self.base_prefix();
        self.v2.lock().store.for_each(AUTH, |node| {
            let path = node.key.strip_prefix(&base_prefix).map(|rest| rest.replacen(':', "/", 3));
            records.extend(Record::from_path(&path.unwrap_or(node.key)));
        });
        for directory in Directory::ALL {
            let start = v3_key(self.prefix, &directory.path(), 1);
            let (key, range_end) = (format!("{start}/").into(), format!("{start}0").into());
            let range = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
            for row in self.rows(&range)? {
                let name =
                    row.key.get(start.len() + 1..).and_then(|name| str::from_utf8(name).ok());
                records.extend(name.and_then(|name| Record::named(directory, name)));
            }
        }
        Ok(records)
    }

    fn read(self, record: &Record) -> Result<Copies, UsersError> {
        let switch = Record::enabled();
        let [v2, base, v2_switch] = {
            let store = &self.v2.lock().store;
            [record.path(), self.base_path(record), switch.path()].map(|path| find(store, &path))
        };
        let (v3, v3_switch) = (self.read_v3(record)?, self.read_v3(&switch)?);
        let switches = [&v2_switch, &v3_switch].map(|switch| switch.value.as_deref());
        let values = [&v2, &v3, &base].map(|stored| stored.value.as_deref());
        let merged = merge(values, switches).map(str::to_owned);
        Ok(Copies { v2, v3, base, merged })
    }

    fn read_v3(self, record: &Record) -> Result<Stored, UsersError> {
        let key = v3_key(self.prefix, &record.path(), 0).into();
        let row = self.rows(&RangeRequest { key, ..RangeRequest::default() })?.pop();
        Ok(row.map_or_else(Stored::default, |row| Stored {
            value: Some(String::from_utf8_lossy(&row.value).into_owned()),
            modified: row.mod_revision.cast_unsigned(),
        }))
    }

    fn rows(self, range: &RangeRequest) -> Result<Vec<KeyValue>, mvcc::Error> {
        Ok(self.store.range(range)?.into_response()?.kvs)
    }

    /// Writes or deletes a record in the v3 store, with the other keys that etcd expects. Returns false if it is no longer `old`.
    async fn write_v3(
        self,
        record: &Record,
        old: &Stored,
        value: Option<&str>,
    ) -> Result<bool, UsersError> {
        let put = |key: String, value: &str| {
            let (key, value) = (key.into(), value.to_owned().into());
            TxnOp::RequestPut(PutRequest { key, value, ..PutRequest::default() })
        };
        let key = v3_key(self.prefix, &record.path(), 0);
        let action = format!("{}/act", self.prefix);
        let mut operations = Vec::new();
        if let Some(value) = value {
            let directories =
                [AUTH.to_owned()].into_iter().chain(Directory::ALL.map(Directory::path));
            operations.extend(directories.map(|path| put(v3_key(self.prefix, &path, 0) + "/", "")));
            operations.extend([put(key.clone(), value), put(action, "set")]);
        } else {
            let delete =
                DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
            operations.extend([TxnOp::RequestDeleteRange(delete), put(action, "delete")]);
        }
        let unchanged = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.into(),
            target_union: Some(TargetUnion::ModRevision(old.modified.cast_signed())),
            ..Compare::default()
        };
        let success = operations.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let txn = TxnRequest { compare: vec![unchanged], success, failure: Vec::new() };
        let answer = self.raft.propose(Proposal::of_v2_client(Op::Txn(txn))).await?;
        Ok(matches!(answer.response, machine::Response::Txn(response) if response.succeeded))
    }

    /// Writes or deletes a key in the v2 store. Returns false if it is no longer `old`.
    async fn write_v2(
        self,
        path: String,
        old: &Stored,
        value: Option<&str>,
    ) -> Result<bool, UsersError> {
        let request = V2Request {
            method: if value.is_some() { "PUT" } else { "DELETE" }.to_owned(),
            path,
            val: value.unwrap_or_default().to_owned(),
            prev_exist: Some(old.value.is_some()),
            prev_index: old.modified,
            ..V2Request::default()
        };
        let answer = self.raft.propose(Proposal::of_v2_client(Op::V2(Box::new(request)))).await?;
        Ok(matches!(answer.response, machine::Response::V2(Ok(_))))
    }
}

/// Reads a key of the v2 store without counting the read in its statistics.
fn find(store: &Store, path: &str) -> Stored {
    let mut found = Stored::default();
    store.for_each(path, |node| {
        if node.key == path && !node.dir {
            found = Stored { value: node.value, modified: node.modified_index };
        }
    });
    found
}

/// Returns the value that is in force. See the table in the module's documentation.
fn merge<'v>(
    [v2, v3, base]: [Option<&'v str>; 3],
    [v2_switch, v3_switch]: [Option<&str>; 2],
) -> Option<&'v str> {
    // The API never deletes the switch. Without it, the v3 store has lost its keys, and the users have not been deleted.
    let base = base.filter(|_| v3_switch.is_some());
    let is_only_v3_enabled = v3_switch == Some("true") && v2_switch != Some("true");
    if v2 == base || v3 != base && is_only_v3_enabled { v3 } else { v2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2v3_changed_store_wins_and_conflicts_keep_authentication_on() {
        let (old, new, other) = (Some("old"), Some("new"), Some("other"));
        let (on, off) = (Some("true"), Some("false"));
        for (case, values, switches, expected) in [
            ("restored backup", [None, old, None], [None, on], old),
            ("upgrade", [old, None, None], [on, None], old),
            ("changed by etcd", [old, new, old], [on, on], new),
            ("deleted by etcd", [old, None, old], [on, on], None),
            ("changed by an earlier release", [new, old, old], [on, on], new),
            ("deleted by an earlier release", [None, old, old], [on, on], None),
            ("disabled by an earlier release", [off, on, on], [off, on], off),
            ("v3 keys lost", [old, None, old], [on, None], old),
            ("in both stores", [new, other, None], [on, on], new),
            ("in both, enabled in v3", [new, other, None], [off, on], other),
            ("switch created in v2", [off, on, None], [off, on], on),
            ("switch created in v3", [on, off, None], [on, off], on),
        ] {
            assert_eq!(merge(values, switches), expected, "{case}");
        }
    }
}
