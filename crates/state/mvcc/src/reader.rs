//! The read handle of the store, for any number of threads.

use std::sync::Arc;

use proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse};

use crate::{
    EncodedRange, Error, HashKv, KeyRange, Meter, RequestError, RevisionHash, SelectedRange,
    StorageError,
    allowance::Allowance,
    hash,
    range::{ListedRange, RangePlan},
    shared::{Shared, Wanted},
    txn,
};

/// Handle for reading. Cheap to clone. It never waits for a commit, a compaction or another reader, and waits for the
/// writer only while that changes one entry of the index.
#[derive(Debug, Clone)]
pub struct Reader {
    shared: Arc<Shared>,
    is_cached_only: bool,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Reader { shared, is_cached_only: false }
    }

    /// Returns a reader for threads that must not wait for the disk. Its [`Reader::range_if_quick`] and [`Reader::txn_if_quick`]
    /// [fail](Error::is_uncached) instead.
    #[must_use]
    pub fn cached_only(&self) -> Self {
        Self { is_cached_only: true, ..self.clone() }
    }

    /// See [`backend::View::is_cold`].
    #[must_use]
    pub fn is_cold(&self) -> bool {
        self.shared.backend.view().is_cold()
    }

    fn restrict(&self, view: &mut backend::View) {
        if self.is_cached_only {
            view.set_cached_only();
        }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// The newest revision; 1 for an empty store. Outdated as soon as the writer continues.
    #[must_use]
    pub fn current_revision(&self) -> i64 {
        self.shared.current()
    }

    /// The revision of the last compaction; -1 before the first.
    #[must_use]
    pub fn compact_revision(&self) -> i64 {
        self.shared.compacted()
    }

    /// Number of existing keys.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.shared.content().index.live()
    }

    /// Executes a range request on the newest state.
    ///
    /// # Errors
    /// If the requested revision is compacted or in the future.
    pub fn range(&self, request: &RangeRequest) -> Result<EncodedRange, Error> {
        let plan = self.plan(request)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        if let KeyRange::Single(key) = range {
            return self.single(plan, key, request.revision);
        }
        retry_if_replaced(|| {
            let source = self.shared.source(request.revision)?;
            plan.answer(&source, range, source.at)
        })
    }

    /// Like [`Reader::range`], but returns `None` if the request would take more than a moment. Then repeat it with
    /// [`Reader::select_range`] on a thread that may be busy for longer.
    ///
    /// # Errors
    /// Those of [`Reader::range`].
    pub fn range_if_quick(&self, request: &RangeRequest) -> Result<Option<EncodedRange>, Error> {
        let plan = self.plan(request)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        if let KeyRange::Single(key) = range {
            let single = self.single(plan, key, request.revision)?;
            return Ok(Allowance::small().fits(single.kvs.encoded().len()).then_some(single));
        }
        within(Allowance::small, |allowance| {
            let mut source = self.shared.source(request.revision)?.within(allowance);
            self.restrict(&mut source.view);
            plan.answer(&source, range, source.at)
        })
    }

    /// Executes a range request whose response may be too large to build in memory. Returns `None` if `meter` stops it.
    ///
    /// # Errors
    /// Returns the same errors as [`Reader::range`].
    pub fn select_range(
        &self,
        request: &RangeRequest,
        meter: Meter<'_>,
    ) -> Result<Option<SelectedRange>, Error> {
        let plan = self.plan(request)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        within(
            || Allowance::metered(meter),
            |allowance| {
                let source = self.shared.source(request.revision)?.within(allowance);
                SelectedRange::read(self, &source, &plan, range)
            },
        )
    }

    /// Lists the rows of a range that is sent in pages. Returns `None` if `meter` stops it.
    ///
    /// # Errors
    /// Returns the same errors as [`Reader::range`].
    pub fn list_range(
        &self,
        request: &RangeRequest,
        meter: Meter<'_>,
    ) -> Result<Option<ListedRange>, Error> {
        self.list_within(request, || Allowance::metered(meter))
    }

    /// Like [`Reader::list_range`], but returns `None` if the request would take more than a moment.
    ///
    /// # Errors
    /// Returns the same errors as [`Reader::range`].
    pub fn list_range_if_quick(
        &self,
        request: &RangeRequest,
    ) -> Result<Option<ListedRange>, Error> {
        self.list_within(request, Allowance::small)
    }

    fn list_within<'m>(
        &self,
        request: &RangeRequest,
        allowance: impl Fn() -> Allowance<'m>,
    ) -> Result<Option<ListedRange>, Error> {
        let plan = self.plan(request)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        within(allowance, |allowance| {
            let source = self.shared.source(request.revision)?.within(allowance);
            ListedRange::read(self, &source, plan, range)
        })
    }

    /// Limits the write buffers that stay in memory for ranges that a compaction has overtaken. Without this call, only the buffers of
    /// four compactions stay.
    pub fn set_retained_bytes_max(&self, bytes: u64) {
        self.shared.retained.set_buffered_bytes_max(bytes);
    }

    /// Like [`Reader::range`], but does not count the keys after the limit. So `count` is only correct if `more` is false:
    /// then it is the number of pairs. For reading a range in pages.
    ///
    /// # Errors
    /// Those of [`Reader::range`].
    pub fn range_page(&self, request: &RangeRequest) -> Result<EncodedRange, Error> {
        unlimited(|meter| self.range_page_metered(request, meter))
    }

    /// Like [`Reader::range_page`], but returns `None` if `meter` stops it.
    ///
    /// # Errors
    /// Returns the same errors as [`Reader::range`].
    pub fn range_page_metered(
        &self,
        request: &RangeRequest,
        meter: Meter<'_>,
    ) -> Result<Option<EncodedRange>, Error> {
        let plan = self.plan(request)?;
        let range = KeyRange::new(&request.key, &request.range_end);
        within(
            || Allowance::metered(meter),
            |allowance| {
                let source = self.shared.source(request.revision)?;
                let source = source.without_count().within(allowance);
                plan.answer(&source, range, source.at)
            },
        )
    }

    /// Returns the number of existing keys in a range, and the sum of their lengths. Visits each key in the index.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn key_lengths(&self, range: KeyRange<'_>) -> Result<(u64, u64), Error> {
        retry_if_replaced(|| {
            let (source, mut count, mut bytes) = (self.shared.source(0)?, 0, 0);
            let mut add = |key: &[u8], _| {
                (count, bytes) = (count + 1, bytes + key.len() as u64);
                Wanted::No
            };
            source.scan(range, source.at, &mut add, &mut |_| Ok(()))?;
            Ok((count, bytes))
        })
    }

    fn plan(&self, request: &RangeRequest) -> Result<RangePlan, Error> {
        Ok(RangePlan::new(request, self.shared.rules).map_err(RequestError::Malformed)?)
    }

    fn single(&self, plan: RangePlan, key: &[u8], revision: i64) -> Result<EncodedRange, Error> {
        let mut single = self.shared.find_single(key, revision)?;
        single.found.iter_mut().for_each(|(_, view)| self.restrict(view));
        let found = single.found.as_ref().map(|(found, view)| (*found, view));
        plan.answer_single(single.current, key, found)
    }

    /// Executes a read-only txn on a single state. The response's header only has the revision.
    ///
    /// # Errors
    /// If a range in the selected branches requests a revision that is compacted or in the future, or if an operation writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        unlimited(|meter| self.txn_metered(request, meter))
    }

    /// Like [`Reader::txn`], but returns `None` if the request would take more than a moment; see [`Reader::range_if_quick`].
    ///
    /// # Errors
    /// Those of [`Reader::txn`].
    pub fn txn_if_quick(&self, request: &TxnRequest) -> Result<Option<TxnResponse>, Error> {
        within(Allowance::small, |allowance| {
            let mut source = self.shared.source_with_history().within(allowance);
            self.restrict(&mut source.view);
            txn::read(&source, request)
        })
    }

    /// Like [`Reader::txn`], but returns `None` if `meter` stops it. The metered bytes include the encoded response.
    ///
    /// # Errors
    /// Returns the same errors as [`Reader::txn`].
    pub fn txn_metered(
        &self,
        request: &TxnRequest,
        meter: Meter<'_>,
    ) -> Result<Option<TxnResponse>, Error> {
        within(
            || Allowance::metered(meter),
            |allowance| txn::read(&self.shared.source_with_history().within(allowance), request),
        )
    }

    /// Checks whether a write txn would be executed in the newest state. Returns `None` if `meter` stops it.
    ///
    /// # Errors
    /// Returns the error with which the store would refuse the txn.
    pub fn check_write_txn(
        &self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(i64) -> bool,
        meter: Meter<'_>,
    ) -> Result<Option<()>, Error> {
        within(
            || Allowance::metered(meter),
            |allowance| {
                let source = self.shared.source_with_history().within(allowance);
                txn::check_write(&source, request, lease_exists)
            },
        )
    }

    /// Makes at least this many more compactions store a hash, although they then read the whole database.
    pub fn want_compaction_hashes(&self, compactions: usize) {
        self.shared.hashes().want(compactions);
    }

    /// Returns the hashes that the last compactions stored, newest first.
    #[must_use]
    pub fn compaction_hashes(&self) -> Vec<RevisionHash> {
        self.shared.hashes().newest_first()
    }

    /// Computes etcd's hash over the history up to `revision` (0 for the newest). Reads every row up to there, without
    /// blocking other requests.
    ///
    /// # Errors
    /// If the revision is compacted or in the future.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        retry_if_replaced(|| hash::hash_kv(&self.shared, revision))
    }
}

/// Runs a read with an allowance. Returns `None` if that is exceeded.
fn within<'m, T>(
    allowance: impl Fn() -> Allowance<'m>,
    read: impl Fn(&Allowance<'m>) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    retry_if_replaced(|| {
        let allowance = allowance();
        let result = read(&allowance);
        // An error may be the result of giving up.
        if allowance.is_exceeded() { Ok(None) } else { result.map(Some) }
    })
}

/// Runs a metered read with a meter that allows everything.
fn unlimited<T>(read: impl FnOnce(Meter<'_>) -> Result<Option<T>, Error>) -> Result<T, Error> {
    Ok(read(&|_| true)?.expect("a read stops only if its meter refuses"))
}

/// Repeats a read if the content was replaced while it ran.
fn retry_if_replaced<T>(mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match read() {
            // Each replacement needs a new snapshot from the leader, so this loop ends.
            Err(Error::Storage(StorageError::Replaced)) => {}
            result => return result,
        }
    }
}
