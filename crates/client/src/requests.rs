//! Builders for key-value requests and transactions. [`Client::execute`] sends them.
//!
//! Each builder converts into its protobuf request with `into`, for options that have no method here.

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};

use crate::{Client, Result, Watch, range_of_prefix};

/// A key, or a range of keys. Text and bytes convert into a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    key: Bytes,
    range_end: Bytes,
}

impl Keys {
    /// Selects the keys with a prefix. An empty prefix selects all keys.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let (key, range_end) = range_of_prefix(copy(prefix));
        Self { key, range_end }
    }

    /// Selects the keys from `start` up to `end`, which is excluded. If `end` is not above `start`, there are none.
    pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        match end.as_ref() {
            // In a request, an empty end would select one key, and a zero byte all keys from the start on.
            [] | [0] => Self { key: copy([1]), range_end: copy([1]) },
            end => Self { key: Self::starting_at(start).key, range_end: copy(end) },
        }
    }

    /// Selects `start` and all keys after it.
    pub fn starting_at(start: impl AsRef<[u8]>) -> Self {
        let all = Self::prefix("");
        if start.as_ref().is_empty() { all } else { Self { key: copy(start), ..all } }
    }
}

impl<T: AsRef<[u8]>> From<T> for Keys {
    fn from(key: T) -> Self {
        Self { key: copy(key), range_end: Bytes::new() }
    }
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// Reads keys.
#[derive(Clone, Debug)]
#[must_use]
pub struct Get(RangeRequest);

impl Get {
    /// Reads the current values, linearizably and in the order of their keys.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(RangeRequest { key, range_end, ..RangeRequest::default() })
    }

    /// Returns at most this many keys, or all for 0. The response's `more` says whether there are others.
    pub fn limit(self, limit: i64) -> Self {
        Self(RangeRequest { limit, ..self.0 })
    }

    /// Reads the keys as they were at this revision.
    pub fn revision(self, revision: i64) -> Self {
        Self(RangeRequest { revision, ..self.0 })
    }

    /// Sorts the keys before the limit applies.
    pub fn sort(self, target: SortTarget, order: SortOrder) -> Self {
        Self(RangeRequest { sort_target: target.into(), sort_order: order.into(), ..self.0 })
    }

    /// Leaves out the values.
    pub fn keys_only(self) -> Self {
        Self(RangeRequest { keys_only: true, ..self.0 })
    }

    /// Returns only the number of keys.
    pub fn count_only(self) -> Self {
        Self(RangeRequest { count_only: true, ..self.0 })
    }

    /// Lets the member respond without a quorum. The result may be stale.
    pub fn serializable(self) -> Self {
        Self(RangeRequest { serializable: true, ..self.0 })
    }
}

/// Writes a key.
#[derive(Clone, Debug)]
#[must_use]
pub struct Put(PutRequest);

impl Put {
    /// Writes the value, without a lease.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self(PutRequest { key: copy(key), value: copy(value), ..PutRequest::default() })
    }

    /// Attaches the key to a lease, with which it is deleted.
    pub fn lease(self, lease: i64) -> Self {
        Self(PutRequest { lease, ..self.0 })
    }

    /// Returns the previous value.
    pub fn prev_kv(self) -> Self {
        Self(PutRequest { prev_kv: true, ..self.0 })
    }
}

/// Deletes keys.
#[derive(Clone, Debug)]
#[must_use]
pub struct Delete(DeleteRangeRequest);

impl Delete {
    /// Deletes these keys, as one revision.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    /// Returns the deleted values.
    pub fn prev_kv(self) -> Self {
        Self(DeleteRangeRequest { prev_kv: true, ..self.0 })
    }
}

/// Starts a [`Watch`].
#[derive(Clone, Debug)]
#[must_use]
pub struct WatchKeys(WatchCreateRequest);

impl WatchKeys {
    /// Watches these keys from the moment when the server creates the watch, which its first response confirms.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() })
    }

    /// Begins with the events of this revision. To follow a read without a gap, pass its revision plus one.
    pub fn start_revision(self, start_revision: i64) -> Self {
        Self(WatchCreateRequest { start_revision, ..self.0 })
    }

    /// Adds the previous value to each event.
    pub fn prev_kv(self) -> Self {
        Self(WatchCreateRequest { prev_kv: true, ..self.0 })
    }

    /// Requests periodic responses while there are no events, so that an idle watch can resume after a compaction.
    pub fn progress_notify(self) -> Self {
        Self(WatchCreateRequest { progress_notify: true, ..self.0 })
    }
}

