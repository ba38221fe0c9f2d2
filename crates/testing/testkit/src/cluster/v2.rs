//! The v2 API in a cluster of different programs: what one member accepts, all members answer, and so do v2 proxies.

use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use testenv::{Process, TIMEOUT};

use super::kind::Kind;
use super::members::Cluster;
use super::setup::Setup;
use crate::random::Random;
use crate::v2_api::{Answer, Request};

/// Number of requests between two comparisons.
const BETWEEN_COMPARISONS: usize = 100;

/// Sends random requests to all members and to a v2 proxy of each kind, and kills each member once (SIGKILL) and starts it again. Returns the index of the v2 store.
///
/// # Errors
/// Members answer differently to a quorum read of all keys, or do not serve.
pub async fn run(setup: &Setup, kinds: Vec<Kind>) -> Result<u64> {
    let mut setup = setup.clone();
    setup.flags.extend(["--enable-v2".to_owned(), "--snapshot-count=100".to_owned()]);
    let mut random = Random::new(setup.seed);
    let mut different = kinds.clone();
    different.dedup();
    let mut cluster = Cluster::start(setup.members(kinds)).await?;
    cluster.wait_healthy(TIMEOUT).await?;
    let mut proxies = Vec::new();
    for kind in &different {
        proxies.push(start_proxy(&cluster, kind).await?);
    }
    let mut index = write(&cluster, &proxies, &mut random)?;
    for killed in 0..cluster.nodes().len() {
        cluster.kill_node(killed)?;
        cluster.wait_writes_accepted(&cluster.running(), TIMEOUT).await?;
        cluster.wait_healthy(TIMEOUT).await?;
        write(&cluster, &proxies, &mut random)?;
        cluster.start_node(killed)?;
        cluster.wait_healthy(TIMEOUT).await?;
        index = write(&cluster, &proxies, &mut random)?;
    }
    for proxy in proxies {
        proxy.process.stop()?;
    }
    cluster.stop().await?;
    Ok(index)
}

/// A v2 proxy in front of the cluster.
struct Proxy {
    name: String,
    process: Process,
    endpoint: String,
}

/// Starts a proxy, and waits until it has found the members.
async fn start_proxy(cluster: &Cluster, kind: &Kind) -> Result<Proxy> {
    let known = cluster.nodes()[0].api().member_list(true).await;
    let members = known.map_err(|refusal| anyhow!("{refusal:?}"))?;
    let urls = members.iter().flat_map(|member| {
        member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
    });
    let name = format!("proxy of {}", kind.label);
    let folder = cluster.folder().join(format!("proxy-{}", kind.label));
    let endpoint = testenv::reserve_address()?.to_string();
    let mut command = Command::new(&kind.etcd);
    command
        .arg("--proxy=on")
        // By default a proxy leaves a killed member out for 5 s. All three can be killed within that time.
        .arg("--proxy-failure-wait=1")
        .arg(format!("--data-dir={}", folder.display()))
        .arg(format!("--listen-client-urls=http://{endpoint}"))
        .arg(format!("--initial-cluster={}", urls.collect::<Vec<_>>().join(",")));
    let process = Process::spawn(command, name.clone(), &folder.with_extension("log"))?;
    process.wait_until("it serves requests", || {
        Request::get("/").send(&endpoint).and_then(Answer::read).is_ok_and(is_served)
    })?;
    Ok(Proxy { name, process, endpoint })
}

fn is_served(answer: Answer) -> bool {
    answer.status == 200
}

/// Sends requests to random members and proxies, and compares the members.
fn write(cluster: &Cluster, proxies: &[Proxy], random: &mut Random) -> Result<u64> {
    let running = cluster.running();
    let nodes = running.iter().map(|&index| &cluster.nodes()[index]);
    let nodes = nodes.map(|node| (node.name.as_str(), endpoint(&node.client_url)));
    let proxies = proxies.iter().map(|proxy| (proxy.name.as_str(), proxy.endpoint.as_str()));
    let servers: Vec<(&str, &str)> = nodes.chain(proxies).collect();
    for _ in 0..BETWEEN_COMPARISONS {
        let (request, (name, endpoint)) = (Request::random(random), random.pick(&servers));
        let answer = Answer::read(request.send(endpoint)?)
            .with_context(|| format!("{request:?} to {name}"))?;
        ensure!(answer.status < 500, "{name}: {request:?}: {answer:?}");
    }
    let all = Request::get("?quorum=true&recursive=true&sorted=true");
    let mut first = None;
    for &index in &running {
        let node = &cluster.nodes()[index];
        let answer = Answer::read(all.send(endpoint(&node.client_url))?)?;
        let (name, expected) = first.get_or_insert_with(|| (&node.name, answer.clone()));
        ensure!(answer.is_same(expected), "{}: {answer:?}\n{name}: {expected:?}", node.name);
    }
    first.and_then(|(_, answer)| answer.index).context("no X-Etcd-Index")
}

fn endpoint(url: &str) -> &str {
    url.strip_prefix("http://").unwrap_or(url)
}
