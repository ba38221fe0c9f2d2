use std::task::Poll;

use client::{
    CompareResult, Condition, Get, Keys, Leadership, Lock, Loss, Put, Session, SortOrder,
    SortTarget, Txn, WatchKeys,
};
use tokio_stream::StreamExt as _;

use super::*;

const TTL: Duration = Duration::from_secs(600);

#[tokio::test]
async fn ranges_select_their_keys() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    for key in ["a", "a/1", "a/2", "b"] {
        client.put(key, key).await.unwrap();
    }
    let keys = async |get: Get| {
        let kvs = client.execute(get).await.unwrap().kvs;
        kvs.iter().map(|kv| str::from_utf8(&kv.key).unwrap()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(keys(Get::new("a")).await, "a");
    assert_eq!(keys(Get::new(Keys::prefix("a/"))).await, "a/1 a/2");
    assert_eq!(keys(Get::new(Keys::range("", "a/2"))).await, "a a/1");
    assert_eq!(keys(Get::new(Keys::range("a", ""))).await, "");
    assert_eq!(keys(Get::new(Keys::range("a", [0]))).await, "");
    assert_eq!(keys(Get::new(Keys::starting_at("a/2"))).await, "a/2 b");
    let all = || Get::new(Keys::prefix(""));
    assert_eq!(keys(all().revision(3)).await, "a a/1");
    assert_eq!(keys(all().sort(SortTarget::Key, SortOrder::Descend).limit(1)).await, "b");

    let changed = Condition::value("a", CompareResult::NotEqual, "a");
    let txn = Txn::new().when(changed).and_then(Put::new("x", "")).or_else(Put::new("y", ""));
    assert!(!client.execute(txn).await.unwrap().succeeded);
    assert_eq!(keys(Get::new(Keys::starting_at("x"))).await, "y");
}

#[tokio::test]
async fn watch_stream_resumes_after_a_restart_of_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("http://{}", testenv::reserve_address().unwrap());
    let member = ready(Member::builder().data_dir(dir.path()).listen_client_url(&url)).await;
    let client = connect(&member).await;
    let watch = client.execute(WatchKeys::new("key")).await.unwrap();
    client.put("key", "1").await.unwrap();
    drop(member);
    let member = ready(Member::builder().data_dir(dir.path()).listen_client_url(&url)).await;
    connect(&member).await.put("key", "2").await.unwrap();

    let (mut events, mut values) = (watch.map(|response| response.unwrap().events), Vec::new());
    while values.len() < 2 {
        let events = timeout(TIMEOUT, events.next()).await.unwrap().unwrap();
        values.extend(events.into_iter().map(|event| event.kv.unwrap().value));
    }
    assert_eq!(values, ["1", "2"]);
}

#[tokio::test]
async fn lock_passes_over_a_cancelled_waiter_and_a_dropped_holder() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    let first = Lock::acquire(&client, "lock", TTL).await.unwrap();
    let has_waiter =
        async { while client.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count < 2 {} };
    tokio::select! {
        second = Lock::acquire(&client, "lock", TTL) => panic!("two holders: {second:?}"),
        () = has_waiter => {}
    }
    let (condition, token) = (first.condition(), first.held().revision);
    drop(first);
    let third = timeout(TIMEOUT, Lock::acquire(&client, "lock", TTL)).await.unwrap().unwrap();
    assert!(third.held().revision > token);
    assert!(!client.execute(Txn::new().when(condition)).await.unwrap().succeeded);
    third.release().await.unwrap();
}

#[tokio::test]
async fn leader_cannot_proclaim_after_its_key_was_deleted() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    let leader = Leadership::campaign(&client, "election", "first", TTL).await.unwrap();
    assert!(leader.proclaim("second").await.unwrap());
    let seen = client.leaders(b"election").next().await.unwrap().kvs.remove(0);
    assert_eq!(seen.value, "second");
    client.delete(seen.key).await.unwrap();
    assert_eq!(timeout(TIMEOUT, leader.lost()).await.unwrap(), Loss::KeyDeleted);
    assert!(!leader.proclaim("third").await.unwrap());
}

