//! Finds the members of a cluster, and a way to the facts of each.
//!
//! ```text
//!  first round   the given endpoints ─► the member list ─► the advertised URLs        gives the commit index
//!  second round  a second later, the endpoints that have responded                    gives the facts
//!  last round    a retcd member, about each member whose own URL has not responded    gives the missing facts
//! ```
//!
//! A member that has not applied the first round's commit index lags, however busy the cluster is. A response counts for the member whose ID it
//! has, because an endpoint may be a load balancer. If doctor is given a peer URL, it uses the peer URLs of all members.
//!
//! On a member's machine, the default endpoint fails just when doctor is needed: the member is down, quarantined, or waits for a quorum.
//! doctor then gets the member list from the peer URLs in that member's settings, and asks each member at both of its ports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use diagnosis::{
    Cluster, Diagnosis, Facts, LocalMember, Member, MemberInfo, PeerFacts, diagnose_silence,
};
use tokio::task::JoinSet;

use super::examine::{Error, Examined, Source, ask_about, examine, examine_as_peer};
use super::local::{self, Installation};
use crate::globals::Globals;

const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Connections per member to an endpoint that may be a load balancer.
const SAMPLES_PER_MEMBER: usize = 3;

/// The credentials for each URL.
#[derive(Clone)]
struct Access {
    globals: Globals,
    /// The peer certificate of this machine's member, if doctor uses it.
    peer_tls: Option<tls::Settings>,
    /// The URLs that get that certificate.
    peer_urls: BTreeSet<String>,
}

impl Access {
    async fn examine(&self, url: &str) -> Result<Examined, Error> {
        match &self.peer_tls {
            Some(tls) if self.peer_urls.contains(url) => {
                examine_as_peer(&self.globals, tls.clone(), url).await
            }
            Some(_) | None => examine(&self.globals, url).await,
        }
    }
}

/// The responses of a round, sorted by endpoint.
#[derive(Debug, Default)]
struct Round(Vec<(String, Result<Examined, Error>)>);

impl Round {
    /// Examines all endpoints at once. A member of another cluster counts as a failure; `cluster_id` is empty if it is unknown.
    async fn ask(
        access: &Access,
        endpoints: impl IntoIterator<Item = String>,
        cluster_id: &str,
    ) -> Self {
        let mut tasks = JoinSet::new();
        for endpoint in endpoints {
            let access = access.clone();
            tasks.spawn(async move { (endpoint.clone(), access.examine(&endpoint).await) });
        }
        let mut responses = tasks.join_all().await;
        responses.sort_by(|a, b| a.0.cmp(&b.0));
        Self(responses).only_of(cluster_id)
    }

    fn only_of(mut self, cluster_id: &str) -> Self {
        for (_, response) in &mut self.0 {
            let id = response.as_ref().map_or("", |examined| &examined.facts.cluster_id);
            if !cluster_id.is_empty() && !id.is_empty() && id != cluster_id {
                *response = Err(Error::OtherCluster(id.to_owned()));
            }
        }
        self
    }

    /// Looks for an old cluster beside a new one, in these responses and the `further` ones.
    fn old_and_new(&self, further: &Self, listed: &[(String, String)]) -> Option<Diagnosis> {
        let all = self.responses().chain(further.responses());
        let all = Vec::from_iter(all.map(|(endpoint, found)| (endpoint, &found.facts)));
        diagnosis::diagnose_old_and_new(&all, listed)
    }

    fn responses(&self) -> impl Iterator<Item = (&String, &Examined)> {
        self.0.iter().filter_map(|(endpoint, response)| Some((endpoint, response.as_ref().ok()?)))
    }

    fn has_asked(&self, url: &str) -> bool {
        self.0.iter().any(|(asked, _)| asked == url)
    }

    fn errors(&self) -> impl Iterator<Item = (&String, &Error)> {
        self.0.iter().filter_map(|(endpoint, response)| Some((endpoint, response.as_ref().err()?)))
    }

    fn split(&self, cluster: &Cluster) -> Option<Diagnosis> {
        diagnosis::diagnose_split(
            cluster,
            &Vec::from_iter(self.responses().map(|(endpoint, found)| (endpoint, &found.facts))),
        )
    }

    /// Returns the responses of one member.
    fn of<'a>(
        &'a self,
        member: &'a MemberInfo,
    ) -> impl Iterator<Item = (&'a String, &'a Examined)> {
        self.responses().filter(|(_, examined)| examined.facts.id == member.id)
    }
}