/// A condition of a [`Txn`]. For a range, it must hold for every key. All numbers of a missing key are 0.
#[derive(Clone, Debug)]
#[must_use]
pub struct Condition(Compare);

impl Condition {
    /// Holds if none of the keys exists.
    pub fn absent(keys: impl Into<Keys>) -> Self {
        Self::create_revision(keys, CompareResult::Equal, 0)
    }

    /// Compares the value. It never holds for a missing key.
    pub fn value(keys: impl Into<Keys>, result: CompareResult, value: impl AsRef<[u8]>) -> Self {
        Self::new(keys.into(), result, CompareTarget::Value, TargetUnion::Value(copy(value)))
    }

    /// Compares the number of puts since the key was created.
    pub fn version(keys: impl Into<Keys>, result: CompareResult, version: i64) -> Self {
        Self::new(keys.into(), result, CompareTarget::Version, TargetUnion::Version(version))
    }

    /// Compares the revision at which the key was created.
    pub fn create_revision(keys: impl Into<Keys>, result: CompareResult, revision: i64) -> Self {
        Self::new(keys.into(), result, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision of the key's last change.
    pub fn mod_revision(keys: impl Into<Keys>, result: CompareResult, revision: i64) -> Self {
        Self::new(keys.into(), result, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's lease.
    pub fn lease(keys: impl Into<Keys>, result: CompareResult, lease: i64) -> Self {
        Self::new(keys.into(), result, CompareTarget::Lease, TargetUnion::Lease(lease))
    }

    fn new(keys: Keys, result: CompareResult, target: CompareTarget, operand: TargetUnion) -> Self {
        let (Keys { key, range_end }, target_union) = (keys, Some(operand));
        Self(Compare { result: result.into(), target: target.into(), key, range_end, target_union })
    }
}

/// An atomic transaction. The response's `succeeded` says whether all conditions held.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Txn(TxnRequest);

impl Txn {
    /// Starts a transaction without conditions or operations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, condition: Condition) -> Self {
        self.0.compare.push(condition.0);
        self
    }

    /// Adds a [`Get`], [`Put`], [`Delete`] or [`Txn`] that runs if all conditions hold.
    pub fn and_then(mut self, operation: impl Into<RequestOp>) -> Self {
        self.0.success.push(operation.into());
        self
    }

    /// Adds an operation that runs otherwise.
    pub fn or_else(mut self, operation: impl Into<RequestOp>) -> Self {
        self.0.failure.push(operation.into());
        self
    }
}

/// A request that [`Client::execute`] can send.
pub trait Operation {
    /// The result of the request.
    type Response;

    /// Sends the request.
    fn send(self, client: &Client) -> impl Future<Output = Result<Self::Response>> + Send;
}

impl Client {
    /// Sends a [`Get`], [`Put`], [`Delete`], [`Txn`] or [`WatchKeys`]. A watch exists when this returns, so it sees all later writes.
    pub async fn execute<T: Operation>(&self, operation: T) -> Result<T::Response> {
        operation.send(self).await
    }

    async fn confirmed_watch(&self, request: WatchCreateRequest) -> Result<Watch> {
        self.in_time(self.watch(request).await?.confirmed()).await
    }
}

macro_rules! operation {
    ($builder:ident, $request:ident, $method:ident -> $response:ident $(, in a txn as $variant:ident)?) => {
        impl Operation for $builder {
            type Response = $response;

            async fn send(self, client: &Client) -> Result<$response> {
                client.$method(self.0).await
            }
        }

        impl From<$builder> for $request {
            fn from(builder: $builder) -> Self {
                builder.0
            }
        }

        $(impl From<$builder> for RequestOp {
            fn from(builder: $builder) -> Self {
                Self { request: Some(Request::$variant(builder.0)) }
            }
        })?
    };
}

operation!(Get, RangeRequest, range -> RangeResponse, in a txn as RequestRange);
operation!(Put, PutRequest, put_with -> PutResponse, in a txn as RequestPut);
operation!(Delete, DeleteRangeRequest, delete_range -> DeleteRangeResponse, in a txn as RequestDeleteRange);
operation!(Txn, TxnRequest, txn -> TxnResponse, in a txn as RequestTxn);
operation!(WatchKeys, WatchCreateRequest, confirmed_watch -> Watch);

impl From<Condition> for Compare {
    fn from(condition: Condition) -> Self {
        condition.0
    }
}