#[tokio::test]
async fn session_expires_when_its_member_is_gone() {
    let member = ready(Member::builder()).await;
    let session = Session::open(&connect(&member).await, Duration::from_millis(1)).await.unwrap();
    drop(member);
    assert_eq!(timeout(TIMEOUT, session.expired()).await.unwrap(), Loss::NotRenewed);
}

#[tokio::test]
async fn watch_sees_a_put_that_follows_its_start() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    for _ in 0..100 {
        let mut watch = client.execute(WatchKeys::new("key")).await.unwrap();
        let put = client.put("key", "").await.unwrap().header.unwrap();
        let created = watch.next().await.unwrap().unwrap();
        assert!(created.created && created.header.unwrap().revision < put.revision);
    }
}

#[tokio::test]
async fn waiter_gets_the_lock_although_its_connection_is_frozen() {
    let member = ready(Member::builder()).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let target = member.client_url().trim_start_matches("http://").to_owned();
    let (freeze, frozen) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        let mut accepted = listener.accept().await.unwrap().0;
        let mut dialled = tokio::net::TcpStream::connect(&target).await.unwrap();
        tokio::select! {
            biased;
            _ = frozen => std::future::pending().await,
            _ = tokio::io::copy_bidirectional(&mut accepted, &mut dialled) => {}
        }
    });
    let direct = connect(&member).await;
    let holder = Lock::acquire(&direct, "lock", TTL).await.unwrap();
    let client = client::Client::connect([&endpoint], client::Options::default()).await.unwrap();
    let mut waiter = std::pin::pin!(Lock::acquire(&client, "lock", TTL));
    while direct.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count < 2 {
        timeout(Duration::from_millis(200), &mut waiter).await.unwrap_err();
    }
    // The waiter must have the response to the creation of its key.
    timeout(Duration::from_secs(2), &mut waiter).await.unwrap_err();
    freeze.send(()).unwrap();
    client.set_endpoints([&endpoint, member.client_url()]);
    holder.release().await.unwrap();
    drop(timeout(TIMEOUT, waiter).await.unwrap().unwrap());
}

#[tokio::test]
async fn fencing_token_rises_if_the_holder_leaves_before_the_waiter_looks() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    let session = Session::open(&client, TTL).await.unwrap();
    session.acquire(b"lock", "".into()).await.unwrap();
    let mut waiter = std::pin::pin!(Lock::acquire(&client, "lock", TTL));
    // The waiter runs only until it has created its key.
    while client.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count < 2 {
        let polled = std::future::poll_fn(|context| Poll::Ready(waiter.as_mut().poll(context)));
        assert!(polled.await.is_pending());
        client.get("lock").await.unwrap();
    }
    let earlier = session.acquire(b"lock", "".into()).await.unwrap().unwrap();
    session.close().await.unwrap();
    assert!(timeout(TIMEOUT, waiter).await.unwrap().unwrap().held().revision > earlier.revision);
}

#[tokio::test]
async fn lock_outlives_the_deadline_of_its_client() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await.with_timeout(Some(Duration::MAX));
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let lock = Lock::acquire(&client.clone().with_deadline(Some(deadline)), "lock", TTL).await;
    tokio::time::pause();
    tokio::time::advance(TIMEOUT).await;
    tokio::time::resume();
    let lock = lock.unwrap();
    client.delete(lock.held().key.clone()).await.unwrap();
    assert_eq!(timeout(TIMEOUT, lock.lost()).await.unwrap(), Loss::KeyDeleted);
    lock.release().await.unwrap();
}

#[tokio::test]
async fn waiter_fails_when_the_cluster_returns_without_its_lease() {
    let url = format!("http://{}", testenv::reserve_address().unwrap());
    let member = ready(Member::builder().listen_client_url(&url)).await;
    let client = connect(&member).await;
    let _holder = Lock::acquire(&client, "lock", TTL).await.unwrap();
    let mut waiter = std::pin::pin!(Lock::acquire(&client, "lock", Duration::from_secs(10)));
    while client.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count < 2 {
        timeout(Duration::from_millis(200), &mut waiter).await.unwrap_err();
    }
    drop(member);
    let _empty = ready(Member::builder().listen_client_url(&url)).await;
    timeout(TIMEOUT, waiter).await.unwrap().unwrap_err();
}