/// Collects the facts, and runs the checks.
pub(super) async fn diagnose(globals: &Globals) -> (Cluster, Diagnosis) {
    let mut cluster = Cluster {
        connection: globals.connection.clone(),
        endpoints: globals.endpoints.clone(),
        ..Cluster::default()
    };
    let mut access =
        Access { globals: globals.clone(), peer_tls: None, peer_urls: BTreeSet::new() };
    let mut first = Round::ask(&access, globals.endpoints.clone(), "").await;
    if globals.has_default_endpoint && first.responses().next().is_none() {
        match local::find() {
            Ok(Some(installation)) => {
                cluster.local = Some(ask_peers(installation, &mut access, &mut first).await);
            }
            Ok(None) => {}
            Err(error) => {
                let (cluster, mut diagnosis) = without_response(cluster, &first);
                diagnosis.skipped(None, &format!("the peers of this machine's member: {error}"));
                return (cluster, diagnosis);
            }
        }
    }
    diagnose_from(cluster, access, first).await
}

/// Adds the responses at the peer URLs in the settings of this machine's member to the first round. Returns that member.
async fn ask_peers(
    installation: Installation,
    access: &mut Access,
    first: &mut Round,
) -> LocalMember {
    let Installation { mut member, peer_tls, peer_urls, .. } = installation;
    access.peer_tls = Some(peer_tls);
    access.peer_urls.clone_from(&peer_urls);
    first.0.extend(Round::ask(access, peer_urls, "").await.0);
    for (url, error) in first.errors() {
        if member.peer_urls.contains(url) && matches!(error, Error::Unreachable(_)) {
            member.down_evidence = Some(format!("{url}: {error}"));
        }
    }
    member
}

/// Until all have joined, a recovered cluster is smaller than its members' settings say. Asks the missing ones, which may have come back
/// with their old data, or may have been restored too. Also returns the entries of `--initial-cluster`.
async fn ask_former_peers(access: &Access, first: &Round) -> (Round, Vec<(String, String)>) {
    // Only root can read the settings, and the other checks do not need them.
    if access.globals.has_default_endpoint
        && access.peer_tls.is_none()
        && let Some(facts) = newest(first)
        && let Ok(Some(Installation { peer_tls, mut peer_urls, listed, .. })) = local::find()
        && (1..peer_urls.len()).contains(&facts.members.len())
    {
        peer_urls.retain(|url| !facts.members.iter().any(|member| member.peer_urls.contains(url)));
        let access = Access {
            globals: access.globals.clone(),
            peer_tls: Some(peer_tls),
            peer_urls: peer_urls.clone(),
        };
        return (Round::ask(&access, peer_urls, "").await, listed);
    }
    Default::default()
}

