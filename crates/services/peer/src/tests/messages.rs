//! Tests of messages between members: all kinds, all channels, and failures.

use bytes::Bytes;
use http::{HeaderMap, Method};
use raft::{Rejection, VoteRequest};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::*;

fn every_kind(from: u64, to: u64) -> Vec<Message> {
    let id = |term, index| EntryId { term: Term(term), index: LogIndex(index) };
    let context = Bytes::from_static(b"12345678");
    let vote = VoteRequest { last: id(1, 3), transfer: true };
    let proposal = raft::Entry::normal(Bytes::from_static(b"proposal"));
    let bodies = [
        (0, Body::Propose { entries: vec![proposal] }),
        (3, Body::Append { prev: id(2, 9), entries: Vec::new(), commit: LogIndex(8) }),
        (
            3,
            Body::AppendResponse {
                index: LogIndex(7),
                rejection: Some(Rejection { hint: LogIndex(4), hint_term: Term(1) }),
            },
        ),
        (3, Body::Vote(vote)),
        (3, Body::VoteResponse { reject: true }),
        (
            3,
            Body::Heartbeat {
                commit: LogIndex(5),
                context: context.clone(),
                fences: false,
                leader_commit: LogIndex::ZERO,
            },
        ),
        (3, Body::HeartbeatResponse { context: context.clone() }),
        (3, Body::TransferLeader),
        (3, Body::TimeoutNow),
        (0, Body::ReadIndex { context: context.clone() }),
        (3, Body::ReadIndexResponse { index: LogIndex(6), context }),
        (4, Body::PreVote(VoteRequest { last: id(1, 3), transfer: false })),
        (4, Body::PreVoteResponse { reject: false }),
    ];
    bodies.into_iter().map(|(term, body)| message(from, to, term, body)).collect()
}

/// Ignores the order, because messages may take different channels.
fn assert_same(mut got: Vec<Message>, mut wanted: Vec<Message>) {
    got.sort_by_key(|message| message.body.kind().to_string());
    wanted.sort_by_key(|message| message.body.kind().to_string());
    assert_eq!(got, wanted);
}

