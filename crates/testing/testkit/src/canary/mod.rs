//! Checks that a member does not leak secrets: random ones are sent to it in many ways, and then searched for.
//!
//! ```text
//!  Secrets (random) ──► drive: gRPC, gateway, etcdctl; successful and refused requests
//!                                 │
//!                                 ▼
//!  search ◄── log (level debug) · pages of both ports · refusals and what etcdctl prints · spans · files of the data directory
//! ```
//!
//! Where a secret may be found, as with etcd:
//! - passwords, signed tokens and the key that signs them: nowhere;
//! - private keys of certificates: in their own files;
//! - user names and passwords in the URLs of members: in the data directory, and in lists of members;
//! - simple tokens: in the write-ahead log, from which every member learns them;
//! - values: in the data directory;
//! - keys: in the data directory, in spans from 3.7 on, and in log lines about slow requests, requests at level debug,
//!   and granted permissions. The run with JWT logs every request as slow, so its log is not searched for keys.
//!
//! A secret is searched for as plain text, in base64 (as in JSON), in hexadecimal, and as Rust and Go print lists of
//! bytes. The data directory has hashes of passwords: only the passwords themselves are searched for.

mod drive;
mod search;
mod secrets;
mod spans;

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::attack::victim::{Extras, Victim};
use crate::programs::Programs;
use search::Haystack;
use secrets::{Kind, Secrets};
use spans::Collector;

/// Type of the member's authentication tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tokens {
    /// Random strings that the member stores. No request is slow enough to be logged.
    Simple,
    /// Signed tokens. Every request is logged as slow.
    Jwt,
}

/// The etcd version that the member emulates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// The default: 3.5.
    Usual,
    /// 3.7, whose spans contain more.
    V3_7,
}

/// Messages of the log lines that contain keys, as etcd's do: single requests at level debug, permissions from 3.6 on, and the traces
/// of requests that took over 100 ms, which no flag turns off.
const REQUEST_MESSAGES: [&str; 4] = [
    "\"msg\":\"trace",
    "\"msg\":\"request stats\"",
    "\"msg\":\"Apply\"",
    "\"msg\":\"granted/updated a permission to a user\"",
];
/// Name under which those lines are searched.
const REQUESTS: &str = "lines of requests";

/// The combinations to run: each makes the member print something that the others do not.
pub const RUNS: [(Tokens, Version); 3] = [
    (Tokens::Simple, Version::Usual),
    (Tokens::Jwt, Version::Usual),
    (Tokens::Simple, Version::V3_7),
];

/// Summary of a run without leaks.
#[derive(Clone, Debug)]
pub struct Report {
    tokens: Tokens,
    version: Version,
    secrets: usize,
    places: usize,
    bytes: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tokens, version, secrets, places, bytes } = self;
        write!(
            f,
            "{tokens:?} tokens, version {version:?}: {secrets} secrets stay where they belong: {places} places, {bytes} bytes"
        )
    }
}

