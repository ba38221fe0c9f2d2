//! The settings of an embedded member, and the start of one or several members.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::{
    AutoCompaction, AutoJoin, Backup, ClusterState, Config, TlsPair, Url, UrlError, Version,
    parse_initial_cluster,
};
use crate::{Error, Member};

/// The default of both listeners: a free port that only this machine can reach.
const ANY_LOOPBACK_PORT: &str = "http://127.0.0.1:0";

/// The default memory limit, unless the process has less. Unlike the binary, a member here shares its process.
const MEMORY_LIMIT_BYTES: u64 = 1024 * 1024 * 1024;

/// The default of `--backup-retention`.
const BACKUPS_KEPT: usize = 5;

/// The settings of a member that has not started yet.
///
/// By default, the member forms a new cluster by itself, listens on free loopback ports, and keeps its data in a temporary directory.
/// Its memory limit is 1 GiB. All other defaults are those of the `etcd` binary. Invalid settings are reported by
/// [`start`](Self::start).
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder {
    /// An empty data directory, initial cluster or list of advertised URLs is filled in at the start.
    config: Config,
    /// The first setting that could not be parsed.
    invalid: Option<String>,
    is_client_tls_required: bool,
    is_peer_tls_required: bool,
}

impl Default for Builder {
    fn default() -> Self {
        let mut config = Config::new(PathBuf::new());
        config.advertise_client_urls.clear();
        config.initial_advertise_peer_urls.clear();
        config.initial_cluster.clear();
        config.memory_limit = config.memory_limit.min(MEMORY_LIMIT_BYTES);
        Self { config, invalid: None, is_client_tls_required: false, is_peer_tls_required: false }
            .listen_client_url(ANY_LOOPBACK_PORT)
            .listen_peer_url(ANY_LOOPBACK_PORT)
    }
}

impl Builder {
    /// Sets the member's name, which must be unique in its cluster. The default is `default`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = name.into();
        self
    }

    /// Keeps the member's data in this directory, which is created if necessary. A member that finds data there restarts from it.
    ///
    /// Without this setting, the member uses a temporary directory, never waits for the disk, and deletes its data when it stops.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.data_dir = path.into();
        if self.config.data_dir.as_os_str().is_empty() {
            self.invalid.get_or_insert("the path of the data directory is empty".to_owned());
        }
        self
    }

    /// Listens for clients at this URL, for example `http://127.0.0.1:2379`, and advertises it. Port 0 selects a free port.
    pub fn listen_client_url(mut self, url: &str) -> Self {
        self.config.listen_client_urls = self.or_invalid(parse_listen_url(url));
        self
    }

    /// Listens for other members at this URL, and advertises it unless the initial cluster has another one for this member. Port 0
    /// selects a free port.
    ///
    /// The cluster stores the peer URLs of its members. So a member that has peers must restart with the URL that it had before.
    pub fn listen_peer_url(mut self, url: &str) -> Self {
        self.config.listen_peer_urls = self.or_invalid(parse_listen_url(url));
        self
    }

    /// Lists the members of a cluster that spans several processes, this one included:
    /// `a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380`.
    pub fn initial_cluster(mut self, members: &str) -> Self {
        self.config.initial_cluster = self.or_invalid(parse_initial_cluster(members));
        self
    }

    /// Tells clients to use this URL instead of the one that the member listens on.
    pub fn advertise_client_url(mut self, url: &str) -> Self {
        self.config.advertise_client_urls = self.or_invalid(Url::parse(url).map(|url| vec![url]));
        self
    }

    /// Joins the running cluster of [`initial_cluster`](Self::initial_cluster), to which `member add` has added this member.
    pub fn join_existing(mut self) -> Self {
        self.config.initial_cluster_state = ClusterState::Existing;
        self
    }

    /// Lets a member without data add itself to the running cluster of [`initial_cluster`](Self::initial_cluster), like `--auto-join`.
    pub fn auto_join(mut self) -> Self {
        self.config.auto_join = Some(AutoJoin {
            may_bootstrap: true,
            after_removal: false,
            only: Vec::new(),
            user: "root".to_owned(),
            password: None,
            certificate: None,
            trusted_ca: None,
        });
        self
    }

    /// Sets the etcd version of a new cluster: `3.5` (the default), `3.6` or `3.7`. An existing cluster keeps its version.
    pub fn initial_cluster_version(mut self, version: &str) -> Self {
        if let Some(version) = self.parse_version(version) {
            self.config.initial_cluster_version = version;
        }
        self
    }

    /// Sets the etcd version of this member. An existing cluster is upgraded when all its members have a higher one.
    pub fn emulated_version(mut self, version: &str) -> Self {
        self.config.emulated_version = self.parse_version(version);
        self
    }

    /// Serves clients over TLS, with these PEM files. The default client URL changes to `https`; your own must have that scheme.
    pub fn client_tls(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.config.client_tls.pair =
            Some(TlsPair { certificate: certificate.into(), key: key.into() });
        self.is_client_tls_required = true;
        self
    }

    /// Accepts only clients with a certificate from a CA in this PEM file. Needs [`client_tls`](Self::client_tls).
    pub fn client_ca(mut self, ca: impl Into<PathBuf>) -> Self {
        self.config.client_tls.trusted_ca = Some(ca.into());
        self.config.client_tls.client_cert_auth = true;
        self.is_client_tls_required = true;
        self
    }

    /// Uses mutual TLS between members, with these PEM files. The peer URL is treated as in [`client_tls`](Self::client_tls).
    pub fn peer_tls(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        ca: impl Into<PathBuf>,
    ) -> Self {
        self.config.peer_tls.pair =
            Some(TlsPair { certificate: certificate.into(), key: key.into() });
        self.config.peer_tls.trusted_ca = Some(ca.into());
        self.config.peer_tls.client_cert_auth = true;
        self.is_peer_tls_required = true;
        self
    }

    /// Sets the size of the database above which the cluster refuses puts. The default, also for 0, is 2 GiB.
    pub fn quota_bytes(mut self, bytes: u64) -> Self {
        self.config.quota_backend_bytes = bytes.try_into().unwrap_or(i64::MAX);
        self
    }

    /// Removes old revisions automatically. Without this, the database grows with every write.
    pub fn auto_compaction(mut self, compaction: AutoCompaction) -> Self {
        self.config.auto_compaction = compaction;
        self
    }

    /// Saves a full backup at this interval, and keeps the last five. `url` is a directory, or `s3://BUCKET/PREFIX` with credentials in
    /// the environment.
    pub fn backups(mut self, url: impl Into<String>, interval: Duration) -> Self {
        if interval.is_zero() {
            self.invalid.get_or_insert("the interval between backups is zero".to_owned());
        }
        let backup = Backup {
            url: url.into(),
            interval,
            retention: BACKUPS_KEPT,
            log_interval: None,
            s3_endpoint: None,
            s3_endpoint_ca: None,
            s3_region: None,
            s3_instance_credentials: false,
        };
        if let Err(reason) = backup.check() {
            self.invalid.get_or_insert(reason);
        }
        self.config.backup = Some(backup);
        self
    }

    /// Changes settings that have no method here. [`Config`] has a field for each flag
    /// of the `etcd` binary that concerns the member. Its values are not checked as thoroughly as those flags.
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Binds the ports, opens the data directory, and starts the member. It does not wait for a leader: see [`Member::ready`].
    ///
    /// Like etcd, this waits while another member or tool has locked the database. Dropping the future cancels the start.
    ///
    /// # Errors
    /// [`Error::Config`] or [`Error::Start`].
    pub async fn start(self) -> Result<Member, Error> {
        let mut members = start_cluster([self]).await?;
        Ok(members.remove(0))
    }

    fn parse_version(&mut self, text: &str) -> Option<Version> {
        let parsed = server::version::parse_emulated(text).map(|version| vec![version]);
        self.or_invalid(
            parsed.map_err(|_| format!("the version is one of 3.5, 3.6 and 3.7, not {text:?}")),
        )
        .pop()
    }

    fn or_invalid<T>(&mut self, parsed: Result<Vec<T>, impl ToString>) -> Vec<T> {
        parsed.unwrap_or_else(|error| {
            self.invalid.get_or_insert(error.to_string());
            Vec::new()
        })
    }

    fn into_config(self) -> Result<Config, Error> {
        let Self { mut config, invalid, is_client_tls_required, is_peer_tls_required } = self;
        if let Some(reason) = invalid {
            return Err(Error::Config(reason));
        }
        // A member would start and only log this, and no later attempt could succeed without the feature.
        if !cfg!(all(feature = "s3", feature = "backup-compression"))
            && let Some(backup) = &config.backup
        {
            backup.check().and(config.backup_options.check()).map_err(Error::Config)?;
        }
        if is_client_tls_required {
            require_tls(&mut config.listen_client_urls)?;
        }
        if is_peer_tls_required {
            require_tls(&mut config.listen_peer_urls)?;
        }
        let reason = if config.listen_client_urls.is_empty() || config.listen_peer_urls.is_empty() {
            "a member needs a client URL and a peer URL to listen on"
        } else if config.heartbeat.as_millis() == 0 || config.election / 5 < config.heartbeat {
            "the heartbeat interval must be at least 1 ms, and at most a fifth of the election timeout"
        } else {
            return Ok(config);
        };
        Err(Error::Config(reason.to_owned()))
    }
}

