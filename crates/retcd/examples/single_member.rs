//! Starts a member, writes a key and reads it.

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = retcd::Member::builder().start().await?;
    member.ready().await?;
    let client = member.client().await?;
    client.put("greeting", "hello").await?;
    assert_eq!(client.get("greeting").await?.kvs[0].value, "hello");
    member.shutdown().await?;
    Ok(())
}
