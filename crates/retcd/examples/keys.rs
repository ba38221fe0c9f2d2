//! Creates a key in a transaction, lists a prefix, and watches it from the revision of that list.

use retcd::client::{Condition, Delete, Get, Keys, Put, Txn, WatchKeys};
use retcd::config::AutoCompaction;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builder = retcd::Member::builder().auto_compaction(AutoCompaction::Revision(10_000));
    let member = builder.start().await?;
    let client = member.client().await?;

    let create = Txn::new().when(Condition::absent("user/ada")).and_then(Put::new("user/ada", "1"));
    assert!(client.execute(create).await?.succeeded);

    let users = Keys::prefix("user/");
    let list = client.execute(Get::new(users.clone()).limit(100)).await?;
    let next = list.header.ok_or("no header")?.revision + 1;
    let mut watch = client.execute(WatchKeys::new(users.clone()).start_revision(next)).await?;
    client.execute(Delete::new(users)).await?;
    while let Some(response) = watch.next().await {
        if let Some(event) = response?.events.first() {
            assert_eq!(event.r#type(), retcd::mvccpb::event::EventType::Delete);
            break;
        }
    }
    Ok(member.shutdown().await?)
}
