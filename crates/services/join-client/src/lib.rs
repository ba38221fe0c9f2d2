//! The requests of `--auto-join`. The peer port only shows whether there is a cluster. All changes use the client API, so the
//! cluster checks the same permissions as for `etcdctl member add`.
//!
//! `etcdutl` makes the same requests, with the settings of a stopped member, before it changes that member's data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use automation::join::{Cluster, Peer, Reply, Wait};
use automation::recovery::Address;
use client::Client;
use config::{AutoJoin, Config, JoinPassword, Url};
use http::StatusCode;
use ids::{ClusterId, MemberId};
use machine::Member;
use peer::{Answer, Dialler, MemberRow, PeerClient, answers};
use proto::etcdserverpb::{AuthStatusRequest, AuthUserListRequest, MemberAddRequest};
use rpc::errors::Error as Etcd;
use tokio::task::JoinSet;

/// Returns the member's settings for `--auto-join`. Without that flag, its own certificate is its only credential.
#[must_use]
pub fn settings(config: &Config) -> AutoJoin {
    config.auto_join.clone().unwrap_or_else(|| AutoJoin {
        may_bootstrap: false,
        after_removal: false,
        only: Vec::new(),
        user: String::new(),
        password: None,
        certificate: None,
        trusted_ca: None,
    })
}

/// Returns the TLS settings with which a tool reaches the peers of this member. Unlike the member's start, it generates no certificate.
#[must_use]
pub fn tool_peer_tls(config: &Config) -> tls::Settings {
    let mut settings = config.peer_tls.clone();
    // Generated certificates are not signed by a CA, so they cannot be checked.
    settings.skip_server_check |= config.peer_auto_tls && !settings.has_pair();
    settings
}

/// Returns a dialler with the settings of [`tool_peer_tls`].
pub fn tool_dialler(config: &Config) -> Result<Dialler, tls::Error> {
    let settings = tool_peer_tls(config);
    let connector = match config::listeners::dials_securely(config) {
        true => Some(tls::Connector::for_peers(&settings)?),
        false => None,
    };
    Ok(Dialler::new(config.peer_dial_limit(), connector).coming_from(config.local_address()))
}

/// Converts the entries of `--initial-cluster`.
#[must_use]
pub fn addresses(list: &[(String, Vec<Url>)]) -> Vec<Address> {
    list.iter()
        .map(|(name, urls)| (name.clone(), urls.iter().map(Url::to_string).collect()))
        .collect()
}

/// Sends `GET /members` to all these members at once, and gets the status of those that respond within `limit`.
pub async fn ask(client: &Arc<PeerClient>, list: Vec<Address>, limit: Duration) -> Vec<Peer> {
    let mut requests = JoinSet::new();
    for (name, urls) in list {
        let client = Arc::clone(client);
        requests.spawn(async move {
            let mut reply = Reply::Silent("no peer URL".to_owned());
            let mut status = None;
            for url in &urls {
                reply = match client.get(url, "/members", limit).await {
                    Ok(response) => read_reply(&response),
                    Err(error) => Reply::Silent(error.to_string()),
                };
                if let Reply::Running { cluster_id, .. } = reply {
                    let cluster_id = ClusterId(cluster_id);
                    status = peer::ask_status(&client, url, cluster_id).await.known().cloned();
                }
                if !matches!(reply, Reply::Silent(_)) {
                    break;
                }
            }
            Peer { name, urls, reply, status }
        });
    }
    let mut peers = requests.join_all().await;
    peers.sort_by(|one, other| one.name.cmp(&other.name));
    peers
}

/// Like [`ask`], on new connections.
pub async fn ask_with(dialler: Dialler, list: Vec<Address>, limit: Duration) -> Vec<Peer> {
    ask(&Arc::new(PeerClient::new(dialler)), list, limit).await
}

/// The response of a cluster that has a quorum.
#[derive(Debug, Clone, Copy)]
pub struct Quorum {
    /// Its revision. etcd does not tell a user without permissions.
    pub revision: Option<i64>,
    /// Whether these settings have the permissions to change the membership.
    pub may_join: bool,
}

/// The connections to the other members.
pub struct Requests<'a> {
    config: &'a Config,
    settings: &'a AutoJoin,
    peers: Arc<PeerClient>,
    /// Clients that have logged in and listed the members, by endpoint.
    clients: BTreeMap<String, Client>,
    /// The endpoint of the last member list, which also gets the next change.
    endpoint: String,
    /// Each failure moves on to the next endpoint.
    failures: usize,
}

impl<'a> Requests<'a> {
    /// Opens no connection yet.
    #[must_use]
    pub fn new(config: &'a Config, settings: &'a AutoJoin, dialler: &Dialler) -> Self {
        Self {
            config,
            settings,
            peers: Arc::new(PeerClient::new(dialler.clone())),
            clients: BTreeMap::new(),
            endpoint: String::new(),
            failures: 0,
        }
    }

    /// Returns the client for the peer ports.
    #[must_use]
    pub fn peer_client(&self) -> &PeerClient {
        &self.peers
    }

