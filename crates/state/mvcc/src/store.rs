//! The write handle of the store, owned by the state machine.

use std::sync::Arc;

use backend::schema::meta;
use proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, TxnRequest, TxnResponse,
};

use crate::{
    Changes, Compaction, Error, Loaded, Loader, Meter, Reader, Replaced, RequestError, Restored,
    Rules, StorageError, WriteTxn, allowance::Allowance, shared::Shared, txn,
};

/// The only writer of the store.
///
/// It does not own the [`backend::Writer`], because leases, auth and membership write to it too. Pass the same one to
/// every call. Every method that changes something also publishes it ([`backend::Writer::publish`]), so set the
/// consistent index before the next commit is taken.
#[derive(Debug)]
pub struct Store {
    shared: Arc<Shared>,
}

impl Store {
    /// Reads the key bucket and builds the index.
    ///
    /// The caller must attach keys to leases as listed in [`Restored::attachments`], and run [`Restored::compaction`] if
    /// there is one, because it was interrupted.
    ///
    /// # Errors
    /// If etcd could not have written a row.
    pub fn open(backend: backend::Reader, rules: Rules) -> Result<Restored, StorageError> {
        Self::open_with(backend, rules, Loader::default())
    }

    /// Like [`Store::open`], with the loader that got the rows when the backend was opened.
    ///
    /// # Errors
    /// If etcd could not have written a row.
    pub fn open_with(
        backend: backend::Reader,
        rules: Rules,
        rows: Loader,
    ) -> Result<Restored, StorageError> {
        let Loaded { index, attachments, current, compacted, is_compaction_unfinished } =
            rows.finish(&backend.view())?;
        let shared = Arc::new(Shared::new(backend, rules, index, current, compacted));
        let compaction = is_compaction_unfinished.then(|| resume(&shared));
        Ok(Restored { store: Store { shared }, attachments, compaction })
    }

    /// Replaces the whole content with that of another database ([`Loaded::read`]). `swap` does the same for the backend
    /// ([`backend::Replacement::swap`]), and for everything else that readers must see in the same state as the rows. No
    /// read begins while it runs, so it must neither block nor free much memory.
    ///
    /// Older compactions must be dropped (their steps do nothing), and every watch hub must be notified with
    /// [`crate::watch::Hub::resync`].
    pub fn replace(&mut self, loaded: Loaded, swap: impl FnOnce()) -> Replaced {
        let Loaded { mut index, attachments: _, current, compacted, is_compaction_unfinished } =
            loaded;
        let obsolete = {
            let mut content = self.shared.content_mut();
            self.shared.retained.keep_below(compacted, || self.shared.backend.view());
            swap();
            std::mem::swap(&mut content.index, &mut index);
            content.incarnation += 1;
            self.shared.set_current(current);
            self.shared.set_compacted(compacted);
            self.shared.hashes().clear();
            std::mem::take(&mut *self.shared.obsolete.lock())
        };
        drop(obsolete);
        let compaction = is_compaction_unfinished.then(|| resume(&self.shared));
        Replaced { compaction, _index: index }
    }

