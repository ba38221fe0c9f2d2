mod client_api;
mod settings;

use std::fmt::Debug;
use std::net::TcpListener;
use std::time::Duration;

use tokio::time::timeout;
use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use crate::etcdserverpb::MemberAddRequest;
use crate::{Builder, Error, Member, start_cluster};

/// Timeout of everything that must happen. It costs nothing in a successful test.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn ready(builder: Builder) -> Member {
    let member = builder.start().await.unwrap();
    timeout(TIMEOUT, member.ready()).await.unwrap().unwrap();
    member
}

async fn connect(member: &Member) -> client::Client {
    member.client().await.unwrap().with_timeout(Some(TIMEOUT))
}

async fn value(member: &Member, key: &'static str) -> Option<Vec<u8>> {
    let found = connect(member).await.get(key).await.unwrap();
    found.kvs.first().map(|kv| kv.value.to_vec())
}

async fn start_error(builder: Builder) -> String {
    builder.start().await.unwrap_err().to_string()
}

#[test]
fn member_and_its_futures_can_move_between_threads() {
    fn is_send(_: impl Send) {}
    is_send(async {
        let member = Member::builder().start().await?;
        member.ready().await?;
        drop(member.client().await);
        member.stopped().await;
        member.shutdown().await
    });
}

#[test]
fn manual_shows_the_examples() {
    let page = concat!(
        include_str!("../../../docs/reference/embedding.md"),
        include_str!("../../../docs/reference/rust-client.md")
    );
    let examples = [
        include_str!("../examples/single_member.rs"),
        include_str!("../examples/three_members.rs"),
        include_str!("../examples/keys.rs"),
        include_str!("../examples/leader_election.rs"),
    ];
    assert_eq!(page.matches("```rust").count(), examples.len());
    for example in examples {
        let (_comment, code) = example.split_once("\n\n").unwrap();
        assert!(page.contains(code), "{code}");
    }
}

#[tokio::test]
async fn members_in_one_process_have_separate_data() {
    let (first, second) = (ready(Member::builder()).await, ready(Member::builder()).await);
    connect(&first).await.put("key", "first").await.unwrap();
    assert_eq!(value(&second, "key").await, None);
    second.shutdown().await.unwrap();
    assert_eq!(value(&first, "key").await.unwrap(), b"first");
}

#[tokio::test]
async fn cluster_advertises_the_bound_ports_and_reports_a_removal() {
    let builders = ["a", "b", "c"].map(|name| {
        Member::builder().name(name).configure(|config| config.strict_reconfig_check = false)
    });
    let members = start_cluster(builders).await.unwrap();
    for member in &members {
        timeout(TIMEOUT, member.ready()).await.unwrap().unwrap();
    }
    let client = connect(&members[0]).await;
    let mut listed = client.member_list(true).await.unwrap().members;
    listed.sort_by(|a, b| a.name.cmp(&b.name));
    assert_eq!(listed.len(), 3);
    for (listed, member) in listed.iter().zip(&members) {
        assert_eq!(listed.client_urls, [member.client_url()]);
        assert_eq!(listed.peer_urls, [member.peer_url()]);
    }

    client.member_remove(listed[2].id).await.unwrap();
    let reason = timeout(TIMEOUT, members[2].stopped()).await.unwrap();
    assert!(matches!(reason, Error::Removed), "{reason}");
}

#[tokio::test]
async fn data_survives_a_drop_and_a_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Member::builder().data_dir(dir.path());
    let member = ready(builder.clone()).await;
    // The client stays connected.
    let client = connect(&member).await;
    client.put("key", "value").await.unwrap();
    drop(member);
    for _ in 0..2 {
        let member = ready(builder.clone()).await;
        assert_eq!(value(&member, "key").await.unwrap(), b"value");
        member.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn member_without_quorum_starts_and_stops() {
    let dir = tempfile::tempdir().unwrap();
    let [own, other] = ["a", "b"].map(|name| format!("unix://{}/{name}", dir.path().display()));
    let builder = Member::builder()
        .name("a")
        .listen_peer_url(&own)
        .initial_cluster(&format!("a={own},b={other}"));
    let member = builder.start().await.unwrap();
    assert!(timeout(Duration::from_millis(50), member.ready()).await.is_err());
    timeout(TIMEOUT, member.shutdown()).await.unwrap().unwrap();
}

/// The drop of the future waits for the thread that opens the data directory.
#[tokio::test]
async fn start_on_a_locked_data_directory_can_be_cancelled() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Member::builder().data_dir(dir.path());
    let member = ready(builder.clone()).await;
    assert!(timeout(Duration::from_millis(300), builder.start()).await.is_err());
    connect(&member).await.put("key", "value").await.unwrap();
}

#[tokio::test]
async fn invalid_settings_fail_the_start() {
    let new = Member::builder;
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("http://{}", taken.local_addr().unwrap());
    for (builder, expected) in [
        (new().listen_client_url(&taken), "listen on http://127.0.0.1:"),
        (new().listen_client_url("127.0.0.1:0"), "URL scheme must be"),
        (new().listen_peer_url("http://127.0.0.1:99999"), "invalid port"),
        (new().data_dir(""), "the path of the data directory is empty"),
        (new().initial_cluster(&format!("other={taken}")), "couldn't find local name"),
        (new().configure(|config| config.listen_peer_urls.clear()), "needs a client URL"),
        (new().configure(|config| config.heartbeat = Duration::ZERO), "heartbeat interval"),
    ] {
        let error = start_error(builder).await;
        assert!(error.contains(expected), "{error}");
    }
    let error = start_cluster([new(), new()]).await.unwrap_err();
    assert_eq!(error.to_string(), "invalid configuration: two members are named \"default\"");
}

/// A log subscriber that panics on the thread that logs this text.
struct PanicAt(&'static str);

impl<S: tracing::Subscriber> Layer<S> for PanicAt {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut |_: &Field, value: &dyn Debug| {
            assert!(!format!("{value:?}").contains(self.0), "planted bug");
        });
    }
}

#[tokio::test]
async fn panic_in_a_stage_stops_only_that_member_and_is_reported() {
    let subscriber = tracing_subscriber::registry().with(PanicAt("/panic-here"));
    tracing::subscriber::set_global_default(subscriber).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let member = ready(Member::builder()).await;
    let bystander = ready(Member::builder()).await;

    // The apply stage logs the URL of a new member.
    let peer_urls = vec![format!("unix://{}/panic-here", dir.path().display())];
    let client = connect(&member).await;
    let request = MemberAddRequest { peer_urls, is_learner: true };
    let adding = tokio::spawn(async move { client.member_add(request).await });

    let reason = timeout(TIMEOUT, member.stopped()).await.unwrap();
    assert!(matches!(reason, Error::Failed(_)), "{reason:?}");
    assert_eq!(reason.to_string(), "node: panicked: planted bug");
    assert!(adding.await.unwrap().is_err());
    assert!(matches!(member.ready().await, Err(Error::Failed(_))));
    assert!(matches!(member.shutdown().await, Err(Error::Failed(_))));
    connect(&bystander).await.put("key", "value").await.unwrap();
}