/// Runs a member with new random secrets and searches for them.
///
/// # Errors
/// A secret is found where it does not belong, or the member answers a request in an unexpected way.
pub async fn run(programs: &Programs, tokens: Tokens, version: Version) -> Result<Report> {
    let folder =
        tempfile::Builder::new().prefix("retcd-canary-").tempdir().context("make a folder")?;
    let mut secrets = Secrets::fresh();
    let collector = Collector::start().await?;
    let extras = extras((tokens, version), &secrets, collector.address(), folder.path())?;
    let victim = Victim::start(programs, folder.path(), &extras)?;
    let mut places = drive::drive(&victim, programs, &mut secrets)
        .await
        .with_context(|| format!("the member's log ends:\n{}", victim.log_tail()))?;
    let (data_dir, log) = (victim.data_dir().to_owned(), victim.log_path().to_owned());
    // While it stops, the member sends the rest of its spans to the collector.
    tokio::task::spawn_blocking(move || victim.stop()).await.context("join")??;
    secrets.add_private_keys(&data_dir)?;
    for (name, path) in [("the log", log), ("the log's file", folder.path().join("etcd.log"))] {
        places.extend(Haystack::file(name, &path)?.split(REQUESTS, &REQUEST_MESSAGES));
    }
    ensure!(
        places.iter().any(|place| place.contains(b"\"level\":\"debug\"")),
        "no line of level debug"
    );
    let spans = collector.received();
    ensure!(spans.contains(b"/Authenticate"), "no span of a login");
    ensure!(
        version != Version::V3_7 || secrets.of(Kind::Key).all(|key| spans.contains(key)),
        "no span says the key"
    );
    places.push(spans);
    let stored = Haystack::folder(&data_dir)?;
    let is_stored =
        |kind| secrets.of(kind).all(|secret| stored.iter().any(|place| place.contains(secret)));
    ensure!(
        is_stored(Kind::Key) && is_stored(Kind::Value),
        "what was put is not found where it belongs"
    );
    for place in &places {
        let (is_log, is_spans) = (place.name.starts_with("the log"), place.name == spans::NAME);
        let is_foreign = |kind| match kind {
            Kind::Key => {
                let is_told = is_log && tokens == Tokens::Jwt || place.name == REQUESTS;
                !(is_told || is_spans && version == Version::V3_7)
            }
            Kind::Url => !place.name.starts_with("/members"),
            Kind::Password | Kind::Token | Kind::SimpleToken | Kind::PrivateKey | Kind::Value => {
                true
            }
        };
        place.check(&secrets, is_foreign)?;
    }
    for place in &stored {
        let belongs = |kind: Kind| match kind {
            Kind::Key | Kind::Value | Kind::Url => true,
            Kind::SimpleToken => place.name.ends_with(".wal"),
            Kind::PrivateKey => place.name.ends_with(".pem"),
            Kind::Password | Kind::Token => false,
        };
        place.check(&secrets, |kind| !belongs(kind))?;
    }
    Ok(Report {
        tokens,
        version,
        secrets: secrets.len(),
        places: places.len() + stored.len(),
        bytes: places.iter().chain(&stored).map(Haystack::len).sum(),
    })
}

fn extras(
    (tokens, version): (Tokens, Version),
    secrets: &Secrets,
    collector: &str,
    folder: &Path,
) -> Result<Extras> {
    let log = folder.join("etcd.log");
    let mut flags = vec![
        "--log-level=debug".to_owned(),
        format!("--log-outputs=stderr,{}", log.display()),
        "--bcrypt-cost=4".to_owned(),
        "--snapshot-count=20".to_owned(),
        format!("--discovery-password={}", secrets.discovery),
    ];
    // By 3.7 these flags have lost the prefix `experimental-`.
    let spelling = match version {
        Version::Usual => "--experimental-",
        Version::V3_7 => {
            flags.push("--emulated-version=3.7".to_owned());
            "--"
        }
    };
    let warnings_after = match tokens {
        Tokens::Simple => "1h",
        Tokens::Jwt => {
            let key = folder.join("jwt-key");
            std::fs::write(&key, &secrets.signing).context("write the key of the tokens")?;
            flags.push(format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display()));
            "1ns"
        }
    };
    flags.extend([
        format!("{spelling}warning-apply-duration={warnings_after}"),
        format!("{spelling}warning-unary-request-duration={warnings_after}"),
        format!("{spelling}enable-distributed-tracing"),
        format!("{spelling}distributed-tracing-address={collector}"),
        format!("{spelling}distributed-tracing-sampling-rate=1000000"),
    ]);
    let environment =
        vec![("ETCD_DISCOVERY_USER".to_owned(), format!("somebody:{}", secrets.environment))];
    Ok(Extras { flags, environment, user_info: format!("somebody:{}@", secrets.url) })
}
