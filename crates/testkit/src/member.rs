//! Starts a server process on loopback with ports of its own, and stops it by its process id.
//!
//! This works the same for our server and for real etcd, because the two take the same flags and log the same line when
//! they are ready. A [`Member`] that is dropped is killed; its folder belongs to the caller.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process::{self, Process, bound_command};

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
    fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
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
    /// Additional flags, placed last.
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
            start_timeout: Duration::from_secs(60),
        }
    }

    /// Adds flags.
    #[must_use]
    pub fn with(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    fn peer_url(&self, port: u16) -> String {
        format!("{}://127.0.0.1:{port}", self.peer_scheme.name())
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
    client_port: u16,
    peer_port: u16,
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
        let advertised_peer = options.peer_url(2380);
        let cluster = format!("{}={advertised_peer}", options.name);
        Self::spawn_on(options, reserve_ports()?, &advertised_peer, &cluster)
    }

    /// Starts a member of a new cluster, which listens on these ports for clients and peers.
    fn spawn_on(
        options: &Options,
        (client_port, peer_port): (u16, u16),
        advertised_peer: &str,
        cluster: &str,
    ) -> Result<Self> {
        let mut command = bound_command(&options.program);
        let scheme = options.client_scheme.name();
        command
            .arg(format!("--name={}", options.name))
            .arg(format!("--data-dir={}", options.data_dir.display()))
            .arg(format!("--listen-client-urls={scheme}://127.0.0.1:{client_port}"))
            .arg(format!("--advertise-client-urls={scheme}://127.0.0.1:2379"))
            .arg(format!("--listen-peer-urls={}", options.peer_url(peer_port)))
            .arg(format!("--initial-advertise-peer-urls={advertised_peer}"))
            .arg(format!("--initial-cluster={cluster}"))
            .args(&options.flags)
            .envs(options.environment.iter().map(|(name, value)| (name, value)));
        let what = format!("{} on {}", options.program.display(), options.data_dir.display());
        let process = Process::spawn(command, what, &options.log_path())?;
        Ok(Self { options: options.clone(), process, client_port, peer_port })
    }

    /// Waits until the member is ready to serve clients.
    pub fn wait_ready(&self) -> Result<()> {
        self.process.wait_ready(self.options.start_timeout)
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("{}://{}", self.options.client_scheme.name(), self.endpoint())
    }

    /// The URL on which it listens for peers.
    pub fn peer_url(&self) -> String {
        self.options.peer_url(self.peer_port)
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
        self.process.stop()
    }

    /// Kills the member (SIGKILL) and waits for its exit.
    pub fn kill(self) -> Result<ExitStatus> {
        self.process.kill()
    }
}

/// Starts the members of a new cluster, and waits until all are ready. They are named `m1` and so on, and each has its
/// own folder below `options.data_dir`. With a `count` of 1 this is [`Member::start`].
pub fn start_cluster(options: &Options, count: usize) -> Result<Vec<Member>> {
    if count == 1 {
        return Ok(vec![Member::start(options)?]);
    }
    std::fs::create_dir_all(&options.data_dir).context("make the cluster's folder")?;
    let ports = (0..count).map(|_| reserve_ports()).collect::<Result<Vec<_>>>()?;
    let peer_url = |index: usize| options.peer_url(ports[index].1);
    let entries = (0..count).map(|index| format!("m{}={}", index + 1, peer_url(index)));
    let cluster = entries.collect::<Vec<_>>().join(",");
    let mut members = Vec::new();
    for (index, &ports) in ports.iter().enumerate() {
        let name = format!("m{}", index + 1);
        let data_dir = options.data_dir.join(&name);
        let options = Options { name, data_dir, ..options.clone() };
        members.push(Member::spawn_on(&options, ports, &peer_url(index), &cluster)?);
    }
    members.iter().try_for_each(Member::wait_ready)?;
    Ok(members)
}

/// Reserves a client port and a peer port.
fn reserve_ports() -> Result<(u16, u16)> {
    let reserve = || testenv::reserve_address().context("reserve a port");
    Ok((reserve()?.port(), reserve()?.port()))
}
