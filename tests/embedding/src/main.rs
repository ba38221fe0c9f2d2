//! Embeds a member, and talks to it with the crate `etcd-client`: a watch, a lease and a transaction.

use etcd_client::{Client, Compare, CompareOp, EventType, PutOptions, Txn, TxnOp};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = retcd::Member::builder().start().await?;
    member.ready().await?;
    let mut client = Client::connect([member.client_url()], None).await?;

    let mut watch = client.watch("owner", None).await?;
    assert!(watch.message().await?.ok_or("the watch ended")?.created());

    let lease = client.lease_grant(60, None).await?.id();
    let claim = Txn::new()
        .when([Compare::version("owner", CompareOp::Equal, 0)])
        .and_then([TxnOp::put("owner", "me", Some(PutOptions::new().with_lease(lease)))]);
    assert!(client.txn(claim.clone()).await?.succeeded());
    assert!(!client.txn(claim).await?.succeeded());
    assert_eq!(client.get("owner", None).await?.kvs()[0].value_str()?, "me");
    client.lease_revoke(lease).await?;

    let mut events = Vec::new();
    while events.len() < 2 {
        let response = watch.message().await?.ok_or("the watch ended")?;
        events.extend(response.events().iter().map(|event| event.event_type()));
    }
    assert_eq!(events, [EventType::Put, EventType::Delete]);

    println!("etcd-client talked to the embedded member at {}", member.client_url());
    member.shutdown().await?;
    Ok(())
}
