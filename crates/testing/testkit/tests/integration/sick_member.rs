//! A member that clients reach, but that its peers do not. The clients are `etcdctl` of etcd 3.5, 3.6 and 3.7, which use etcd's Go client
//! with no settings, our own `etcdctl`, and our gRPC proxy.
//!
//! Each client has three endpoints: the sick member, and two at a gate before a healthy one. The gate opens only after a call or a stream has
//! begun at the sick member.

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;
use testenv::{CommandExt as _, Process};
use testkit::cluster::proxy::Link;
use testkit::cluster::{Cluster, Config, Kind};
use testkit::{embed, programs};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

const HEALTHY: usize = 0;
const SICK: usize = 1;

/// The healthy members must keep their leader on a busy machine: without one, they rightly cancel the watches that move to them.
const FLAGS: [&str; 4] =
    ["--unsafe-no-fsync", "--heartbeat-interval=200", "--election-timeout=2000", "--bcrypt-cost=4"];

/// The tests take turns. Each test starts many processes, and its clients have only a few seconds to move before their watches are cancelled.
static TURN: Mutex<()> = Mutex::new(());

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    FollowerIsCutOff,
    LeaderIsCutOff,
    GracefulStop,
}

#[test]
fn clients_leave_a_follower_that_is_cut_off() {
    run("ours,ours,ours", false, Fault::FollowerIsCutOff);
}

#[test]
fn clients_leave_a_leader_that_is_cut_off() {
    run("ours,ours,ours", false, Fault::LeaderIsCutOff);
}

#[test]
fn clients_leave_one_of_five_members_with_tls_and_passwords_under_a_leader_of_etcd() {
    if embed::are_there_or_skip() {
        run("etcd-3.7,ours,ours,ours,ours", true, Fault::FollowerIsCutOff);
    }
}

#[test]
fn quiet_watches_and_locks_survive_a_graceful_stop() {
    run("ours,ours,ours", false, Fault::GracefulStop);
}

fn run(kinds: &str, is_secure: bool, fault: Fault) {
    let (Some(real), Some(newer)) = (programs::real_or_skip(), embed::tools_or_skip()) else {
        return;
    };
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let ours = programs::ours().unwrap();
    let mut programs = vec![ours.etcdctl.clone(), real.etcdctl];
    programs
        .extend(newer.into_iter().map(|(_, tool)| tool).filter(|tool| tool.ends_with("etcdctl")));

    let folder = tempfile::tempdir().unwrap();
    let config = Config {
        kinds: Kind::parse_list(kinds).unwrap(),
        flags: FLAGS.map(str::to_owned).into(),
        folder: folder.path().to_owned(),
        is_proxied: true,
        has_disks: false,
    };
    // The links between the members have their own threads, because the test blocks.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (mut cluster, flags) = start(config, is_secure).await;
        let leader = if fault == Fault::LeaderIsCutOff { SICK } else { HEALTHY };
        cluster.move_leader(leader).await.unwrap();
        let etcdctl = Etcdctl {
            program: ours.etcdctl.clone(),
            endpoints: cluster.nodes()[HEALTHY].client_url.clone(),
            flags,
            log: folder.path().to_owned(),
        };
        if is_secure {
            for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
                etcdctl.run(command);
            }
        }
        let sick = &cluster.nodes()[SICK].client_url;
        let streams = Clients::new(&programs, &etcdctl, sick).await;
        let calls = Clients::new(&programs, &etcdctl, sick).await;
        check(&mut cluster, fault, &etcdctl, &streams, &calls).await;
    });
}

