//! Two candidates campaign. The second one leads when the first has resigned.

use std::time::Duration;

use retcd::client::{Leadership, Put, Txn};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = retcd::Member::builder().start().await?;
    let (client, ttl) = (member.client().await?, Duration::from_secs(10));
    let candidate = async |name: &'static str| {
        let leader = Leadership::campaign(&client, "scheduler", name, ttl).await?;
        // The cluster refuses this write if another candidate has taken over.
        let write = Txn::new().when(leader.condition()).and_then(Put::new("job/1", name));
        tokio::select! {
            written = client.execute(write) => assert!(written?.succeeded),
            loss = leader.lost() => eprintln!("{name} no longer leads: {loss}"),
        }
        leader.resign().await
    };
    tokio::try_join!(candidate("a"), candidate("b"))?;
    assert_eq!(client.get("job/1").await?.kvs[0].version, 2);
    Ok(member.shutdown().await?)
}