    /// Asks all entries of `--initial-cluster`. A list of one has no peer, so nothing is sent.
    pub async fn ask_peers(&self) -> Vec<Peer> {
        if self.config.initial_cluster.len() < 2 {
            return Vec::new();
        }
        self.ask(&self.config.initial_cluster).await
    }

    /// Sends `GET /members` to all these names and peer URLs at once.
    pub async fn ask(&self, list: &[(String, Vec<Url>)]) -> Vec<Peer> {
        ask(&self.peers, addresses(list), self.config.peer_dial_limit()).await
    }

    /// Returns the linearizable member list, which only a cluster with a quorum can give.
    pub async fn list(&mut self, cluster: &Cluster) -> Result<Vec<Member>, Wait> {
        self.try_list(cluster).await.map_err(|wait| {
            // A new client reads the password again, and does not wait for the backoff of a failed connection.
            self.clients.remove(&self.endpoint);
            self.failures = self.failures.wrapping_add(1);
            let is_unreachable = matches!(wait, Wait::NoQuorum(_) | Wait::NoEndpoint);
            if is_unreachable && cluster.has_lost_quorum { Wait::LostQuorum } else { wait }
        })
    }

    async fn try_list(&mut self, cluster: &Cluster) -> Result<Vec<Member>, Wait> {
        self.clients.retain(|endpoint, _| cluster.endpoints.contains(endpoint));
        let endpoints: Vec<&String> =
            cluster.endpoints.iter().filter(|endpoint| self.may_use(endpoint)).collect();
        if endpoints.is_empty() && !cluster.endpoints.is_empty() {
            return Err(Wait::NoTls(cluster.endpoints.join(",")));
        }
        let index = self.failures.checked_rem(endpoints.len()).ok_or(Wait::NoEndpoint)?;
        self.endpoint.clone_from(endpoints[index]);
        let client = match self.clients.get(&self.endpoint) {
            Some(client) => client.clone(),
            None => self.connect().await?,
        };
        let list = client.member_list(true).await.map_err(|error| self.explain(&error))?;
        let id = list.header.map_or(0, |header| header.cluster_id);
        self.check_cluster_id(id, cluster)?;
        self.clients.insert(self.endpoint.clone(), client);
        Ok(list.members.into_iter().map(MemberRow::from).map(Member::from).collect())
    }

