//! Discovery by a service that speaks etcd's v2 keys API: an etcd 3.5 or older with `--enable-v2`, or a dedicated discovery
//! service.
//!
//! ```text
//! URL/_config/size     number of founding members; written by the operator
//! URL/ID               "name=peer URL,name=peer URL"; each member writes its own
//! ```
//!
//! `registrations` decides which members form the cluster, without I/O; `keys` is the client of the API, over `http_client`.
//! This module has the sequence: check that there is room, register, check again, wait for the others.
//!
//! Errors: if the service cannot be reached or cannot serve, it is asked again without end, with pauses of 2 s to 256 s. As in
//! etcd, the registration is an exception and not repeated, since a failed one may have taken effect. If the service does not
//! answer in time, refuses, or sends an invalid answer, the start fails. Until then, nothing has been written to the data
//! directory.
//!
//! Upstream: `server/etcdserver/api/v2discovery/discovery.go` (3.5.30, 3.6.14). Differs: see `registrations`; if the service
//! has forgotten the change that this member waits for, the directory is read again, where etcd gives up; and an invalid URL
//! fails at once instead of being retried.

mod http_client;
mod keys;
mod registrations;
mod url;

use std::time::Duration;

use dial::Proxies;
use server::Config;
use server::config::Url;
use tokio::time::sleep;

use self::http_client::HttpClient;
pub use self::keys::KeysError;
use self::keys::{KeyResponse, Keys, Limits};
use self::registrations::Registrations;
use self::url::HttpUrl;
use super::{Error, V2Discovery};

/// Registers this member and waits for the others; returns all of them with their URLs.
pub(super) async fn join(
    service: &V2Discovery,
    config: &Config,
) -> Result<Vec<(String, Vec<Url>)>, Error> {
    if service.is_deprecated {
        tracing::warn!("V2 discovery is deprecated!");
    }
    let urls = config.initial_advertise_peer_urls.iter();
    let own: Vec<String> = urls.map(|url| format!("{}={url}", config.name)).collect();
    let mut session =
        Session::open(service, config.founder_id(), Limits::default(), registrations::pause)?;
    session.join(&own.join(",")).await
}

/// Returns the members that have registered, without registering.
pub(super) async fn members(service: &V2Discovery) -> Result<Vec<(String, Vec<Url>)>, Error> {
    let mut session = Session::open(service, 0, Limits::default(), registrations::pause)?;
    match session.check().await {
        Ok((registrations, _)) => registrations.known(),
        Err(Error::Full(members)) => Ok(members),
        Err(error) => Err(error),
    }
}

/// Parses the URL of a proxy. The scheme may be missing and is then `http`.
fn proxy(text: &str) -> Result<Option<Proxies>, Error> {
    if text.is_empty() {
        return Ok(None);
    }
    // A password ends at the last `@`.
    let address = text.rsplit('@').next().unwrap_or_default();
    let proxies = Proxies::from_flag("--discovery-proxy", text)
        .map_err(|why| Error::Proxy { address: address.to_owned(), why: why.to_owned() })?;
    tracing::info!(proxy_url = address, "running proxy with discovery");
    Ok(Some(proxies))
}

struct Session {
    keys: Keys,
    /// The service, for logs.
    origin: String,
    /// The cluster's directory.
    directory: String,
    size_key: String,
    own_key: String,
    own_id: String,
    /// Failed attempts so far, in all steps.
    failures: u32,
    /// The pause after this many failed attempts.
    pause_after: fn(u32) -> Duration,
}

impl Session {
    fn open(
        service: &V2Discovery,
        own_id: u64,
        limits: Limits,
        pause: fn(u32) -> Duration,
    ) -> Result<Self, Error> {
        let url = HttpUrl::parse(&service.url).map_err(Error::Url)?;
        let http_client = HttpClient::new(proxy(&service.proxy)?).map_err(Error::Tls)?;
        let own_id = ids::MemberId(own_id).to_string();
        Ok(Self {
            origin: url.origin(),
            directory: url.path_below(&[]),
            size_key: url.path_below(&["_config", "size"]),
            own_key: url.path_below(&[&own_id]),
            own_id,
            failures: 0,
            pause_after: pause,
            keys: Keys::new(http_client, url, limits),
        })
    }

