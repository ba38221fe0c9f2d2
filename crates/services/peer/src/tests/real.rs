//! Tests this transport in a cluster of two with a real etcd member.

use testkit::member::{self, Options, Ports};

use super::*;

/// An etcd process and a transport that read each other's streams.
struct Pair {
    _etcd: member::Member,
    _dir: tempfile::TempDir,
    clients_url: String,
    their_id: u64,
    ours: Member,
}

impl Pair {
    async fn start(flags: &[&str]) -> Option<Self> {
        let real = testkit::programs::real_or_skip()?;
        let (ports, ours) = (Ports::reserve().unwrap(), testenv::reserve_address().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let initial = format!("--initial-cluster=m1=http://{},ours=http://{ours}", ports.peer());
        let options = Options::new(&real.etcd, &dir.path().join("data")).with(&[&initial]);
        let etcd = member::Member::spawn_at(&options.with(flags), &ports).unwrap();
        let (theirs_url, clients_url) = (etcd.peer_url(), etcd.url());
        let client = PeerClient::new(Dialler::new(PATIENCE, None));
        let members = loop {
            match client.call(&theirs_url, Question::get("/members"), PATIENCE).await {
                Ok(members) => break members,
                Err(_) => etcd.process().check_running().unwrap(),
            }
            sleep(Duration::from_millis(50)).await;
        };
        let cluster = members.headers.get(CLUSTER_ID).unwrap().to_str().unwrap();
        let cluster = headers::parse_id(cluster).unwrap();
        let members: serde_json::Value = serde_json::from_slice(&members.body).unwrap();
        let id_of = |url: &str| {
            let members = members.as_array().unwrap();
            let member = members.iter().find(|member| member["peerURLs"][0] == url).unwrap();
            member["id"].as_u64().unwrap()
        };
        let (their_id, our_id) = (id_of(&theirs_url), id_of(&format!("http://{ours}")));
        let ours = Member::start_at(our_id, ours, cluster).await;
        ours.transport.add_peer(their_id, std::slice::from_ref(&theirs_url));
        until("streams", || ours.is_read_by(their_id)).await;
        until("active", || ours.transport.active_since(their_id).is_some()).await;
        Some(Self { _etcd: etcd, _dir: dir, clients_url, their_id, ours })
    }

    async fn next(&mut self) -> Message {
        let message = self.ours.next().await;
        let ids = (NodeId(self.their_id), NodeId(self.ours.id));
        assert_eq!((message.from, message.to), ids);
        message
    }

    /// Grants votes and acknowledges entries and heartbeats.
    fn agree(&self, message: &Message) {
        let body = if let Body::PreVote(_) = message.body {
            Body::PreVoteResponse { reject: false }
        } else if let Body::Vote(_) = message.body {
            Body::VoteResponse { reject: false }
        } else if let Body::Append { prev, entries, .. } = &message.body {
            let index = prev.index.plus(entries.len());
            Body::AppendResponse { index, rejection: None }
        } else if let Body::Heartbeat { context, .. } = &message.body {
            Body::HeartbeatResponse { context: context.clone() }
        } else {
            return;
        };
        self.answer(message.term, body);
    }

    fn answer(&self, term: Term, body: Body) {
        let (from, to) = (NodeId(self.ours.id), NodeId(self.their_id));
        self.ours.transport.send(vec![Message { to, from, term, body }]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_of_real_etcd_replicates_to_this_member() {
    let test = async {
        let Some(mut pair) = Pair::start(&[]).await else { return };
        // etcd asks for votes, is elected, and commits the entries that both members have.
        let (mut appends, mut committed) = (0, LogIndex(0));
        while committed < LogIndex(5) {
            let message = pair.next().await;
            if let Body::Append { commit, .. } = message.body {
                (appends, committed) = (appends + 1, commit);
            }
            pair.agree(&message);
        }
        assert!(appends > 1);
        while let Ok(told) = pair.ours.host_calls.try_recv() {
            assert!(matches!(told, HostCall::Unreachable(_)), "{told:?}");
        }
        pair.ours.stop().await;
    };
    timeout(testenv::TIMEOUT, test).await.expect("the test ends in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_of_real_etcd_is_received() {
    let test = async {
        let flags = ["--snapshot-count", "5", "--experimental-snapshot-catchup-entries", "5"];
        let Some(mut pair) = Pair::start(&flags).await else { return };
        let clients_url = pair.clients_url.clone();
        let putting = tokio::spawn(async move {
            let client = PeerClient::new(Dialler::new(PATIENCE, None));
            for key in 0..40 {
                // Base64 text; four digits are valid.
                let put = format!("{{\"key\":\"{key:04}\",\"value\":\"{}\"}}", "v".repeat(4000));
                let question = Question::post("/v3/kv/put", put);
                let put = client.call(&clients_url, question, PATIENCE).await;
                assert_eq!(put.unwrap().status, 200);
            }
        });
        let mut term = Term(0);
        while !putting.is_finished() {
            let message = pair.next().await;
            term = term.max(message.term);
            pair.agree(&message);
        }
        putting.await.unwrap();
        // Starts an election in which this member claims an empty log, so etcd must send everything again.
        let vote = Body::Vote(raft::VoteRequest { last: EntryId::ZERO, transfer: true });
        pair.answer(term.next(), vote);
        let snapshot = loop {
            let message = pair.next().await;
            if let Body::Append { prev, .. } = message.body {
                let rejection = Some(raft::Rejection::default());
                pair.answer(message.term, Body::AppendResponse { index: prev.index, rejection });
            } else if let Body::Snapshot(snapshot) = message.body {
                break snapshot;
            } else {
                pair.agree(&message);
            }
        };
        assert!(snapshot.metadata.index > LogIndex(30));
        assert_eq!(snapshot.metadata.conf_state.voters.len(), 2);
        let name = backend::snapshot_db_name(snapshot.metadata.index.0);
        assert_eq!(pair.ours.files(), std::slice::from_ref(&name));
        let view = backend::open_view(&pair.ours.disk.dir(), &name).unwrap();
        assert_eq!(view.check(), []);
        assert!(view.size().total_bytes > 100_000);
        pair.ours.stop().await;
    };
    timeout(testenv::TIMEOUT, test).await.expect("the test ends in time");
}