/// Finds the members from the first responses, and runs the remaining rounds and the checks.
async fn diagnose_from(
    mut cluster: Cluster,
    mut access: Access,
    mut first: Round,
) -> (Cluster, Diagnosis) {
    let (former, listed) = ask_former_peers(&access, &first).await;
    if let Some(diagnosis) = first.old_and_new(&former, &listed) {
        return (cluster, diagnosis);
    }
    let clusters: BTreeSet<&str> = first
        .responses()
        .map(|(_, found)| found.facts.cluster_id.as_str())
        .filter(|id| !id.is_empty())
        .collect();
    if clusters.len() > 1 {
        let describe = |(endpoint, found): (&String, &Examined)| {
            format!("{endpoint} to {}", found.facts.cluster_id)
        };
        let all: Vec<String> = first.responses().map(describe).collect();
        let reason = format!(
            "the endpoints belong to different clusters: {}. If they should be one cluster, it is split: restart no member, and follow \
             \"The cluster is split\" in /usr/share/retcd/docs/reference/doctor.md",
            all.join(", ")
        );
        let diagnosis = diagnose_silence(&cluster, &[], &[reason]);
        return (cluster, diagnosis);
    }
    let Some(newest) = newest(&first).cloned() else { return without_response(cluster, &first) };
    let list = member_list(&newest, &first);
    let uses_both_ports = access.peer_tls.is_some();
    if uses_both_ports {
        access.peer_urls.extend(list.iter().flat_map(|info| info.peer_urls.clone()));
    }
    let uses_peer_urls =
        !uses_both_ports && first.responses().all(|(_, found)| found.source == Source::PeerPort);
    // The advertised URL of a single member is often a default that belongs to another process.
    if list.len() > 1 || uses_both_ports {
        let urls = list
            .iter()
            .flat_map(|info| if uses_peer_urls { &info.peer_urls } else { &info.client_urls });
        let urls: BTreeSet<_> =
            urls.chain(&access.peer_urls).filter(|url| !first.has_asked(url)).cloned().collect();
        let others = Round::ask(&access, urls, "").await;
        if let Some(diagnosis) = first.old_and_new(&others, &listed) {
            return (cluster, diagnosis);
        }
        first.0.extend(others.only_of(&newest.cluster_id).0);
    }
    cluster.is_list_guessed = newest.members.is_empty();
    cluster.committed_before =
        first.responses().map(|(_, found)| found.facts.commit_index).max().unwrap_or(0);
    cluster.revision_before = first.responses().filter_map(|(_, found)| found.facts.revision).max();

    tokio::time::sleep(ROUND_PAUSE).await;
    let second = Round::ask(&access, second_endpoints(&list, &first), &newest.cluster_id).await;
    if second.responses().next().is_none() {
        return without_response(cluster, &second);
    }
    if let Some(diagnosis) = first.split(&cluster).and(second.split(&cluster)) {
        return (cluster, diagnosis);
    }
    let mut survey = Survey { list, first, second, relayed: BTreeMap::new() };
    survey.relayed = survey.ask_about_the_rest(&access.globals).await;
    let members: Vec<Member> = survey.list.iter().map(|info| survey.member(info)).collect();
    if members.iter().all(|member| member.facts.is_none()) {
        let reason = "the endpoint is not in its own member list, so it is probably a gRPC proxy; give doctor the URL of a member";
        let diagnosis = diagnose_silence(&cluster, &[], &[reason.to_owned()]);
        return (cluster, diagnosis);
    }
    cluster.members = members;
    let mut client_ports =
        survey.second.responses().filter(|(_, found)| found.source != Source::PeerPort);
    cluster.shared_endpoint = client_ports
        .find(|(endpoint, _)| survey.is_shared(endpoint))
        .map(|(endpoint, _)| endpoint.clone());
    drop(client_ports);
    if access.globals.has_default_endpoint
        && let Some(url) = survey.own_url_behind_endpoint(&cluster)
    {
        cluster.connection.set_default_member(&url);
    }
    let mut diagnosis = diagnosis::diagnose(&cluster);
    survey.add_limits(&cluster, &mut diagnosis);
    if uses_peer_urls {
        diagnosis.skipped(None, "the client ports: only peer URLs have responded");
    }
    (cluster, diagnosis)
}

fn without_response(cluster: Cluster, round: &Round) -> (Cluster, Diagnosis) {
    let silent = round.errors().filter(|(_, error)| **error == Error::Silent);
    let silent: BTreeSet<String> = silent.map(|(endpoint, _)| endpoint.clone()).collect();
    let errors: Vec<String> =
        round.errors().map(|(endpoint, error)| format!("{endpoint}: {error}")).collect();
    let diagnosis = diagnose_silence(&cluster, &Vec::from_iter(silent), &errors);
    (cluster, diagnosis)
}

/// Returns the facts with the newest member list.
fn newest(round: &Round) -> Option<&Facts> {
    let all = round.responses().map(|(_, examined)| &examined.facts);
    all.max_by_key(|facts| (!facts.members.is_empty(), facts.applied_index))
}

/// Returns the members. If no member gives a list, it has the IDs from the metrics.
fn member_list(newest: &Facts, round: &Round) -> Vec<MemberInfo> {
    let mut list = newest.members.clone();
    if list.is_empty() {
        for id in newest.links.iter().map(|link| &link.to).chain([&newest.id]) {
            let info = MemberInfo { id: id.clone(), ..MemberInfo::default() };
            let client_urls = round.of(&info).map(|(endpoint, _)| endpoint.clone()).collect();
            list.push(MemberInfo { client_urls, ..info });
        }
    }
    list.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
    list
}

/// Whether only this member advertises the URL.
fn is_own_url(list: &[MemberInfo], member: &MemberInfo, url: &String) -> bool {
    let advertises =
        |info: &MemberInfo| info.client_urls.contains(url) || info.peer_urls.contains(url);
    list.iter().all(|info| advertises(info) == (info.id == member.id))
}