    async fn join(&mut self, own: &str) -> Result<Vec<(String, Vec<Url>)>, Error> {
        // Check first: a member must not register with a full cluster.
        self.check().await?;
        self.register(own).await?;
        loop {
            let (mut registrations, index) = self.check().await?;
            match self.wait(&mut registrations, index).await {
                Ok(()) => return registrations.cluster(),
                Err(Error::Keys(KeysError::Unavailable(why))) => {
                    let (error, err_detail) = unavailable_error(&why);
                    let discovery_url = &self.origin;
                    tracing::warn!(
                        discovery_url,
                        error,
                        err_detail,
                        "error while waiting for peers"
                    );
                }
                Err(Error::Keys(error)) if error.is_index_cleared() => {}
                Err(error) => return Err(error),
            }
            self.pause("waiting for other nodes").await;
        }
    }

    /// Reads the registrations, repeatedly until the service answers. Also returns the service's index.
    async fn check(&mut self) -> Result<(Registrations, u64), Error> {
        loop {
            let found = async {
                let size = self.get(&self.size_key).await?;
                let size = registrations::size(&size.node.value)?;
                Ok((size, self.get(&self.directory).await?))
            };
            match found.await {
                Ok((size, found)) => {
                    return Ok((
                        Registrations::new(size, &self.own_id, found.node.nodes)?,
                        found.index,
                    ));
                }
                Err(Error::Keys(KeysError::Unavailable(_))) => {
                    self.pause("cluster status check").await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads a key, and logs a warning if the service is unavailable.
    async fn get(&self, path: &str) -> Result<KeyResponse, Error> {
        let answer = self.keys.get(path).await;
        if let Err(KeysError::Unavailable(why)) = &answer {
            let (error, err_detail) = unavailable_error(why);
            let discovery_url = &self.origin;
            tracing::warn!(
                discovery_url,
                path,
                error,
                err_detail,
                "failed to get from discovery server"
            );
        }
        answer.map_err(|error| match matches!(error, KeysError::NotKeys) {
            true => Error::NoService,
            false => error.into(),
        })
    }

    async fn register(&self, own: &str) -> Result<(), Error> {
        let made = self.keys.create(&self.own_key, own).await.map_err(|error| {
            if error.is_node_exist() { Error::DuplicateId } else { error.into() }
        })?;
        // Wait until the service shows the new key: the next read may go to another of its members.
        match self.keys.wait(&self.own_key, made.node.created_index, false).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_index_cleared() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until all members have registered.
    async fn wait(&self, registrations: &mut Registrations, mut index: u64) -> Result<(), Error> {
        let discovery_url = &self.origin;
        for member in registrations.members() {
            self.log_found(&member.id);
        }
        while registrations.missing() > 0 {
            tracing::info!(
                discovery_url,
                found_peers = registrations.found(),
                needed_peers = registrations.missing(),
                "found peers from discovery server; waiting for more"
            );
            // Indexes begin with 1; 0 means that the service did not send its index.
            let from = if index == 0 { 0 } else { index.saturating_add(1) };
            let change = self.keys.wait(&self.directory, from, true).await?;
            index = change.node.modified_index;
            if let Some(id) = registrations.apply(&change.action, change.node)? {
                self.log_found(&id);
            }
        }
        let found_peers = registrations.found();
        tracing::info!(discovery_url, found_peers, "found all needed peers from discovery server");
        Ok(())
    }

    fn log_found(&self, id: &str) {
        let discovery_url = &self.origin;
        match id == self.own_id {
            true => tracing::info!(discovery_url, self = id, "found self from discovery server"),
            false => tracing::info!(discovery_url, peer = id, "found peer from discovery server"),
        }
    }

    async fn pause(&mut self, reason: &str) {
        self.failures = self.failures.saturating_add(1);
        let backoff = (self.pause_after)(self.failures);
        let url = &self.origin;
        tracing::info!(url, reason, ?backoff, "retry connecting to discovery service");
        sleep(backoff).await;
    }
}

/// The error of etcd's client for an unavailable service: the whole text, and the part about its only address.
fn unavailable_error(why: &str) -> (String, String) {
    let detail = format!("error #0: {why}\n");
    (format!("client: etcd cluster is unavailable or misconfigured; {detail}"), detail)
}

#[cfg(test)]
mod tests;
