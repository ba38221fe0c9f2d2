//! Compares real handshakes with those of etcd's TLS code, on chains that `tests/embed/chains` generates from a seed.
//!
//! `TLS_CHAINS` sets their number, and `TLS_CHAINS_SEED` the first seed.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tls::{Acceptor, Certificate, Connector, Names, Pair, Settings, Versions};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const ROLES: [&str; 4] = ["client port", "peer port", "client dials", "peer dials"];

async fn handshake(
    case: &Value,
    folder: &Path,
    role: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let text = |name: &str| case[name].as_str().unwrap();
    let pair = |folder: &Path| {
        Some(Pair { certificate: folder.join("chain.pem"), key: folder.join("key.pem") })
    };
    let presenting = Settings {
        pair: pair(folder),
        skip_server_check: true,
        versions: Versions::parse("", text("MaxVersion"))?,
        ..Settings::default()
    };
    let is_peer = role.starts_with("peer");
    let verifying = Settings {
        pair: pair(folder.parent().unwrap()),
        trusted_ca: Some(folder.join("ca.pem")),
        revoked: Some(folder.join("crl")).filter(|path| path.exists()),
        names: if is_peer && !text("AllowedHost").is_empty() {
            Names::Hosts(vec![text("AllowedHost").to_owned()])
        } else {
            Names::Any
        },
        check_origin: is_peer && case["ChecksAddress"] == true,
        ..Settings::default()
    };
    let (server, client) =
        if role.ends_with("port") { (&verifying, &presenting) } else { (&presenting, &verifying) };
    let (acceptor, connector) = (
        Acceptor::new(server, &[])?,
        if is_peer { Connector::for_peers(client)? } else { Connector::new(client, &[])? },
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (near, (far, _)) = (
        TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(),
        listener.accept().await.unwrap(),
    );
    near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
    let accepting = async { acceptor.accept(far).await?.write_all(b"x").await };
    let dialling = async { connector.connect(near, text("Host")).await?.read_u8().await.map(drop) };
    let (accepted, dialled) = tokio::join!(accepting, dialling);
    Ok(if role.ends_with("port") { accepted.and(dialled) } else { dialled.and(accepted) }?)
}

#[tokio::test]
async fn tls_verdicts_are_those_of_etcd() {
    let Some(generator) = testenv::etcd_artifact_or_skip("3.7/chains") else { return };
    let seed = std::env::var("TLS_CHAINS_SEED").unwrap_or("1".to_owned());
    let (folder, count) = (tempfile::tempdir().unwrap(), testenv::count("TLS_CHAINS", 200, 1_000));
    let output = Command::new(generator)
        .arg(folder.path())
        .args([seed, count.to_string()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let (mut accepted, mut refused, mut listed, mut wrong) = (0, 0, 0, Vec::new());
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let folder = folder.path().join(case["Seed"].to_string());
        let certificates = || {
            ["chain.pem", "ca.pem"]
                .into_iter()
                .flat_map(|name| Certificate::read_all(&folder.join(name)).unwrap_or_default())
        };
        // Go 1.27 refuses to parse such a certificate.
        let has_mapped_address =
            case["Notes"].as_array().unwrap().contains(&Value::from("san=ip ::ffff:127.0.0.1"));
        for role in ROLES {
            let is_listed = |error: &str| {
                let is_about_key = error.contains(" key")
                    && certificates().any(|found| !found.differences().is_empty());
                is_about_key
                    || (role == "peer dials"
                        && case["IsRevoked"] == true
                        && error.ends_with("revoked"))
            };
            match (case["Verdicts"][role].as_str().unwrap(), handshake(&case, &folder, role).await)
            {
                ("", Ok(())) => accepted += 1,
                (_, Ok(())) if has_mapped_address => listed += 1,
                ("", Err(error)) if is_listed(&error.to_string()) => listed += 1,
                (theirs, Err(_)) if !theirs.is_empty() => refused += 1,
                (theirs, ours) => wrong.push(format!(
                    "seed {}, {role}: etcd {theirs:?}, here {ours:?}: {}",
                    case["Seed"], case["Notes"]
                )),
            }
        }
    }
    println!("both accept {accepted}, both refuse {refused}, listed differences {listed}");
    assert!(wrong.is_empty(), "{} differences:\n{}", wrong.len(), wrong.join("\n"));
    assert!(count < 100 || accepted.min(refused) > count, "the chains are one-sided");
}