    /// Proves that the cluster has a quorum, with a linearizable read at any of its endpoints. Unlike [`Self::list`], this needs no
    /// user: members check the permissions of a read only after the quorum has confirmed it.
    pub async fn confirm_quorum(&mut self, cluster: &Cluster) -> Result<Quorum, Wait> {
        let mut result = Err(Wait::NoEndpoint);
        for endpoint in &cluster.endpoints {
            self.endpoint.clone_from(endpoint);
            result = self.try_read(cluster).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn try_read(&self, cluster: &Cluster) -> Result<Quorum, Wait> {
        if !self.may_use(&self.endpoint) {
            return Err(Wait::NoTls(self.endpoint.clone()));
        }
        let client = self.connect().await?;
        let header = match client.get("health").await {
            Ok(response) => response.header.unwrap_or_default(),
            Err(error)
                if matches!(error.etcd(), Some(Etcd::UserEmpty | Etcd::PermissionDenied)) =>
            {
                let revisions = cluster.statuses.iter().filter_map(|status| status.applied);
                let revision = revisions.map(|(_, revision)| revision).max();
                return Ok(Quorum { revision, may_join: false });
            }
            Err(error) => return Err(self.explain(&error)),
        };
        self.check_cluster_id(header.cluster_id, cluster)?;
        // The list of users needs the same role as a change of the membership.
        let users = client.user_list(AuthUserListRequest {}).await;
        let may_join = match users.map_err(|error| self.explain(&error)) {
            Ok(_) => true,
            Err(Wait::Credentials(_)) => false,
            Err(wait) => return Err(wait),
        };
        Ok(Quorum { revision: Some(header.revision), may_join })
    }

    fn check_cluster_id(&self, id: u64, cluster: &Cluster) -> Result<(), Wait> {
        if id != cluster.id {
            return Err(Wait::Refused(format!(
                "the advertised client URL {} leads to cluster {} instead of {}",
                self.endpoint,
                ClusterId(id),
                ClusterId(cluster.id)
            )));
        }
        Ok(())
    }

    /// Returns false if the password would be sent in clear although clients are meant to use TLS. The endpoints come from the
    /// peer port, which may have no TLS.
    fn may_use(&self, endpoint: &str) -> bool {
        let expects_tls = self.settings.trusted_ca.is_some()
            || self.config.advertise_client_urls.iter().all(Url::is_secure);
        self.settings.password.is_none()
            || !expects_tls
            || Url::parse(endpoint).is_ok_and(|url| url.is_secure())
    }

    async fn connect(&self) -> Result<Client, Wait> {
        let password = match &self.settings.password {
            Some(JoinPassword::File(path)) => Some(read_password(path).await?),
            Some(JoinPassword::Text(text)) => Some(text.clone()),
            None => None,
        };
        let user = password.map(|password| (self.settings.user.clone(), password));
        let own = &self.config.client_tls;
        let trusted_ca = self.settings.trusted_ca.clone().or_else(|| own.trusted_ca.clone());
        let pairs = [&self.settings.certificate, &own.client_pair, &own.pair];
        let tls = tls::Settings {
            pair: pairs.into_iter().flatten().next().cloned(),
            // Generated certificates are not signed by a CA, so they cannot be checked.
            skip_server_check: self.config.client_auto_tls
                && !own.has_pair()
                && trusted_ca.is_none(),
            trusted_ca,
            versions: own.versions,
            ciphers: own.ciphers.clone(),
            ..tls::Settings::default()
        };
        let limit = self.config.peer_dial_limit() + self.config.election;
        let options = client::Options {
            tls: Some(tls),
            tls_needs_scheme: true,
            user,
            dial_timeout: limit,
            timeout: Some(limit),
            ..client::Options::default()
        };
        Client::connect([&self.endpoint], options).await.map_err(|error| self.explain(&error))
    }

    /// Returns true if the member that gave the last list says that authentication is enabled.
    pub async fn has_auth(&self) -> bool {
        let Ok(client) = self.client() else { return false };
        client.auth_status(AuthStatusRequest {}).await.is_ok_and(|status| status.enabled)
    }

    /// Removes this member's predecessor.
    pub async fn remove(&mut self, id: u64) -> Result<(), Wait> {
        let removed = self.client()?.member_remove(id).await;
        removed.map_err(|error| self.change_failed(&error))?;
        tracing::info!(removed_member_id = %MemberId(id), "auto-join: removed the member that had this member's peer URL");
        Ok(())
    }

    /// Adds a learner. Returns its id, and all members.
    pub async fn add(&mut self, peer_urls: &[String]) -> Result<(u64, Vec<MemberRow>), Wait> {
        let request = MemberAddRequest { peer_urls: peer_urls.to_vec(), is_learner: true };
        let added = self.client()?.member_add(request).await;
        let added = added.map_err(|error| self.change_failed(&error))?;
        let no_member = || Wait::Refused("the response to `member add` has no member".to_owned());
        let id = added.member.ok_or_else(no_member)?.id;
        tracing::info!(local_member_id = %MemberId(id), "auto-join: added this member as a learner");
        Ok((id, added.members.into_iter().map(MemberRow::from).collect()))
    }

    /// Promotes a learner. It is no error if the leader or an operator was faster.
    pub async fn promote(&mut self, id: u64) -> Result<(), Wait> {
        match self.client()?.member_promote(id).await {
            Err(error) if error.etcd() != Some(Etcd::MemberNotLearner) => {
                Err(self.change_failed(&error))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the client for a change, which may take longer than a read.
    fn client(&self) -> Result<Client, Wait> {
        let client = self.clients.get(&self.endpoint).ok_or(Wait::NoEndpoint)?;
        Ok(client.clone().with_timeout(Some(self.config.request_timeout())))
    }

    /// Another member may accept the change: an etcd follower, for example, cannot forward the user of a certificate.
    fn change_failed(&mut self, error: &client::Error) -> Wait {
        self.failures = self.failures.wrapping_add(1);
        self.explain(error)
    }

    fn explain(&self, error: &client::Error) -> Wait {
        let text = format!("{}: {}", self.endpoint, error.message());
        let is = |errors: &[Etcd]| error.etcd().is_some_and(|found| errors.contains(&found));
        if is(&[Etcd::AuthFailed, Etcd::UserEmpty, Etcd::PermissionDenied])
            || error.message().starts_with("auth: ")
            || matches!(error, client::Error::Tls(_))
        {
            Wait::Credentials(text)
        } else if is(&[Etcd::Unhealthy, Etcd::MemberNotEnoughStarted]) {
            Wait::Unhealthy(error.message())
        } else if is(&[Etcd::LearnerNotReady]) {
            Wait::CatchingUp
        } else if matches!(error.code(), client::Code::Unavailable | client::Code::DeadlineExceeded)
        {
            Wait::NoQuorum(text)
        } else {
            Wait::Refused(text)
        }
    }
}

async fn read_password(path: &Path) -> Result<String, Wait> {
    let file = path.to_owned();
    let read = tokio::task::spawn_blocking(move || textfile::password::read(&file)).await;
    match read.unwrap_or_else(|error| Err(error.into())) {
        Ok(password) => Ok(password),
        Err(error) => Err(Wait::Credentials(format!("read {}: {error}", path.display()))),
    }
}

fn read_reply(response: &Answer) -> Reply {
    let running = || {
        let cluster_id = response.cluster_id()?.0;
        let rows = answers::members(&response.body).ok()?;
        Some(Reply::Running { cluster_id, members: rows.into_iter().map(Member::from).collect() })
    };
    let reply = match response.status {
        StatusCode::OK => running(),
        StatusCode::SERVICE_UNAVAILABLE => {
            serde_json::from_slice(&response.body).ok().map(Reply::Waiting)
        }
        _ => None,
    };
    reply.unwrap_or_else(|| Reply::Silent(format!("unexpected response: {}", response.status)))
}