async fn take(member: &mut Member, count: usize) -> Vec<Message> {
    let mut messages = Vec::new();
    for _ in 0..count {
        messages.push(member.next().await);
    }
    messages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_streams_carry_every_kind_of_raft_message() {
    let mut members = connected([1, 2, 3]).await;
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 1)] {
        let sent = every_kind(members[from].id, members[to].id);
        members[from].transport.send(sent.clone());
        assert_same(take(&mut members[to], sent.len()).await, sent);
    }
    for member in &members {
        for other in [1, 2, 3].into_iter().filter(|other| *other != member.id) {
            assert!(member.transport.active_since(other).is_some());
        }
        assert_eq!(member.transport.active_since(9), None);
    }
    for member in members {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn msgapp_messages_of_any_size_arrive_in_order() {
    let mut members = connected([1, 2]).await;
    let sizes = (0..3000_usize).map(|at| if at % 500 == 0 { 2_000_000 } else { at });
    let sent: Vec<Message> =
        sizes.zip(0..).map(|(payload, prev)| append(1, 2, prev, payload)).collect();
    for batch in sent.chunks(100) {
        members[0].transport.send(batch.to_vec());
    }
    for message in &sent {
        assert!(members[1].next().await == *message, "{:?}", message.body.kind());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_member_gets_messages_by_post() {
    let sender = Member::start(1).await;
    let mut receiver = Member::start(2).await;
    sender.transport.add_remote(2, &receiver.urls());
    let sent = every_kind(1, 2);
    sender.transport.send(sent.clone());
    assert_same(take(&mut receiver, sent.len()).await, sent);
    // The receiver has stored the sender's URLs and can answer.
    let mut sender = sender;
    receiver.transport.send(vec![heartbeat(2, 1, 5)]);
    assert_eq!(sender.next().await, heartbeat(2, 1, 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn msgappresp_is_replaced_by_a_later_one() {
    let mut members = connected([1, 2, 3]).await;
    let response = |to, index| {
        let body = Body::AppendResponse { index: LogIndex(index), rejection: None };
        message(1, to, 2, body)
    };
    members[0].transport.send(vec![
        response(2, 1),
        response(3, 1),
        response(2, 2),
        heartbeat(1, 2, 0),
        response(2, 3),
    ]);
    assert_same(take(&mut members[1], 2).await, vec![response(2, 3), heartbeat(1, 2, 0)]);
    assert_eq!(members[2].next().await, response(3, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_stream_is_replaced_by_a_newer_one() {
    let mut members = connected([1, 2]).await;
    let second = members.pop().unwrap();
    let mut first = members.pop().unwrap();
    // A second reader that claims to be member 2 takes over its stream.
    let shared = &second.transport.shared;
    let mut headers = shared.request_headers.clone();
    headers.insert(headers::RAFT_TO, "1".parse().unwrap());
    let ask = async || {
        let url = Url::parse(&first.url()).unwrap();
        let path = "/raft/stream/message/2";
        let body = axum::body::Body::empty();
        let request = client::request(Method::GET, &url, path, headers.clone(), body).unwrap();
        shared.client.send(&url, request).await.unwrap()
    };
    let (old, old_connection) = ask().await;
    assert_eq!(old.status(), 200);
    let (new, _new_connection) = ask().await;
    let ended = client_body(old.into_body(), usize::MAX).await;
    assert!(ended.len() < 200, "it ends after heartbeats at most");
    let closed = async {
        while old_connection.is_reusable() {
            sleep(Duration::from_millis(2)).await
        }
    };
    timeout(PATIENCE, closed).await.expect("its connection takes no other request");
    // Member 2 requests its stream again when it notices that it has ended.
    client_body(new.into_body(), usize::MAX).await;
    until("streams", || first.is_read_by(2)).await;
    let _ = &mut first;
}

/// Reads a body to its end, or until it has `enough` bytes.
async fn client_body(mut body: hyper::body::Incoming, enough: usize) -> Vec<u8> {
    use http_body_util::BodyExt as _;
    let mut read = Vec::new();
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            read.extend(frame.into_data().unwrap_or_default());
            if read.len() >= enough {
                break;
            }
        }
    };
    timeout(PATIENCE, reading).await.expect("the body ends");
    read
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_stream_without_messages_sends_heartbeats() {
    let mut members = connected([1, 2]).await;
    let second = members.pop().unwrap();
    let first = members.pop().unwrap();
    second.transport.replace_peers(&[]);
    let mut headers = second.transport.shared.request_headers.clone();
    headers.insert(headers::RAFT_TO, "1".parse().unwrap());
    let url = Url::parse(&first.url()).unwrap();
    let body = axum::body::Body::empty();
    let path = "/raft/stream/msgapp/2";
    let request = client::request(Method::GET, &url, path, headers, body).unwrap();
    let (response, _connection) = second.transport.shared.client.send(&url, request).await.unwrap();
    let started = Instant::now();
    assert_eq!(client_body(response.into_body(), 1).await, [0]);
    assert!(started.elapsed() > Duration::from_millis(1600));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_connection_that_is_silent_is_closed() {
    use tokio::io::AsyncReadExt as _;
    // A client that never sends a request.
    let member = Member::start(1).await;
    let mut caller = TcpStream::connect(member.address).await.unwrap();
    let idle = async {
        let mut read = Vec::new();
        let _ = timeout(PATIENCE, caller.read_to_end(&mut read)).await.expect("it is closed");
        assert!(read.is_empty());
    };
    // A peer that accepts every stream request while `answering` is true, but never sends any data.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    member.transport.add_peer(2, &[format!("http://{}", silent.local_addr().unwrap())]);
    let answering = AtomicBool::new(true);
    let calls = AtomicUsize::new(0);
    let answers = async {
        let mut streams = Vec::new();
        loop {
            let (mut stream, _) = silent.accept().await.unwrap();
            calls.fetch_add(1, Ordering::SeqCst);
            let head = format!(
                "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: {CLUSTER:x}\r\nX-Server-Version: 3.5.30\r\nTransfer-Encoding: chunked\r\n\r\n"
            );
            if answering.load(Ordering::SeqCst) {
                // The client may have given up in the meantime; it then dials again.
                let _ = stream.write_all(head.as_bytes()).await;
            }
            streams.push(stream);
        }
    };
    let asked = async {
        until("active", || member.transport.active_since(2).is_some()).await;
        answering.store(false, Ordering::SeqCst);
        until("inactive", || member.transport.active_since(2).is_none()).await;
        let before = calls.load(Ordering::SeqCst);
        until("another try", || calls.load(Ordering::SeqCst) > before).await;
    };
    let both = async { tokio::join!(idle, asked) };
    tokio::select! {
        _ = both => {}
        () = answers => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_whose_packets_are_dropped_is_closed() {
    /// The BPF instruction `ret #0`, which drops every packet, as a firewall would.
    const DROP: socket2::SockFilter = socket2::SockFilter::new(0x06, 0, 0, 0);

    let limits =
        serve::Limits { write: Duration::from_secs(1), ..serve::Limits::new(Timeouts::DEFAULT) };
    let address = testenv::reserve_address().unwrap();
    let member = Member::start_within(1, address, CLUSTER, limits, None, None).await;
    member.transport.add_peer(2, &[format!("http://{}", testenv::reserve_address().unwrap())]);
    let mut streams = Vec::new();
    for kind in ["message", "msgapp"] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!(
            "GET /raft/stream/{kind}/2 HTTP/1.1\r\nHost: a\r\nX-Server-From: 2\r\nX-Server-Version: 3.5.30\r\n\
             X-Raft-To: 1\r\nX-Etcd-Cluster-Id: {CLUSTER:x}\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        streams.push(stream);
    }
    until("streams", || member.is_read_by(2)).await;

    socket2::SockRef::from(&streams[0]).attach_filter(&[DROP]).unwrap();
    member.transport.send(vec![heartbeat(1, 2, 1)]);
    until("closed", || !member.is_read_by(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_that_was_down_is_reconnected() {
    let mut members = connected([1, 2]).await;
    let second = members.pop().unwrap();
    let mut first = members.pop().unwrap();
    let (id, address) = (second.id, second.address);
    second.stop().await;
    first.expect_call(HostCall::Unreachable(2)).await;
    until("inactive", || first.transport.active_since(2).is_none()).await;
    // Without streams, messages are sent by POST, which fails too.
    while first.host_calls.try_recv().is_ok() {}
    first.transport.send(vec![heartbeat(1, 2, 1)]);
    first.expect_call(HostCall::Unreachable(2)).await;
    let mut second = Member::start_at(id, address, CLUSTER).await;
    second.knows(&first);
    until("streams", || first.is_read_by(2) && second.is_read_by(1)).await;
    until("active", || first.transport.active_since(2).is_some()).await;
    first.transport.send(vec![heartbeat(1, 2, 2)]);
    // Messages sent earlier may still arrive.
    while second.next().await != heartbeat(1, 2, 2) {}
    second.transport.send(vec![append(2, 1, 7, 10)]);
    assert_eq!(first.next().await, append(2, 1, 7, 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_that_cannot_be_dialled_is_active_when_it_posts() {
    let (first, second) = (Member::start(1).await, Member::start(2).await);
    let closed = testenv::reserve_address().unwrap();
    first.transport.add_peer(2, &[format!("http://{closed}")]);
    assert_eq!(first.transport.active_since(2), None);
    assert_eq!(post(&second, &first, &heartbeat(2, 1, 1)).await.status, 204);
    // The gauge appears when the peer first becomes active, and stays if this machine stalls.
    assert!(first.transport.peer(2).unwrap().status.figures().is_active().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_becomes_inactive_when_another_server_responds_at_its_address() {
    let (first, second) = (Member::start(1).await, Member::start(2).await);
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    first.transport.add_peer(2, &[format!("http://{}", other.local_addr().unwrap())]);
    let responses = async {
        let mut streams = Vec::new();
        loop {
            let (mut stream, _) = other.accept().await.unwrap();
            // The client may have given up in the meantime; it then dials again.
            let _ = stream.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
            streams.push(stream);
        }
    };
    assert_eq!(post(&second, &first, &heartbeat(2, 1, 1)).await.status, 204);
    let is_inactive =
        || first.transport.peer(2).unwrap().status.figures().is_active() == Some(false);
    tokio::select! {
        () = until("inactive", is_inactive) => {}
        () = responses => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_urls_are_tried_in_turn_and_can_be_updated() {
    let first = Member::start(1).await;
    let mut second = Member::start(2).await;
    let closed = testenv::reserve_address().unwrap();
    second.knows(&first);
    first.transport.add_peer(2, &[format!("http://{closed}"), second.url()]);
    // A peer is also active if only it has dialled, and a message might then be posted to the closed port.
    until("streams", || second.is_read_by(1) && first.is_read_by(2)).await;
    first.transport.send(vec![heartbeat(1, 2, 1)]);
    assert_eq!(second.next().await, heartbeat(1, 2, 1));
    let third = Member::start(3).await;
    third.transport.add_peer(2, &[format!("http://{closed}")]);
    second.knows(&third);
    third.transport.update_peer(2, &second.urls());
    until("streams", || second.is_read_by(3)).await;
    third.transport.update_peer(2, &["nonsense".to_owned()]);
    assert_eq!(third.transport.peer(2).unwrap().urls.pick().to_string(), second.url());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_learns_that_it_was_removed() {
    let mut members = connected([1, 2]).await;
    let mut second = members.pop().unwrap();
    let first = members.pop().unwrap();
    first.host.removed.lock().insert(2);
    first.transport.remove_peer(2);
    second.expect_call(HostCall::RemovedBy(1)).await;
    // Its messages are no longer accepted, neither on the stream, which is closed, nor by POST.
    second.transport.send(vec![heartbeat(2, 1, 1)]);
    second.expect_call(HostCall::Unreachable(1)).await;
    let mut first = first;
    assert!(first.delivered.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_member_is_inactive_until_it_connects_again() {
    let mut members = connected([1, 2]).await;
    let mut second = members.pop().unwrap();
    let mut first = members.pop().unwrap();
    second.transport.set_disconnected(true);
    assert_eq!(second.transport.active_since(1), None);
    until("inactive", || first.transport.active_since(2).is_none()).await;
    assert_eq!(post(&first, &second, &heartbeat(1, 2, 1)).await.status, 503);
    second.transport.send(vec![heartbeat(2, 1, 1)]);
    second.expect_call(HostCall::Unreachable(1)).await;
    let third = Member::start(3).await;
    second.knows(&third);
    third.knows(&second);

    second.transport.set_disconnected(false);
    until("streams", || first.is_read_by(2) && second.is_read_by(1) && third.is_read_by(2)).await;
    second.transport.send(vec![heartbeat(2, 1, 2)]);
    assert_eq!(first.next().await, heartbeat(2, 1, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_of_another_cluster_is_ignored() {
    let mut first = Member::start(1).await;
    let mut stranger = Member::start_at(2, "127.0.0.1:0".parse().unwrap(), CLUSTER + 1).await;
    first.knows(&stranger);
    stranger.knows(&first);
    stranger.transport.send(vec![heartbeat(2, 1, 1)]);
    stranger.expect_call(HostCall::Unreachable(1)).await;
    assert!(first.delivered.try_recv().is_err());
    assert!(!first.is_read_by(2) && !stranger.is_read_by(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_message_is_dropped_and_reported_if_a_queue_is_full() {
    // Accepts connections, but never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut member = Member::start(1).await;
    member.transport.add_peer(2, &[format!("http://{}", silent.local_addr().unwrap())]);
    let room = pipeline::QUEUE_MESSAGES + pipeline::SENDERS;
    for commit in 0..=room as u64 {
        member.transport.send(vec![heartbeat(1, 2, commit)]);
    }
    member.expect_call(HostCall::Unreachable(2)).await;
    // A full queue at the host does not end the stream.
    let mut members = connected([3, 4]).await;
    members[1].host.is_full.store(true, Ordering::SeqCst);
    members[0].transport.send(vec![append(3, 4, 1, 1)]);
    let answer = post(&members[0], &members[1], &heartbeat(3, 4, 1)).await;
    assert_eq!(answer.to_string(), "500 Internal Server Error: error processing raft message");
    members[1].host.is_full.store(false, Ordering::SeqCst);
    members[0].transport.send(vec![append(3, 4, 2, 1)]);
    while members[1].next().await != append(3, 4, 2, 1) {}
}

async fn post(from: &Member, to: &Member, message: &Message) -> Answer {
    let headers: HeaderMap = from.transport.shared.request_headers.clone();
    let body = raft::codec::encode_message(message);
    let question = Question::post("/raft", body).with_headers(headers);
    from.transport.shared.client.call(&to.url(), question, PATIENCE).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_message_for_another_or_from_a_removed_member_is_refused() {
    let mut members = connected([1, 2]).await;
    members[1].host.removed.lock().insert(7);
    members[0].transport.send(vec![heartbeat(7, 2, 1), heartbeat(1, 2, 2)]);
    assert_eq!(members[1].next().await, heartbeat(1, 2, 2));
    let (first, second) = (&members[0], &members[1]);
    for refused in [heartbeat(7, 2, 1), heartbeat(1, 9, 1)] {
        assert_eq!(post(first, second, &refused).await.status, 500);
    }
    assert_eq!(post(first, second, &heartbeat(1, 2, 3)).await.status, 204);
    assert_eq!(members[1].next().await, heartbeat(1, 2, 3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transport_stop_ends_all_tasks_and_adds_no_peers() {
    let mut members = connected([1, 2]).await;
    let second = members.pop().unwrap();
    let first = members.pop().unwrap();
    first.transport.stop().await;
    first.transport.add_peer(2, &second.urls());
    assert!(first.transport.peer(2).is_none());
    first.transport.send(vec![heartbeat(1, 2, 1)]);
    until("inactive", || second.transport.active_since(1).is_none() || !second.is_read_by(1)).await;
    // No task holds the shared state any more, only the transport itself.
    assert_eq!(Arc::strong_count(&first.transport.shared), 1);
    first.stop().await;
}

#[test]
fn heartbeat_overtakes_msgapp_in_a_shared_queue() {
    let queue = queue::Queue::new(3, usize::MAX);
    queue.push(append(1, 2, 1, 10)).unwrap();
    queue.push(append(1, 2, 2, 10)).unwrap();
    queue.push(heartbeat(1, 2, 1)).unwrap();
    assert!(queue.push(heartbeat(1, 2, 2)).is_err());
    let mut batch = Vec::new();
    assert!(queue.take_batch(usize::MAX, &mut batch));
    assert_eq!(batch, [heartbeat(1, 2, 1), append(1, 2, 1, 10), append(1, 2, 2, 10)]);
    queue.push(heartbeat(1, 2, 3)).unwrap();
    assert_eq!(queue.close().len(), 1);
    assert!(queue.push(heartbeat(1, 2, 3)).is_err());
    assert!(queue.is_closed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_proposal_of_a_name_too_long_for_the_database_is_dropped() {
    use prost::Message as _;
    use proto::etcdserverpb::internal_raft_request::Request as Op;
    use proto::etcdserverpb::{AuthRoleAddRequest, AuthUserAddRequest, InternalRaftRequest};

    let proposals = |name: String| {
        let user = AuthUserAddRequest { name: name.clone(), ..Default::default() };
        [Op::AuthUserAdd(user), Op::AuthRoleAdd(AuthRoleAddRequest { name })].map(|op| {
            let data =
                InternalRaftRequest { request: Some(op), ..Default::default() }.encode_to_vec();
            let entry = raft::Entry { data: data.into(), ..raft::Entry::default() };
            message(1, 2, 0, Body::Propose { entries: vec![entry] })
        })
    };
    let mut members = connected([1, 2]).await;
    members[0].transport.send(proposals("n".repeat(32_769)).into());
    for longest in proposals("n".repeat(32_768)) {
        members[0].transport.send(vec![longest.clone()]);
        assert!(members[1].next().await == longest);
    }
}

#[tokio::test]
async fn peer_with_an_old_address_of_this_member_is_one_way_until_it_dials() {
    let (moved, other) = (Member::start(1).await, Member::start(2).await);
    // It accepts connections and never responds, like the address of a deleted pod.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let old = [format!("http://{}", silent.local_addr().unwrap())];
    other.transport.add_peer(1, &old);
    moved.knows(&other);
    // A peer that is down does not count.
    moved.transport.add_peer(3, &old);
    until("one way", || moved.transport.one_way_peers() == [2]).await;

    other.transport.update_peer(1, &moved.urls());
    drop(silent);
    until("streams", || moved.is_read_by(2)).await;
    assert!(moved.transport.one_way_peers().is_empty());
    moved.stop().await;
    other.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_peer_is_reported_as_gone() {
    let mut members = connected([1, 2]).await;
    until("a stream", || members[0].transport.peer(2).unwrap().status.has_stream()).await;
    members.remove(1).stop().await;
    members[0].expect_call(HostCall::Gone(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_comes_back_only_if_no_connection_was_opened() {
    let mut member = Member::start(1).await;
    // Member 2 closes each connection after a request has arrived. Nothing listens for member 3.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    member.transport.add_peer(2, &[format!("http://{}", listener.local_addr().unwrap())]);
    member.transport.add_peer(3, &[format!("http://{}", testenv::reserve_address().unwrap())]);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            socket.readable().await.unwrap();
        }
    });
    let mut calls = Vec::new();
    for (to, last) in [(2, HostCall::Unreachable(2)), (3, HostCall::NotSent(3))] {
        let entries = vec![raft::Entry::normal("write".into())];
        member.transport.send(vec![message(1, to, 0, Body::Propose { entries })]);
        while calls.last() != Some(&last) {
            calls.push(timeout(PATIENCE, member.host_calls.recv()).await.unwrap().unwrap());
        }
    }
    assert_eq!(calls, [HostCall::Unreachable(2), HostCall::Unreachable(3), HostCall::NotSent(3)]);
}