/// Changes the default URL to `https`, and refuses any other without TLS: the member would silently serve plaintext there.
fn require_tls(urls: &mut [Url]) -> Result<(), Error> {
    for url in urls.iter_mut().filter(|url| !url.is_secure()) {
        if url.to_string() != ANY_LOOPBACK_PORT {
            return Err(Error::Config(format!("TLS is configured, but {url} does not use it")));
        }
        *url = Url::parse(&ANY_LOOPBACK_PORT.replace("http:", "https:"))
            .expect("the URL is a constant");
    }
    Ok(())
}

fn parse_listen_url(text: &str) -> Result<Vec<Url>, UrlError> {
    let url = Url::parse(text)?;
    url.check_bindable()?;
    Ok(vec![url])
}

/// Starts members that form one cluster, and returns them in the same order. Each needs a [name](Builder::name) of its own.
///
/// All ports are bound first, so the members learn each other's peer URLs even with port 0. Like [`Builder::start`], this does not wait
/// for a leader.
///
/// # Errors
/// The error of the first member that does not start. The others are stopped.
pub async fn start_cluster(
    builders: impl IntoIterator<Item = Builder>,
) -> Result<Vec<Member>, Error> {
    let configs = builders.into_iter().map(Builder::into_config);
    let configs = configs.collect::<Result<Vec<_>, _>>()?;
    let mut names = BTreeSet::new();
    if let Some(config) = configs.iter().find(|config| !names.insert(&config.name)) {
        return Err(Error::Config(format!("two members are named {:?}", config.name)));
    }

    let (mut members, mut cluster, mut senders) = (Vec::new(), Vec::new(), Vec::new());
    for config in configs {
        let name = config.name.clone();
        let (member, bound) = Member::bind(config).await?;
        members.push(member);
        cluster.push((name, bound.advertised_peer_urls));
        senders.push(bound.cluster);
    }
    for sender in senders {
        // If a supervisor has ended, `started` returns the reason.
        let _ = sender.send(cluster.clone());
    }
    for member in &members {
        member.started().await?;
    }
    Ok(members)
}