async fn check(
    cluster: &mut Cluster,
    fault: Fault,
    admin: &Etcdctl,
    streams: &Clients,
    calls: &Clients,
) {
    let revision = admin.json("put quiet before")["header"]["revision"].clone();
    // A stuck member keeps a watch that needs a login or an unexpected notification to move.
    let progress = if fault == Fault::GracefulStop { "" } else { " --progress-notify" };
    let watches =
        streams.start_without_password(&format!("watch quiet --rev={revision}{progress}"));
    let holders = streams.start("lock lockN --ttl=20");
    for (n, (watch, holder)) in watches.iter().zip(&holders).enumerate() {
        watch.wait_logged("before").unwrap();
        holder.wait_logged(&format!("lock{n}/")).unwrap();
    }
    // A watch that resumed after its last event would now be cancelled.
    admin.run("put busy 1");
    let revision = admin.json("put busy 2")["header"]["revision"].as_i64().unwrap();
    cluster.wait_revision(SICK, revision).await.unwrap();
    admin.run(&format!("compact {revision}"));

    streams.gate.notify_one();
    make_sick(cluster, fault).await;
    let [puts, gets, waiters] =
        ["put onceN v", "get busy", "lock lockN"].map(|command| calls.start(command));
    // Time for some attempts at the sick member.
    tokio::time::sleep(Duration::from_secs(2)).await;
    calls.gate.notify_one();
    for call in puts.iter().chain(&gets) {
        assert!(call.wait().unwrap().success(), "{}", call.log_tail());
    }
    admin.run("put quiet after");
    for watch in &watches {
        watch.wait_logged("after").unwrap();
    }
    for (n, (holder, waiter)) in holders.iter().zip(&waiters).enumerate() {
        check_lock(admin, &format!("lock{n}/"), holder, waiter);
    }

    // A write that the sick member had kept would arrive now.
    if fault != Fault::GracefulStop {
        cluster.proxy().unwrap().heal();
        cluster.wait_logged(SICK, "member is no longer stuck").await.unwrap();
        cluster.wait_writes_accepted(&[SICK], testenv::TIMEOUT).await.unwrap();
    }
    for n in 0..puts.len() {
        assert_eq!(admin.json(&format!("get once{n}"))["kvs"][0]["version"], 1, "client {n}");
    }
}

async fn make_sick(cluster: &mut Cluster, fault: Fault) {
    if fault == Fault::GracefulStop {
        return cluster.stop_node(SICK).await.unwrap();
    }
    let others: Vec<usize> = cluster.members().into_iter().filter(|&node| node != SICK).collect();
    for &other in &others {
        cluster.proxy().unwrap().set_both(SICK, other, Link::Drop);
    }
    let stuck = "member is stuck; sending its clients to other members";
    cluster.wait_logged(SICK, stuck).await.unwrap();
    cluster.wait_writes_accepted(&others, testenv::TIMEOUT).await.unwrap();
}

/// Checks that the holder has renewed its lease through another member, and that the waiter gets the lock only after it.
fn check_lock(admin: &Etcdctl, prefix: &str, holder: &Process, waiter: &Process) {
    let queue = || admin.json(&format!("get {prefix} --prefix --sort-by=CREATE"));
    waiter.wait_until("it is in the queue", || queue()["count"] == 2).unwrap();
    let lease = queue()["kvs"][0]["lease"].as_i64().unwrap();
    let remaining = || admin.json(&format!("lease timetolive {lease:x}"))["ttl"].as_i64().unwrap();
    let (mut lowest, begun) = (remaining(), Instant::now());
    while remaining() <= lowest {
        assert!(lowest >= 0 && begun.elapsed() < testenv::TIMEOUT, "{}", holder.log_tail());
        lowest = lowest.min(remaining());
        std::thread::sleep(Duration::from_millis(500));
    }

    assert!(!waiter.log_tail().contains(prefix), "two holders: {}", waiter.log_tail());
    holder.signal(Signal::INT).unwrap();
    waiter.wait_logged(prefix).unwrap();
}

/// Starts a cluster, and returns it with the flags for its clients.
async fn start(config: Config, is_secure: bool) -> (Cluster, Vec<String>) {
    if !is_secure {
        return (Cluster::start(config).await.unwrap(), Vec::new());
    }
    let etcdutl = programs::ours().unwrap().etcdutl.unwrap();
    let cluster = Cluster::start_with_tls(config, &etcdutl).await.unwrap();
    let files = cluster.pki().join("clients/root");
    let flags = vec![
        format!("--cacert={}", files.join("client-ca.pem").display()),
        format!("--cert={}", files.join("client.pem").display()),
        format!("--key={}", files.join("client-key.pem").display()),
        "--user=root:secret".to_owned(),
    ];
    (cluster, flags)
}

