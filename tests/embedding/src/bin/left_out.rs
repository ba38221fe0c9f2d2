//! For a build without default features: a member refuses the settings that need them, and works otherwise.

use std::time::Duration;

use retcd::config::Tracing;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (folder, day) = (tempfile::tempdir()?, Duration::from_secs(86_400));
    let plain = retcd::Member::builder().backups(folder.path().to_string_lossy(), day);
    let tracing = Tracing {
        address: "127.0.0.1:1".into(),
        service_name: "etcd".into(),
        instance_id: String::new(),
        rate_per_million: 0,
    };
    let left_out = [
        ("s3", plain.clone().backups("s3://bucket", day)),
        (
            "backup-compression",
            plain.clone().configure(|config| config.backup_options.compress = true),
        ),
        ("tracing", plain.clone().configure(|config| config.tracing = Some(tracing))),
    ];
    for (feature, builder) in left_out {
        let error = builder.start().await.err().ok_or("the member has started")?.to_string();
        assert!(error.contains(&format!("Cargo feature {feature}")), "{error}");
    }
    let member = plain.start().await?;
    member.client().await?.put("greeting", "hello").await?;
    Ok(member.shutdown().await?)
}
