//! Checks the permissions for whole requests: for each key that they may read or write, in all branches of a transaction.
//!
//! A request is either allowed as a whole or rejected. The order of the checks is etcd's; it only determines which
//! of several errors is returned.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::etcdserverpb::request_op::Request as TxnOp;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::roles::Granted;
use crate::{Caller, Error, Ranges, Snapshot};

/// Returns the first key of a lease at or after the given key; `None` if there is none, or the lease does not exist.
pub type LeasedKeys<'a> = &'a dyn Fn(i64, &[u8]) -> Option<Arc<[u8]>>;

impl Snapshot {
    /// Requires write permission for the key, and read permission if `prev_kv` is set. With a lease it requires the
    /// permissions for revoking that lease, since the key will be attached to it.
    pub fn check_put(
        &self,
        caller: Caller<'_>,
        request: &PutRequest,
        leased: LeasedKeys<'_>,
    ) -> Result<(), Error> {
        self.check_write(caller, &request.key, &[])?;
        if request.lease != 0 {
            self.check_lease_writes(caller, request.lease, leased)?;
        }
        if request.prev_kv { self.check_read(caller, &request.key, &[]) } else { Ok(()) }
    }

    /// Requires write permission for the range, and read permission if `prev_kv` is set.
    pub fn check_delete_range(
        &self,
        caller: Caller<'_>,
        request: &DeleteRangeRequest,
    ) -> Result<(), Error> {
        self.check_write(caller, &request.key, &request.range_end)?;
        if request.prev_kv {
            self.check_read(caller, &request.key, &request.range_end)
        } else {
            Ok(())
        }
    }

    /// Requires read permission for the compared keys, and the permissions for all operations of both branches,
    /// nested ones included.
    ///
    /// The decoder limits the depth of the recursion ([`proto::nested::TXN_LEVELS_MAX`]).
    pub fn check_txn(
        &self,
        caller: Caller<'_>,
        request: &TxnRequest,
        leased: LeasedKeys<'_>,
    ) -> Result<(), Error> {
        self.check_nested(caller, request, leased, &mut BTreeSet::new())
    }

    /// `checked` has the leases that earlier puts of the transaction have passed.
    fn check_nested(
        &self,
        caller: Caller<'_>,
        request: &TxnRequest,
        leased: LeasedKeys<'_>,
        checked: &mut BTreeSet<i64>,
    ) -> Result<(), Error> {
        for compare in &request.compare {
            self.check_read(caller, &compare.key, &compare.range_end)?;
        }
        request
            .success
            .iter()
            .chain(&request.failure)
            .try_for_each(|op| self.check_operation(caller, op, leased, checked))
    }

    fn check_operation(
        &self,
        caller: Caller<'_>,
        op: &RequestOp,
        leased: LeasedKeys<'_>,
        checked: &mut BTreeSet<i64>,
    ) -> Result<(), Error> {
        match &op.request {
            Some(TxnOp::RequestRange(range)) => {
                self.check_read(caller, &range.key, &range.range_end)
            }
            Some(TxnOp::RequestPut(put)) if put.lease != 0 && !checked.insert(put.lease) => {
                self.check_put(caller, put, &|_, _| None)
            }
            Some(TxnOp::RequestPut(put)) => self.check_put(caller, put, leased),
            Some(TxnOp::RequestDeleteRange(delete)) => self.check_delete_range(caller, delete),
            Some(TxnOp::RequestTxn(txn)) => self.check_nested(caller, txn, leased, checked),
            None => Ok(()),
        }
    }

    /// Requires write permission for all keys that are attached to the lease. Revoking and renewing need it.
    pub fn check_lease_writes(
        &self,
        caller: Caller<'_>,
        lease: i64,
        leased: LeasedKeys<'_>,
    ) -> Result<(), Error> {
        self.check_leased(caller, lease, leased, |granted| &granted.writes)
    }

    /// Requires read permission for all keys that are attached to the lease. Listing them needs it.
    pub fn check_lease_reads(
        &self,
        caller: Caller<'_>,
        lease: i64,
        leased: LeasedKeys<'_>,
    ) -> Result<(), Error> {
        self.check_leased(caller, lease, leased, |granted| &granted.reads)
    }

    fn check_leased(
        &self,
        caller: Caller<'_>,
        lease: i64,
        leased: LeasedKeys<'_>,
        ranges: fn(&Granted) -> &Ranges,
    ) -> Result<(), Error> {
        if self.check_admin(caller).is_ok() {
            return Ok(());
        }
        // As in etcd, every caller passes for a lease without keys.
        let Some(first) = leased(lease, &[]) else { return Ok(()) };
        self.check_keys(caller, |granted| {
            ranges(granted).cover_sorted(first, |from| leased(lease, from))
        })
    }
}
