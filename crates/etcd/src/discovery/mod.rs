//! Discovery of a new cluster's members: by DNS (`dns`), by a registry in another etcd (`registry`, v3 discovery), or by a
//! service that speaks the v2 keys API (`v2`). `clients` finds a cluster's endpoints for the gateway and the gRPC proxy.
//!
//! Only a member without a log uses discovery; afterwards it knows the others. The members that are found replace
//! `--initial-cluster`. Discovery may take long, since a registry waits until all members have registered. Until it ends,
//! nothing is written to the data directory.

pub mod clients;
mod dns;
mod registry;
mod v2;

pub use config_reader::{Discovery, Registry, V2Discovery};
use server::Config;
use server::config::{ClusterState, Url, parse_initial_cluster};
pub use v2::KeysError;

/// Why discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The registry does not have the size of the cluster.
    #[error("discovery: size key not found")]
    SizeMissing,
    /// The size in the registry is not a number above zero.
    #[error("discovery: size key is bad")]
    SizeBad,
    /// Enough members have registered, and this is not one of them. Has the members if the service speaks the v2 API.
    #[error("discovery: cluster is full")]
    Full(Vec<(String, Vec<Url>)>),
    /// The registry could not be reached after many attempts.
    #[error("discovery: too many retries")]
    Unreachable,
    /// The members that were found do not parse as `--initial-cluster`.
    #[error("discovery: invalid peer URL: {0}")]
    Members(String),
    /// The client of the registry failed: for example, its TLS files cannot be read, or the user and password were refused.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// DNS has no answer.
    #[error("{0}")]
    Dns(String),
    /// This member is not among those that DNS names.
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotInDns(String),
    /// The URL of the service, or one that was registered there, does not parse.
    #[error("discovery: invalid URL: {0}")]
    Url(String),
    /// The URL of the HTTP proxy does not parse.
    #[error("invalid proxy address {address:?}: {why}")]
    Proxy {
        /// Without its name and password.
        address: String,
        /// Why it does not parse.
        why: String,
    },
    /// The system's CA certificates cannot be read.
    #[error(transparent)]
    Tls(tls::Error),
    /// The server at the discovery URL does not speak the v2 keys API.
    #[error("discovery: bad discovery endpoint")]
    NoService,
    /// This member has registered before.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    /// Two members have registered under the same name.
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// The registrations are longer than those of any real cluster.
    #[error("discovery: the members registered with more than {0} bytes")]
    TooLong(usize),
    /// A request to the service failed.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// `--initial-cluster-state` is `existing`, but v2 discovery is for new clusters.
    #[error("discovery URL should not be set when joining existing initial cluster")]
    Existing,
    /// A peer URL occurs twice among the members.
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// This member is not among those that were found.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NotFound(String),
}

impl Error {
    /// Whether joining failed, so that the discovery token may be used up.
    fn is_join_failure(&self) -> bool {
        !matches!(
            self,
            Self::Dns(_)
                | Self::NotInDns(_)
                | Self::Existing
                | Self::DuplicateUrl(_)
                | Self::NotFound(_)
        )
    }
}

/// Finds the members and puts them into the configuration.
///
/// # Errors
/// Discovery failed; [`explain`] tells the operator.
pub async fn find(discovery: &Discovery, config: &mut Config) -> Result<(), Error> {
    let members = match discovery {
        Discovery::Dns { domain, service } => {
            let text = dns::members(&dns::SystemResolver, config, domain, service).await?;
            let members = parse_initial_cluster(&text).map_err(Error::Members)?;
            if !members.iter().any(|(name, _)| *name == config.name) {
                return Err(Error::NotInDns(config.name.clone()));
            }
            members
        }
        Discovery::Registry(registry) => {
            // The token is part of the cluster ID, as in etcd.
            config.initial_cluster_token.clone_from(&registry.token);
            let text = registry::join(registry, config).await?;
            parse_initial_cluster(&text).map_err(Error::Members)?
        }
        Discovery::Keys(service) => {
            if config.initial_cluster_state == ClusterState::Existing {
                return Err(Error::Existing);
            }
            config.initial_cluster_token.clone_from(&service.url);
            let members = v2::join(service, config).await?;
            check(&members, &config.name)?;
            members
        }
    };
    config.initial_cluster = members;
    Ok(())
}