    /// Returns a handle for reading, for any thread.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.shared))
    }

    /// The newest revision; 1 for an empty store.
    #[must_use]
    pub fn current_revision(&self) -> i64 {
        self.shared.current()
    }

    /// The revision of the last compaction; -1 before the first.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.shared.compacted()
    }

    /// Begins a transaction that is built from single changes.
    pub fn begin<'a>(&'a mut self, writer: &'a mut backend::Writer) -> WriteTxn<'a> {
        WriteTxn::new(&self.shared, writer)
    }

    /// Executes a put. The response's header only has the revision.
    ///
    /// Reads the previous row only if the request needs it.
    ///
    /// # Errors
    /// An unknown lease, or a missing key that `ignore_value` or `ignore_lease` needs, checked in this order.
    pub fn put(
        &mut self,
        writer: &mut backend::Writer,
        request: &PutRequest,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<(PutResponse, Changes), Error> {
        self.put_metered(writer, request, lease_exists, &|_| true)
    }

    /// Like [`Store::put`]. If `meter` refuses, the put is executed all the same, but its response is incomplete.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::put`].
    pub fn put_metered(
        &mut self,
        writer: &mut backend::Writer,
        request: &PutRequest,
        lease_exists: &dyn Fn(i64) -> bool,
        meter: Meter<'_>,
    ) -> Result<(PutResponse, Changes), Error> {
        if request.lease != 0 && !lease_exists(request.lease) {
            return Err(RequestError::LeaseNotFound { lease: request.lease }.into());
        }
        let mut txn = self.begin(writer);
        let response = txn::put(&mut txn, request, &Allowance::metered(meter))?;
        Ok((response, txn.finish()))
    }

    /// Executes a delete. The response's header only has the revision, which is new only if something was deleted.
    ///
    /// # Errors
    /// Only those of this member's storage.
    pub fn delete_range(
        &mut self,
        writer: &mut backend::Writer,
        request: &DeleteRangeRequest,
    ) -> Result<(DeleteRangeResponse, Changes), Error> {
        self.delete_range_metered(writer, request, &|_| true)
    }

    /// Like [`Store::delete_range`]. If `meter` refuses, the delete is executed all the same, but its response is incomplete.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::delete_range`].
    pub fn delete_range_metered(
        &mut self,
        writer: &mut backend::Writer,
        request: &DeleteRangeRequest,
        meter: Meter<'_>,
    ) -> Result<(DeleteRangeResponse, Changes), Error> {
        let mut txn = self.begin(writer);
        let response = txn::delete_range(&mut txn, request, &Allowance::metered(meter))?;
        Ok((response, txn.finish()))
    }

    /// Executes a txn, including nested ones, as one revision.
    ///
    /// # Errors
    /// That of the first operation in the selected branches that cannot be executed. Nothing is written then.
    pub fn txn(
        &mut self,
        writer: &mut backend::Writer,
        request: &TxnRequest,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<(TxnResponse, Changes), Error> {
        self.txn_metered(writer, request, lease_exists, &|_| true)
    }

    /// Like [`Store::txn`]. If `meter` refuses, the txn is executed all the same, but its response is incomplete.
    ///
    /// # Errors
    /// Returns the same errors as [`Store::txn`].
    pub fn txn_metered(
        &mut self,
        writer: &mut backend::Writer,
        request: &TxnRequest,
        lease_exists: &dyn Fn(i64) -> bool,
        meter: Meter<'_>,
    ) -> Result<(TxnResponse, Changes), Error> {
        let mut txn = self.begin(writer);
        let response = txn::write(&mut txn, request, lease_exists, &Allowance::metered(meter))?;
        Ok((response, txn.finish()))
    }

    /// Compacts at `revision`. Readers and watchers see this at once; the returned job removes the data in steps.
    ///
    /// Run the jobs one after the other, in the order of their creation. etcd commits the backend after this call.
    ///
    /// # Errors
    /// If the revision was compacted before, or is in the future. Nothing has changed then.
    pub fn compact(
        &mut self,
        writer: &mut backend::Writer,
        revision: i64,
    ) -> Result<Compaction, Error> {
        let (current, compacted) = (self.shared.current(), self.shared.compacted());
        if revision <= compacted {
            return Err(RequestError::Compacted { requested: revision, compacted }.into());
        }
        if revision > current {
            return Err(RequestError::FutureRevision { requested: revision, current }.into());
        }
        let view = writer.view();
        let is_previous_done =
            meta::scheduled_compaction(&view)? == meta::finished_compaction(&view)?;
        meta::put_scheduled_compaction(writer, revision);
        writer.publish();
        self.shared.set_compacted(revision);
        self.shared.retained.keep_below(revision, || self.shared.backend.view());
        Ok(Compaction::new(
            Arc::clone(&self.shared),
            revision,
            is_previous_done.then_some(compacted),
        ))
    }
}

/// Continues an interrupted compaction. It computes no hash, because rows are already missing.
fn resume(shared: &Arc<Shared>) -> Compaction {
    Compaction::new(Arc::clone(shared), shared.compacted(), None)
}
