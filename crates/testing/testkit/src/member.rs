//! Starts a member on loopback with reserved ports, as a [`testenv::Process`].
//!
//! This works the same for our server and for real etcd, because the two take the same flags and log the same line when
//! they are ready. A [`Member`] that is dropped is killed; its folder belongs to the caller.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result};
use testenv::{Process, Reservation};
// For binaries that start members.
pub use testenv::{keep_default_threads, show_logs_on_error};

use crate::process;

/// Protocol of a member's client port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scheme {
    /// Plain HTTP.
    #[default]
    Http,
    /// TLS; the flags must name certificate and key.
    Https,
}

impl Scheme {
    /// The URL of an address.
    pub fn url(self, address: impl std::fmt::Display) -> String {
        match self {
            Self::Http => format!("http://{address}"),
            Self::Https => format!("https://{address}"),
        }
    }
}

/// The reserved addresses of a member. They stay free while the member is down.
#[derive(Clone, Debug)]
pub struct Ports {
    client: Reservation,
    peer: Reservation,
}

impl Ports {
    /// Reserves ports on 127.0.0.1.
    pub fn reserve() -> Result<Self> {
        Self::reserve_on(Ipv4Addr::LOCALHOST)
    }

    /// Reserves ports on another loopback address.
    pub fn reserve_on(ip: Ipv4Addr) -> Result<Self> {
        let reserve = || Reservation::on(ip).context("reserve a port");
        Ok(Self { client: reserve()?, peer: reserve()? })
    }

    /// The address for clients.
    pub fn client(&self) -> SocketAddr {
        self.client.address()
    }

    /// The address for peers.
    pub fn peer(&self) -> SocketAddr {
        self.peer.address()
    }
}

/// The flags that every member needs: its name, its data directory, its URLs and its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity<'a> {
    pub(crate) name: &'a str,
    pub(crate) data_dir: &'a Path,
    pub(crate) listen_client_urls: &'a str,
    pub(crate) client_urls: &'a str,
    pub(crate) listen_peer_urls: &'a str,
    pub(crate) peer_urls: &'a str,
    pub(crate) initial_cluster: &'a str,
}

impl Identity<'_> {
    pub(crate) fn flags(self) -> [String; 7] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={}", self.listen_client_urls),
            format!("--advertise-client-urls={}", self.client_urls),
            format!("--listen-peer-urls={}", self.listen_peer_urls),
            format!("--initial-advertise-peer-urls={}", self.peer_urls),
            format!("--initial-cluster={}", self.initial_cluster),
        ]
    }
}

/// Settings of a member.
#[derive(Clone, Debug)]
pub struct Options {
    /// The server program.
    pub program: PathBuf,
    /// `--name`.
    pub name: String,
    /// `--data-dir`. The log is next to it, with `.log` added.
    pub data_dir: PathBuf,
    /// Protocol of the client port.
    pub client_scheme: Scheme,
    /// Protocol of the peer port.
    pub peer_scheme: Scheme,
    /// Additional flags, placed last. If a flag is given twice, the last one counts.
    pub flags: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// Longest time for a start.
    pub start_timeout: Duration,
}

impl Options {
    /// The defaults: the name `m1`, and no additional flags.
    pub fn new(program: &Path, data_dir: &Path) -> Self {
        Self {
            program: program.to_owned(),
            name: "m1".to_owned(),
            data_dir: data_dir.to_owned(),
            client_scheme: Scheme::Http,
            peer_scheme: Scheme::Http,
            flags: Vec::new(),
            environment: Vec::new(),
            start_timeout: testenv::TIMEOUT,
        }
    }

    /// Adds flags.
    #[must_use]
    pub fn with(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// The file with everything that the member has printed.
    pub fn log_path(&self) -> PathBuf {
        process::log_path(&self.data_dir)
    }
}

/// A running member.
#[derive(Debug)]
pub struct Member {
    options: Options,
    process: Process,
    ports: Ports,
}

impl Member {
    /// Starts a member and waits until it is ready to serve clients.
    pub fn start(options: &Options) -> Result<Self> {
        let member = Self::spawn(options)?;
        member.wait_ready()?;
        Ok(member)
    }

    /// Starts a member without waiting for it.
    pub fn spawn(options: &Options) -> Result<Self> {
        // The advertised URLs are the same for every member on purpose: member and cluster ids derive from them, so two
        // clusters of one member have equal ids, and each can take over the other's folder.
        let advertised = [2379, 2380].map(|port| (Ipv4Addr::LOCALHOST, port).into());
        Self::spawn_advertising(options, Ports::reserve()?, advertised)
    }

    /// Starts a member that advertises the ports on which it listens, without waiting for it. It is a cluster of its own, unless the
    /// flags have `--initial-cluster`.
    pub fn spawn_at(options: &Options, ports: &Ports) -> Result<Self> {
        Self::spawn_advertising(options, ports.clone(), [ports.client(), ports.peer()])
    }