/// Finds the members for a v2 proxy, which does not register with them.
///
/// # Errors
/// Discovery failed; [`explain`] tells the operator.
pub async fn find_for_proxy(discovery: &Discovery, config: &mut Config) -> Result<(), Error> {
    let Discovery::Keys(service) = discovery else { return find(discovery, config).await };
    config.initial_cluster = v2::members(service).await?;
    Ok(())
}

/// Returns the members of a cluster that is full, if this process is to be a v2 proxy for them.
#[must_use]
pub fn members_for_proxy(error: &Error, discovery: &Discovery) -> Option<Vec<(String, Vec<Url>)>> {
    match (error, discovery) {
        (Error::Full(members), Discovery::Keys(service))
            if service.falls_back_to_proxy && !members.is_empty() =>
        {
            tracing::warn!(
                fallback_proxy = "proxy",
                "discovery cluster is full, falling back to proxy"
            );
            Some(members.clone())
        }
        _ => None,
    }
}

/// Checks the registrations, which may contain anything: URLs must be unique, and this member must be among them.
fn check(members: &[(String, Vec<Url>)], own_name: &str) -> Result<(), Error> {
    let mut urls: Vec<&Url> = members.iter().flat_map(|(_, urls)| urls).collect();
    let count = urls.len();
    urls.sort_unstable();
    urls.dedup();
    if urls.len() < count {
        let pairs = members.iter().flat_map(|(name, urls)| {
            urls.iter().map(move |url| format!("{name}={}", url.without_password()))
        });
        let mut pairs: Vec<String> = pairs.collect();
        pairs.sort_unstable();
        return Err(Error::DuplicateUrl(pairs.join(",")));
    }
    match members.iter().any(|(name, _)| name == own_name) {
        true => Ok(()),
        false => Err(Error::NotFound(own_name.to_owned())),
    }
}

/// Logs why discovery failed and what the operator can do. Returns `false` and logs nothing if the error has nothing to do with
/// the token: then it is like any other error of the start.
#[must_use]
pub fn explain(error: &Error, discovery: &Discovery, config: &Config) -> bool {
    if !error.is_join_failure() {
        return false;
    }
    let token = match discovery {
        Discovery::Dns { .. } => String::new(),
        Discovery::Registry(registry) => registry.token.clone(),
        Discovery::Keys(service) => crate::log::without_passwords(&service.url),
    };
    let whole = format!("failed to join discovery cluster ({error})");
    let is_full = matches!(error, Error::Full(_));
    if !is_full
        && config.emulated_version.is_none_or(|version| version.logs_failed_start_in_discovery())
    {
        tracing::warn!(error = whole, "failed to start etcd");
    }
    if matches!(error, Error::DuplicateId) {
        tracing::warn!(
            name = config.name,
            discovery_token = token,
            error = %error,
            "member has been registered with discovery service"
        );
        tracing::warn!(
            data_dir = %config.data_dir.display(),
            "but could not find valid cluster configuration"
        );
        tracing::warn!("check data dir if previous bootstrap succeeded");
        tracing::warn!("or use a new discovery token if previous bootstrap failed");
        return true;
    }
    if matches!(error, Error::DuplicateName) {
        tracing::warn!(
            discovery_token = token,
            error = %error,
            "member with duplicated name has already been registered"
        );
        tracing::warn!("cURL the discovery token URL for details");
    } else {
        tracing::warn!(
            discovery_token = token,
            error = whole,
            "failed to bootstrap; discovery token was already used"
        );
    }
    tracing::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
    true
}
