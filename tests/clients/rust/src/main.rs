//! The application of the table that uses etcd-client. ../../run describes its environment and its output.
//!
//! With default settings the library logs in once, does not resume a watch, and does not renew a lease.

use std::env;
use std::time::{Duration, Instant};

use etcd_client::{
    Certificate, Client, ConnectOptions, Error, LeaseKeepAliveStream, LeaseKeeper, PutOptions,
    TlsOptions, WatchStream,
};
use tokio::time::{MissedTickBehavior, interval, timeout};

const LEASE_SECONDS: i64 = 15;
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const CALL_INTERVAL: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SETUP_TIMEOUT: Duration = Duration::from_secs(120);

type Failure = Box<dyn std::error::Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let prefix = env::var("ETCD_PREFIX")?;
    let client = timeout(SETUP_TIMEOUT, set_up(&prefix)).await??;
    report("ready");

    let mut ticks = interval(CALL_INTERVAL);
    loop {
        ticks.tick().await;
        let mut kv = client.kv_client();
        let key = format!("{prefix}data");
        tokio::spawn(call("put", async move { kv.put(key, "value", None).await }));
        let mut kv = client.kv_client();
        let key = format!("{prefix}data");
        tokio::spawn(call("get", async move { kv.get(key, None).await }));
    }
}

/// Prints one line, even if an error message has several.
fn report(text: &str) {
    println!("{}", text.replace('\n', " "));
}

async fn set_up(prefix: &str) -> Result<Client, Failure> {
    let mut client = connect().await?;
    for (name, key) in [("busy", "app/busy".to_owned()), ("quiet", format!("{prefix}quiet"))] {
        let mut stream = client.watch(key, None).await?;
        let created = stream.message().await?.ok_or("the watch stream has ended")?;
        if created.canceled() {
            return Err(created.cancel_reason().into());
        }
        tokio::spawn(async move {
            let reason = report_events(name, stream).await;
            report(&format!("lost {name} {reason}"));
        });
    }
    let lease = client.lease_grant(LEASE_SECONDS, None).await?.id();
    client.put(format!("{prefix}lease"), "held", Some(PutOptions::new().with_lease(lease))).await?;
    tokio::spawn(keep_alive(client.clone(), lease));
    Ok(client)
}

async fn connect() -> Result<Client, Failure> {
    let urls = env::var("ETCD_ENDPOINTS")?;
    let endpoints: Vec<&str> = urls.split(',').collect();
    let mut options = ConnectOptions::new();
    if urls.starts_with("https:") {
        let ca = Certificate::from_pem(std::fs::read(env::var("ETCD_CA")?)?);
        options = options.with_tls(TlsOptions::new().ca_certificate(ca));
    }
    if let Ok(user) = env::var("ETCD_USER") {
        let with_login = options.clone().with_user(user, env::var("ETCD_PASSWORD")?);
        match Client::connect(&endpoints, Some(with_login)).await {
            // The library cannot have a password while authentication is off.
            Err(error) if error.to_string().contains("authentication is not enabled") => {}
            result => return Ok(result?),
        }
    }
    Ok(Client::connect(&endpoints, Some(options)).await?)
}

/// Returns the reason why the watch has ended.
async fn report_events(name: &str, mut stream: WatchStream) -> String {
    loop {
        let response = match stream.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return "the stream has ended".to_owned(),
            Err(error) => return error.to_string(),
        };
        if response.canceled() {
            let compacted = response.compact_revision();
            return format!("cancelled: {:?}, compacted at {compacted}", response.cancel_reason());
        }
        if response.events().is_empty() {
            report(&format!("unexpected {name} no events"));
        }
        for pair in response.events().iter().filter_map(|event| event.kv()) {
            report(&format!("event {name} {}", String::from_utf8_lossy(pair.value())));
        }
    }
}

/// Refreshes the lease on one stream. After an error, the next refresh opens another stream.
async fn keep_alive(mut client: Client, lease: i64) {
    let mut stream = None;
    let mut ticks = interval(REFRESH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match timeout(CALL_TIMEOUT, refresh(&mut client, lease, stream.take())).await {
            Ok(Ok(open)) => stream = Some(open),
            Ok(Err(Error::LeaseKeepAliveError(reason))) if reason == LEASE_NOT_FOUND => {
                return report("lost lease it has expired");
            }
            Ok(Err(error)) => eprintln!("cannot refresh the lease: {error}"),
            Err(error) => eprintln!("cannot refresh the lease: {error}"),
        }
    }
}

/// The library's error when it opens a stream for an expired lease.
const LEASE_NOT_FOUND: &str = "lease not found";

type RefreshStream = (LeaseKeeper, LeaseKeepAliveStream);

async fn refresh(
    client: &mut Client,
    lease: i64,
    stream: Option<RefreshStream>,
) -> Result<RefreshStream, Error> {
    let Some((mut requests, mut responses)) = stream else {
        // Opening a stream refreshes the lease.
        return client.lease_keep_alive(lease).await;
    };
    requests.keep_alive().await?;
    match responses.message().await? {
        Some(response) if response.ttl() > 0 => Ok((requests, responses)),
        Some(_) => Err(Error::LeaseKeepAliveError(LEASE_NOT_FOUND.to_owned())),
        None => Err(Error::LeaseKeepAliveError("the stream has ended".to_owned())),
    }
}

async fn call<T>(name: &str, request: impl Future<Output = Result<T, Error>>) {
    let start = Instant::now();
    let outcome = match timeout(CALL_TIMEOUT, request).await {
        Ok(Ok(_)) => "ok".to_owned(),
        Ok(Err(error)) => format!("failed {error}"),
        Err(error) => format!("failed {error}"),
    };
    report(&format!("call {name} {} {outcome}", start.elapsed().as_millis()));
}
