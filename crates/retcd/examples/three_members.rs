//! Starts a cluster of three members in one process. The cluster keeps working when one of them stops.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let builders = ["a", "b", "c"].map(|name| retcd::Member::builder().name(name));
    let mut members = retcd::start_cluster(builders).await?;
    for member in &members {
        member.ready().await?;
    }
    members[0].client().await?.put("greeting", "hello").await?;

    members.remove(0).shutdown().await?;
    let found = members[0].client().await?.get("greeting").await?;
    assert_eq!(found.kvs[0].value, "hello");

    for member in members {
        member.shutdown().await?;
    }
    Ok(())
}
