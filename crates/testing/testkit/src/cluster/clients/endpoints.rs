//! The endpoints of the applications. They make every stream begin at the member that gets the fault.
//!
//! An application with three endpoints reaches the other two members through [`Relay`]s, which stay closed until the application
//! has its streams. The load balancer uses the other members only while the faulty member fails its check of `/readyz`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use testenv::{Process, Reservation};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;

use super::events::{FAULTY, OTHERS};
use super::rows::{Endpoints, Library, Row};
use crate::cluster::Cluster;

/// Debian installs HAProxy here, which is not in the path of ordinary users.
const DEBIAN_HAPROXY: &str = "/usr/sbin/haproxy";

/// Size of a relay's buffer. It holds all requests that arrive during its latency.
const BUFFER_BYTES: usize = 16 * 1024;

/// All ways to the members of a cluster.
#[derive(Debug)]
pub(super) struct Routes {
    /// `http` or `https`.
    scheme: String,
    members: Vec<SocketAddr>,
    /// The relays delay the clients' bytes by at least this time.
    latency: Duration,
    /// The relays that are still closed.
    relays: Vec<Relay>,
    /// The ports of the open relays.
    ports: Vec<Reservation>,
    balancer: Option<(Reservation, Process)>,
    /// The tasks of the open relays. They end when this is dropped.
    tasks: JoinSet<()>,
}

/// A port that leads to a member once it is opened.
#[derive(Debug)]
struct Relay {
    row: Row,
    port: Reservation,
    member: SocketAddr,
    barrier: Barrier,
}

/// How a closed relay keeps a library away. A library must neither send calls there, nor take long to notice that it is open.
#[derive(Debug)]
enum Barrier {
    /// Connections are refused. For libraries that try their next endpoint after an error.
    Refusal,
    /// Connections get no response. gRPC for Go and Java waits for the server's first frame, and would back off after a refusal.
    Silence(TcpListener),
    /// The kernel drops SYN packets, because a connection fills the listener's backlog. tonic fails a call after a refusal, and uses a
    /// connection as soon as TCP has established it.
    FullBacklog { listener: TcpListener, _filler: TcpStream },
}

impl Routes {
    pub(super) fn new(cluster: &Cluster, latency: Duration) -> Result<Self> {
        let mut scheme = String::new();
        let mut members = Vec::new();
        for node in cluster.nodes() {
            let parts = node.client_url.split_once("://").context("a URL without a scheme")?;
            parts.0.clone_into(&mut scheme);
            members.push(parts.1.parse()?);
        }
        Ok(Self {
            scheme,
            members,
            latency,
            relays: Vec::new(),
            ports: Vec::new(),
            balancer: None,
            tasks: JoinSet::new(),
        })
    }

    /// Prepares the endpoints of a row, and returns their URLs, separated by commas.
    pub(super) async fn add(&mut self, row: Row, folder: &Path) -> Result<String> {
        let mut addresses = vec![self.members[FAULTY]];
        match row.endpoints {
            Endpoints::One => {}
            Endpoints::Three => {
                for other in OTHERS {
                    let relay = Relay::new(self.members[other], row).await?;
                    addresses.push(relay.port.address());
                    self.relays.push(relay);
                }
            }
            Endpoints::Balancer => addresses = vec![self.balancer(folder).await?],
        }
        Ok(self.urls(&addresses))
    }

    /// Lets the connections of a row through to the other members. Does nothing if the row has no closed relays.
    pub(super) async fn open_relays(&mut self, row: Row) -> Result<()> {
        let relays: Vec<Relay> = self.relays.extract_if(.., |relay| relay.row == row).collect();
        for relay in relays {
            let listener = match relay.barrier {
                Barrier::Refusal => TcpListener::bind(relay.port.address()).await?,
                Barrier::Silence(listener) | Barrier::FullBacklog { listener, .. } => listener,
            };
            self.tasks.spawn(forward(listener, relay.member, self.latency));
            self.ports.push(relay.port);
        }
        Ok(())
    }

    /// Returns the address of the load balancer, which the first call starts.
    async fn balancer(&mut self, folder: &Path) -> Result<SocketAddr> {
        if let Some((port, _)) = &self.balancer {
            return Ok(port.address());
        }
        let port = Reservation::on(Ipv4Addr::LOCALHOST)?;
        let address = port.address();
        let file = folder.join("haproxy.cfg");
        std::fs::write(&file, self.balancer_settings(address))?;
        let program = if Path::new(DEBIAN_HAPROXY).is_file() { DEBIAN_HAPROXY } else { "haproxy" };
        let mut command = Command::new(program);
        command.args(["-db", "-f"]).arg(file);
        let process = Process::spawn(command, "haproxy".into(), &folder.join("haproxy.log"))?;
        let deadline = Instant::now() + testenv::TIMEOUT;
        while TcpStream::connect(address).await.is_err() {
            process.check_running()?;
            ensure!(Instant::now() < deadline, "HAProxy does not listen");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.balancer = Some((port, process));
        Ok(address)
    }

    /// Like a Kubernetes Service, this sends no new connections to a member that is not ready, but keeps the old ones.
    fn balancer_settings(&self, address: SocketAddr) -> String {
        let tls = if self.scheme == "https" { "check-ssl verify none" } else { "" };
        let faulty = self.members[FAULTY];
        let [second, third] = OTHERS.map(|other| self.members[other]);
        format!(
            "global\n nbthread 1\n maxconn 400\n\
             defaults\n mode tcp\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n timeout check 3s\n\
             listen members\n bind {address}\n option httpchk GET /readyz\n\
             default-server check inter 1s fall 2 rise 1 {tls}\n\
             server faulty {faulty}\n server second {second} backup\n server third {third} backup\n"
        )
    }

    fn urls(&self, addresses: &[SocketAddr]) -> String {
        let url = |address| format!("{}://{address}", self.scheme);
        addresses.iter().map(url).collect::<Vec<_>>().join(",")
    }
}

impl Relay {
    async fn new(member: SocketAddr, row: Row) -> Result<Self> {
        let port = Reservation::on(Ipv4Addr::LOCALHOST)?;
        let barrier = match row.library {
            Library::Go | Library::Etcdctl | Library::Jetcd => {
                Barrier::Silence(TcpListener::bind(port.address()).await?)
            }
            Library::Rust => {
                let socket = TcpSocket::new_v4()?;
                socket.set_reuseaddr(true)?;
                socket.bind(port.address())?;
                // Linux queues one connection more than the backlog.
                let listener = socket.listen(0)?;
                Barrier::FullBacklog {
                    listener,
                    _filler: TcpStream::connect(port.address()).await?,
                }
            }
            Library::Node | Library::Patroni | Library::PythonEtcd3 | Library::Etcd3gw => {
                Barrier::Refusal
            }
        };
        Ok(Self { row, port, member, barrier })
    }
}

async fn forward(listener: TcpListener, member: SocketAddr, latency: Duration) {
    loop {
        // An error concerns a single connection only.
        if let Ok((client, _)) = listener.accept().await {
            tokio::spawn(carry(client, member, latency));
        }
    }
}

/// Carries a connection until either side closes it.
async fn carry(mut client: TcpStream, member: SocketAddr, latency: Duration) -> Result<()> {
    let mut server = TcpStream::connect(member).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = from_client.read(&mut buffer).await? {
            if !latency.is_zero() {
                tokio::time::sleep(latency).await;
            }
            to_server.write_all(&buffer[..count]).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = requests => result,
        result = copy(&mut from_server, &mut to_client) => Ok(result.map(drop)?),
    }
}