    fn spawn_advertising(
        options: &Options,
        ports: Ports,
        [client, peer]: [SocketAddr; 2],
    ) -> Result<Self> {
        let peer_url = options.peer_scheme.url(peer);
        let mut command = Command::new(&options.program);
        let identity = Identity {
            name: &options.name,
            data_dir: &options.data_dir,
            listen_client_urls: &options.client_scheme.url(ports.client()),
            client_urls: &options.client_scheme.url(client),
            listen_peer_urls: &options.peer_scheme.url(ports.peer()),
            peer_urls: &peer_url,
            initial_cluster: &format!("{}={peer_url}", options.name),
        };
        command
            .args(identity.flags())
            .args(&options.flags)
            .envs(options.environment.iter().map(|(name, value)| (name, value)));
        let what = format!("{} on {}", options.program.display(), options.data_dir.display());
        let process = Process::spawn(command, what, &options.log_path())?;
        Ok(Self { options: options.clone(), process, ports })
    }

    /// Waits until the member is ready to serve clients.
    pub fn wait_ready(&self) -> Result<()> {
        Ok(self.process.wait_ready(self.options.start_timeout)?)
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> String {
        self.ports.client().to_string()
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        self.options.client_scheme.url(self.ports.client())
    }

    /// The URL on which it listens for peers.
    pub fn peer_url(&self) -> String {
        self.options.peer_scheme.url(self.ports.peer())
    }

    /// The process, which can wait for log lines and conditions.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// The settings with which the member was started.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The last lines of the member's log.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Log lines of level warn and above since the start.
    pub fn complaints(&self) -> Vec<String> {
        self.process.complaints()
    }

    /// Stops the member (SIGTERM) and waits for its exit.
    pub fn stop(self) -> Result<ExitStatus> {
        Ok(self.process.stop()?)
    }

    /// Kills the member (SIGKILL) and waits for its exit.
    pub fn kill(self) -> Result<ExitStatus> {
        Ok(self.process.kill()?)
    }
}

/// The names, data directories and addresses of a cluster's members. They stay the same when a member restarts.
#[derive(Debug)]
pub struct Layout {
    folder: PathBuf,
    host: Ipv4Addr,
    members: Vec<(String, Ports)>,
    /// The first members are in `--initial-cluster`.
    initial_count: usize,
}

impl Layout {
    /// Reserves ports on a loopback address for the members of `--initial-cluster`. Their data directories are below `folder`.
    pub fn new(
        folder: &Path,
        host: Ipv4Addr,
        names: impl IntoIterator<Item = String>,
    ) -> Result<Self> {
        std::fs::create_dir_all(folder).context("make the cluster's folder")?;
        let mut layout =
            Self { folder: folder.to_owned(), host, members: Vec::new(), initial_count: 0 };
        for name in names {
            layout.add(name)?;
        }
        layout.initial_count = layout.members.len();
        Ok(layout)
    }

    /// Reserves ports for a member that is not in `--initial-cluster`. It gets the next index.
    pub fn add(&mut self, name: String) -> Result<()> {
        self.members.push((name, Ports::reserve_on(self.host)?));
        Ok(())
    }

    /// The addresses of a member.
    pub fn ports(&self, index: usize) -> &Ports {
        &self.members[index].1
    }

    /// The data directory of a member.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.folder.join(&self.members[index].0)
    }

    /// Returns the settings of a member, for [`Member::spawn_at`]. The flags of `common` may replace `--initial-cluster`.
    pub fn options(&self, index: usize, common: &Options) -> Options {
        let initial = self.members[..self.initial_count].iter();
        let entries: Vec<String> = initial
            .map(|(name, ports)| format!("{name}={}", common.peer_scheme.url(ports.peer())))
            .collect();
        let mut options = common.clone();
        options.name.clone_from(&self.members[index].0);
        options.data_dir = self.data_dir(index);
        options.flags.insert(0, format!("--initial-cluster={}", entries.join(",")));
        options
    }
}

/// Starts the members of a new cluster, and waits until all are ready. They are named `m1` and so on, and each has its
/// own folder below `options.data_dir`. With a `count` of 1 this is [`Member::start`].
pub fn start_cluster(options: &Options, count: usize) -> Result<Vec<Member>> {
    if count == 1 {
        return Ok(vec![Member::start(options)?]);
    }
    let names = (1..=count).map(|number| format!("m{number}"));
    let layout = Layout::new(&options.data_dir, Ipv4Addr::LOCALHOST, names)?;
    let mut members = Vec::new();
    for index in 0..count {
        members.push(Member::spawn_at(&layout.options(index, options), layout.ports(index))?);
    }
    members.iter().try_for_each(Member::wait_ready)?;
    Ok(members)
}
