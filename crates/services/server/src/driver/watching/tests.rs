use std::task::Poll;

use futures_util::FutureExt as _;
use mvcc::watch::{Body, Message, Taken};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;

use super::*;
use crate::member::unconnected;

async fn watch(watching: &Arc<Watching>, request: WatchCreateRequest) -> OpenStream {
    let stream = OpenStream::new(watching);
    stream.start(StreamClient::default()).await;
    assert!(stream.create(&request, 0).await);
    assert_eq!(messages(&stream).await[0].body, Body::Created);
    stream
}

fn of_key() -> WatchCreateRequest {
    WatchCreateRequest { key: "k".into(), ..Default::default() }
}

async fn messages(stream: &OpenStream) -> VecDeque<Message> {
    let mut messages = VecDeque::new();
    let polled = std::future::poll_fn(|context| {
        assert_ne!(stream.poll(&mut messages, context.waker()), Taken::Closed);
        if messages.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    });
    tokio::time::timeout(Duration::from_secs(60), polled).await.expect("a message arrives");
    messages
}

async fn receive_events(stream: &OpenStream, count: usize) {
    let mut events = 0;
    while events < count {
        for message in messages(stream).await {
            if let Body::Events(found) = message.body {
                events += found.len();
            }
        }
    }
    assert_eq!(events, count);
}

/// Keeps the watch thread busy until the result is dropped.
async fn stall(watching: &Watching) -> sync::mpsc::Sender<()> {
    let (end, ended) = sync::mpsc::channel();
    let (begin, begun) = oneshot::channel();
    drop(watching.query(move |_| {
        begin.send(()).unwrap();
        ended.recv().unwrap_err();
    }));
    begun.await.unwrap();
    end
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_mailbox_is_bounded_and_skipped_events_come_from_history() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    config.memory_limit = memory::LIMIT_MIN_BYTES;
    let (member, routes, watching) = unconnected::start_with_watch_stage(config).await;
    let mut kv = KvClient::new(routes);
    let put = PutRequest { key: "k".into(), value: vec![7; 500_000].into(), ..Default::default() };
    let stream = watch(&watching, of_key()).await;

    let stalled = stall(&watching).await;
    for _ in 0..10 {
        kv.put(put.clone()).await.unwrap();
    }
    let bytes_max = watching.server.memory.limits.watch_mailbox_bytes;
    assert!((1..=bytes_max).contains(&watching.mailbox_bytes.load(Ordering::Relaxed)));
    drop(stalled);

    receive_events(&stream, 10).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_do_not_block_during_a_long_turn_and_their_requests_are_limited() {
    let dir = tempfile::tempdir().unwrap();
    let config = unconnected::config(dir.path());
    let (member, _routes, watching) = unconnected::start_with_watch_stage(config).await;
    let old = watch(&watching, of_key()).await;

    let stalled = stall(&watching).await;
    assert!(old.has_room() && old.poll(&mut VecDeque::new(), Waker::noop()) != Taken::Closed);
    drop(old);
    assert_eq!(watching.stats().0.watchers, 1);
    let new = OpenStream::new(&watching);
    new.start(StreamClient::default()).await;
    for _ in 1..REQUESTS_MAX {
        assert!(new.create(&of_key(), 0).await);
    }
    assert_eq!(new.create(&of_key(), 0).now_or_never(), None);
    let checked = new.check_ranges(|_, _| true);
    drop(stalled);

    assert_eq!(checked.await.unwrap().passed, REQUESTS_MAX - 1);
    assert_eq!(watching.query(|state| state.streams.len()).await.unwrap(), 1);
    member.stop().await;
}

/// There are more keys than [`locks::rule`] allows under one lock.
#[tokio::test(flavor = "multi_thread")]
async fn large_deletion_of_leased_keys_under_a_watcher_of_previous_values_holds_no_lock_for_long() {
    const COUNT: usize = 2 * locks::rule::STEPS_MAX;
    let dir = tempfile::tempdir().unwrap();
    let config = unconnected::config(dir.path());
    let (member, routes, watching) = unconnected::start_with_watch_stage(config).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    LeaseClient::new(routes.clone()).lease_grant(grant).await.unwrap();
    let mut kv = KvClient::new(routes);
    let txn = |ops: Vec<Op>| TxnRequest {
        success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(),
        ..Default::default()
    };
    let put = |number: usize| {
        let key = format!("k{number:05}").into();
        Op::RequestPut(PutRequest { key, lease: 7, ..Default::default() })
    };
    for first in (0..COUNT).step_by(128) {
        kv.txn(txn((first..first + 128).map(put).collect())).await.unwrap();
    }
    let all = WatchCreateRequest { range_end: "l".into(), prev_kv: true, ..of_key() };
    let stream = watch(&watching, all).await;

    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    kv.txn(txn(vec![Op::RequestDeleteRange(delete)])).await.unwrap();
    receive_events(&stream, COUNT).await;
    // The index still has the deleted keys.
    let list = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    assert_eq!(kv.range(list).await.unwrap().into_inner().count, 0);
    assert!(watching.server.leases.shared.keys(lease::LeaseId(7)).is_empty());
    member.stop().await;
}