#[tokio::test]
async fn lock_is_acquired_although_responses_take_longer_than_the_repetition_of_a_read() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let member = ready(Member::builder()).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let target = member.client_url().trim_start_matches("http://").to_owned();
    let (set_delay, delay) = tokio::sync::watch::channel(Duration::ZERO);
    tokio::spawn(async move {
        let (mut requests, mut to_client) = listener.accept().await.unwrap().0.into_split();
        let dialled = tokio::net::TcpStream::connect(&target).await.unwrap();
        let (mut responses, mut to_member) = dialled.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_member).await });
        let (queue, mut queued) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = responses.read(&mut buffer).await {
                let due = tokio::time::Instant::now() + *delay.borrow();
                queue.send((due, buffer[..length].to_vec())).unwrap();
            }
        });
        while let Some((due, bytes)) = queued.recv().await {
            tokio::time::sleep_until(due).await;
            to_client.write_all(&bytes).await.unwrap();
        }
    });
    let client = client::Client::connect([endpoint], client::Options::default()).await.unwrap();
    let lease = client.lease_grant(600, 0).await.unwrap().id;
    set_delay.send(Duration::from_millis(5500)).unwrap();
    let held = timeout(TIMEOUT, client.acquire(b"lock", lease, "".into())).await.unwrap();
    assert!(held.unwrap().is_some());
}

#[tokio::test]
async fn try_lock_leaves_no_key_and_a_cancelled_call_keeps_that_of_a_holder() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    let count = async || client.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count;
    let (holder, other) =
        (Session::open(&client, TTL).await.unwrap(), Session::open(&client, TTL).await.unwrap());
    holder.try_lock(b"lock").await.unwrap().unwrap();
    for micros in (0..10).map(|step| 30 << step) {
        for session in [&holder, &other] {
            let _ =
                timeout(Duration::from_micros(micros), session.acquire(b"lock", "".into())).await;
        }
        assert_eq!((other.try_lock(b"lock").await.unwrap(), count().await), (None, 1));
    }
    holder.close().await.unwrap();
    assert!(Lock::try_lock(&client, "lock", TTL).await.unwrap().is_some());
}

#[tokio::test]
async fn leaders_include_those_that_have_resigned_before_the_next_call() {
    let member = ready(Member::builder()).await;
    let client = connect(&member).await;
    let mut leaders = client.leaders(b"election");
    for name in ["a", "b", "c"] {
        let leader = Leadership::campaign(&client, "election", name, TTL).await.unwrap();
        if name == "a" {
            leaders.next().await.unwrap();
        }
        leader.resign().await.unwrap();
    }
    for name in ["b", "c"] {
        assert_eq!(timeout(TIMEOUT, leaders.next()).await.unwrap().unwrap().kvs[0].value, name);
    }
}

#[tokio::test]
async fn cancelled_acquire_keeps_the_key_with_which_another_client_holds_the_lock() {
    let member = ready(Member::builder()).await;
    let (first, second) = (connect(&member).await, connect(&member).await);
    let lease = first.lease_grant(600, 0).await.unwrap().id;
    let has_keys = async |count| {
        while second.execute(Get::new(Keys::prefix("lock/"))).await.unwrap().count != count {}
    };
    let holder = Lock::acquire(&second, "lock", TTL).await.unwrap();
    let acquire = || Box::pin(first.acquire(b"lock", lease, "".into()));
    let queue = async |waiting: &mut _| {
        tokio::select! {
            _ = waiting => panic!("two holders"),
            () = has_keys(2) => {}
        }
    };
    // A waiter leaves the queue.
    let mut waiting = acquire();
    queue(&mut waiting).await;
    drop(waiting);
    timeout(TIMEOUT, has_keys(1)).await.unwrap();

    let mut abandoned = acquire();
    queue(&mut abandoned).await;
    holder.release().await.unwrap();
    let held = second.acquire(b"lock", lease, "".into()).await.unwrap().unwrap();
    let index = second.status().await.unwrap().raft_applied_index;
    drop(abandoned);
    let cleaned_up = async { while second.status().await.unwrap().raft_applied_index == index {} };
    timeout(TIMEOUT, cleaned_up).await.unwrap();
    assert_eq!(second.get(held.key).await.unwrap().count, 1);
}