/// Returns the endpoints that have responded. While a member is not reached at its own URL, the other endpoints are repeated: they may be
/// load balancers.
fn second_endpoints(list: &[MemberInfo], first: &Round) -> Vec<String> {
    let is_direct = |info| first.of(info).any(|(url, _)| is_own_url(list, info, url));
    let samples = if list.len() == 1 || list.iter().all(is_direct) {
        1
    } else {
        SAMPLES_PER_MEMBER * list.len()
    };
    let repeated = first.responses().flat_map(|(url, _)| {
        let is_own = list.iter().any(|info| is_own_url(list, info, url));
        std::iter::repeat_n(url.clone(), if is_own { 1 } else { samples })
    });
    repeated.collect()
}

/// The responses of all rounds.
struct Survey {
    list: Vec<MemberInfo>,
    first: Round,
    second: Round,
    /// By member ID: the name of the member that was asked, and its response.
    relayed: BTreeMap<String, (String, PeerFacts)>,
}

impl Survey {
    /// Whether several members have responded at this endpoint.
    fn is_shared(&self, endpoint: &String) -> bool {
        let here = self
            .first
            .responses()
            .chain(self.second.responses())
            .filter(|(url, _)| *url == endpoint);
        here.map(|(_, found)| &found.facts.id).collect::<BTreeSet<_>>().len() > 1
    }

    /// Returns the own URL of the only member that responds at the caller's first endpoint.
    fn own_url_behind_endpoint(&self, cluster: &Cluster) -> Option<String> {
        let endpoint = cluster.endpoints.first().filter(|url| !self.is_shared(url))?;
        let (_, found) = self.second.responses().find(|(url, _)| *url == endpoint)?;
        cluster.members.iter().find(|member| member.info.id == found.facts.id)?.endpoint.clone()
    }

