use crate::member::unconnected;

/// Such a read may have found rows that were written after authentication was turned on.
#[tokio::test(flavor = "multi_thread")]
async fn auth_enable_refuses_a_read_that_began_before() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let reading = async { unconnected::guard(&routes, &[]).await };
    let read = server.access.read(&Default::default(), |_, _| Ok(()), reading).await;
    assert_eq!(read, Err(auth::Error::UserEmpty));
    member.stop().await;
}