fn start_grpc_proxy(endpoints: &str) -> (Process, String) {
    let address = testenv::reserve_address().unwrap().to_string();
    let mut command = Command::new(programs::ours().unwrap().etcd);
    command.args(["grpc-proxy", "start", "--endpoints", endpoints, "--listen-addr", &address]);
    let proxy = Process::start(command).unwrap();
    proxy.wait_until("it listens", || std::net::TcpStream::connect(&address).is_ok()).unwrap();
    (proxy, address)
}

/// Starts a relay from two ports to a URL, and returns the relay's URLs. Connections wait until the gate is notified.
async fn gate(url: &str) -> (String, Arc<Notify>) {
    let (scheme, target) = url.split_once("://").unwrap();
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (first, second) = (bind().await, bind().await);
    let urls = [&first, &second].map(|port| format!("{scheme}://{}", port.local_addr().unwrap()));
    let (gate, target) = (Arc::new(Notify::new()), target.to_owned());
    let opened = Arc::clone(&gate);
    tokio::spawn(async move {
        opened.notified().await;
        loop {
            let accepted = tokio::select! {
                accepted = first.accept() => accepted,
                accepted = second.accept() => accepted,
            };
            let mut client = accepted.unwrap().0;
            let mut member = TcpStream::connect(&target).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut member).await });
        }
    });
    (urls.join(","), gate)
}

/// A client of each kind, with a common gate.
struct Clients {
    clients: Vec<Etcdctl>,
    gate: Arc<Notify>,
    _grpc_proxy: Option<Process>,
}

impl Clients {
    /// The gate leads to the endpoint of `admin`.
    async fn new(programs: &[PathBuf], admin: &Etcdctl, sick_url: &str) -> Self {
        let (gate_urls, gate) = gate(&admin.endpoints).await;
        let endpoints = format!("{sick_url},{gate_urls}");
        let client = |program: &PathBuf| Etcdctl {
            program: program.clone(),
            endpoints: endpoints.clone(),
            ..admin.clone()
        };
        let mut clients: Vec<Etcdctl> = programs.iter().map(client).collect();
        let grpc_proxy = sick_url.starts_with("http:").then(|| {
            let (proxy, address) = start_grpc_proxy(&endpoints);
            clients.push(Etcdctl { endpoints: address, ..admin.clone() });
            proxy
        });
        Self { clients, gate, _grpc_proxy: grpc_proxy }
    }

    /// Starts a command with each client, whose number replaces `N`.
    fn start(&self, command: &str) -> Vec<Process> {
        let numbered = self.clients.iter().enumerate();
        numbered.map(|(n, client)| client.start(&command.replace('N', &n.to_string()))).collect()
    }

    /// Starts a command with each client. With TLS, the user is then that of the certificate.
    fn start_without_password(&self, command: &str) -> Vec<Process> {
        let mut clients = self.clients.clone();
        for client in &mut clients {
            client.flags.retain(|flag| !flag.starts_with("--user"));
        }
        clients.iter().map(|client| client.start(command)).collect()
    }
}

#[derive(Clone)]
struct Etcdctl {
    program: PathBuf,
    endpoints: String,
    flags: Vec<String>,
    /// The folder for the output of commands that are started.
    log: PathBuf,
}

impl Etcdctl {
    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args([
            "--endpoints",
            &self.endpoints,
            "--command-timeout=60s",
            "--dial-timeout=60s",
        ]);
        command.args(&self.flags).args(words.split(' '));
        command
    }

    fn start(&self, words: &str) -> Process {
        let name = format!("{} {words}", self.program.display());
        Process::spawn(self.command(words), name, &self.log.join("clients.log")).unwrap()
    }

    fn run(&self, words: &str) -> Vec<u8> {
        let output = self.command(words).timed_output().unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
        output.stdout
    }

    fn json(&self, words: &str) -> Value {
        serde_json::from_slice(&self.run(&format!("{words} -w json"))).unwrap()
    }
}