    /// Returns the most complete response of a member, from its own URL if possible.
    fn best<'a>(&'a self, info: &'a MemberInfo) -> Option<(&'a String, &'a Examined)> {
        self.second.of(info).min_by_key(|(url, found)| {
            (found.source, self.is_shared(url), !is_own_url(&self.list, info, url))
        })
    }

    /// Whether any member of this cluster responds at one of these URLs.
    fn responds(&self, urls: &[String]) -> bool {
        self.second.responses().any(|(url, _)| urls.contains(url))
    }

    /// Returns the last error at one of these URLs.
    fn error_at(&self, urls: &[String]) -> Option<String> {
        let mut errors = self.second.errors().chain(self.first.errors());
        errors.find(|(url, _)| urls.contains(url)).map(|(url, error)| format!("{url}: {error}"))
    }

    /// Returns the errors at these URLs.
    fn errors_at<'a>(&'a self, urls: &'a [String]) -> impl Iterator<Item = &'a Error> {
        let errors = self.second.errors().chain(self.first.errors());
        errors.filter(|(url, _)| urls.contains(url)).map(|(_, error)| error)
    }

    /// Whether the member's advertised URLs lead to another member or cluster.
    fn has_foreign_url(&self, info: &MemberInfo) -> bool {
        let mut responses = self.first.responses().chain(self.second.responses());
        responses.any(|(url, found)| info.client_urls.contains(url) && found.facts.id != info.id)
            || self
                .errors_at(&info.client_urls)
                .any(|error| matches!(error, Error::OtherCluster(_)))
    }

    async fn ask_about_the_rest(&self, globals: &Globals) -> BTreeMap<String, (String, PeerFacts)> {
        let can_ask =
            |info| self.best(info).filter(|(_, found)| found.source == Source::Operations);
        let links_up =
            |found: &Examined| found.facts.links.iter().filter(|link| link.is_up).count();
        let relays = self.list.iter().filter_map(|info| Some((info, can_ask(info)?)));
        let Some((relay, (endpoint, _))) = relays.max_by_key(|(_, (_, found))| links_up(found))
        else {
            return BTreeMap::new();
        };
        let name = if self.is_shared(endpoint) { "a member" } else { &relay.name };
        let mut tasks = JoinSet::new();
        for info in self.list.iter().filter(|_| self.list.len() > 1) {
            if self.best(info).is_none() || !self.responds(&info.client_urls) {
                let (globals, endpoint, id) = (globals.clone(), endpoint.clone(), info.id.clone());
                tasks.spawn(async move {
                    Some((id.clone(), ask_about(&globals, &endpoint, &id).await?))
                });
            }
        }
        let responses = tasks.join_all().await.into_iter().flatten();
        responses.map(|(id, response)| (id, (name.to_owned(), response))).collect()
    }

    fn member(&self, info: &MemberInfo) -> Member {
        let (best, relayed) = (self.best(info), self.relayed.get(&info.id));
        let facts = best
            .map(|(_, found)| &found.facts)
            .or(relayed.and_then(|(_, found)| found.facts.as_ref()));
        let error = self.error_at(&info.client_urls).or_else(|| self.error_at(&info.peer_urls));
        let error = error.unwrap_or_else(|| match info.client_urls.first() {
            Some(url) if self.responds(&info.client_urls) => {
                format!("another member responds at {url}")
            }
            Some(url) => format!("{url} was not tried"),
            None => "its client URL is unknown".to_owned(),
        });
        let is_direct = |(url, found): &(&String, &Examined)| {
            found.source != Source::PeerPort && !self.is_shared(url)
        };
        Member {
            info: info.clone(),
            // A member without a leader may still wait for a quorum before it serves clients.
            client_url_error: self
                .client_url_error(info)
                .filter(|_| facts.is_none_or(|facts| facts.has_leader)),
            has_foreign_url: self.has_foreign_url(info),
            endpoint: best.filter(is_direct).map(|(url, _)| url.clone()),
            error: facts.is_none().then_some(error),
            facts: facts.cloned(),
        }
    }

    /// The advertised URLs may be meant for another network. So a failure counts only if a peer fails too, or if another member's URL works.
    fn client_url_error(&self, info: &MemberInfo) -> Option<String> {
        let error =
            self.error_at(&info.client_urls).filter(|_| !self.responds(&info.client_urls))?;
        let from_peer = self
            .relayed
            .get(&info.id)
            .and_then(|(name, found)| Some((name, found.client_url_error.as_ref()?)));
        match from_peer {
            Some((name, from_peer)) => Some(format!("{error}; from {name}: {from_peer}")),
            None if self.list.iter().any(|other| self.responds(&other.client_urls)) => {
                Some(format!("{error}; the URL of another member works from this machine"))
            }
            None => None,
        }
    }

    /// Adds what the ways to the members did not allow to check.
    fn add_limits(&self, cluster: &Cluster, diagnosis: &mut Diagnosis) {
        for member in cluster.members.iter().filter(|member| member.facts.is_some()) {
            let info = &member.info;
            for limit in self.best(info).iter().flat_map(|(_, examined)| &examined.limits) {
                diagnosis.skipped(Some(member), limit);
            }
            if self.best(info).is_none() && self.responds(&info.client_urls) {
                let reason = "its client port: another member responds at its advertised URL. Give doctor an endpoint of each member";
                diagnosis.skipped(Some(member), reason);
            }
            if member.client_url_error.is_some() || self.responds(&info.client_urls) {
                continue;
            }
            let Some(error) = self.error_at(&info.client_urls) else { continue };
            // The other member only opens a connection, so its success does not refute an error in the handshake or later.
            if self.errors_at(&info.client_urls).all(|error| matches!(error, Error::Unreachable(_)))
                && self
                    .relayed
                    .get(&info.id)
                    .is_some_and(|(_, found)| found.client_url_error.is_none())
            {
                let reason = "its advertised URL: a member can connect to the URL, but this machine cannot. Run commands for this member \
                    on a machine that reaches the URL";
                diagnosis.not_applicable(Some(member), reason);
            } else {
                diagnosis.skipped(Some(member), &format!("its advertised URL: {error}"));
            }
        }
        if let Some(local) = &cluster.local
            && !self.list.iter().any(|info| local.is(info))
        {
            let reason = format!(
                "{}, on this machine: its peer URL is not in the member list. To make it join, stop it and run etcdutl reset",
                local.name
            );
            diagnosis.skipped(None, &reason);
        }
        // The error at an advertised URL is that of its member.
        let is_advertised = |url| {
            self.list
                .iter()
                .any(|info| info.client_urls.contains(url) || info.peer_urls.contains(url))
        };
        for (url, error) in
            self.first.errors().chain(self.second.errors()).filter(|(url, _)| !is_advertised(url))
        {
            diagnosis.skipped(None, &format!("the endpoint {url}: {error}"));
        }
    }
}
