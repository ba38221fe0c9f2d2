//! The attacked member and its four ports. The test starts it on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use testenv::Process;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::ANSWER_LIMIT;
use super::gauge::Gauge;
use crate::member::Identity;
use crate::process::{log_path, timed_output};
use crate::programs::Programs;

/// Length of the idle check. Below [`IDLE_SHARE`] of a core the member counts as idle, because the client continues meanwhile.
const IDLE_SPAN: Duration = Duration::from_secs(1);
const IDLE_SHARE: f64 = 0.25;

/// A port of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// Clients, without TLS.
    Plain,
    /// Clients, with TLS.
    Tls,
    /// Peers, without TLS.
    Peer,
    /// Peers, with TLS.
    PeerTls,
}

impl Port {
    pub(super) const ALL: [Self; 4] = [Self::Plain, Self::Tls, Self::Peer, Self::PeerTls];
}

/// Settings of a member beyond the common ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// Additional flags, placed last.
    pub(crate) flags: Vec<String>,
    /// Additional environment variables.
    pub(crate) environment: Vec<(String, String)>,
    /// Text before the address in the advertised URLs: empty, or `user:password@`.
    pub(crate) user_info: String,
}

/// A running member.
#[derive(Debug)]
pub(crate) struct Victim {
    process: Process,
    data_dir: PathBuf,
    log: PathBuf,
    etcdctl: PathBuf,
    ports: [u16; 4],
    /// The original limit of descriptors, while an attack has lowered it.
    descriptors: Mutex<Option<Rlimit>>,
}

impl Victim {
    /// Starts a member with its data below `folder`, and waits until it is ready.
    pub(crate) fn start(programs: &Programs, folder: &Path, extras: &Extras) -> Result<Self> {
        let mut ports = [0; 4];
        for port in &mut ports {
            *port = testenv::reserve_address().context("reserve a port")?.port();
        }
        let data_dir = folder.join("data");
        let [plain, tls, peer, peer_tls] = ports.map(|port| format!("127.0.0.1:{port}"));
        let user_info = &extras.user_info;
        let identity = Identity {
            name: "m1",
            data_dir: &data_dir,
            listen_client_urls: &format!("http://{plain},https://{tls}"),
            client_urls: &format!("http://{user_info}{plain}"),
            listen_peer_urls: &format!("http://{peer},https://{peer_tls}"),
            peer_urls: &format!("http://{user_info}{peer}"),
            initial_cluster: &format!("m1=http://{user_info}{peer}"),
        };
        let mut command = Command::new(&programs.etcd);
        command
            .args(identity.flags())
            .args(["--auto-tls", "--peer-auto-tls"])
            .args(&extras.flags)
            .envs(extras.environment.iter().map(|(name, value)| (name, value)));
        let log = log_path(&data_dir);
        let process = Process::spawn(command, programs.etcd.display().to_string(), &log)?;
        process.wait_ready(testenv::TIMEOUT)?;
        let etcdctl = programs.etcdctl.clone();
        Ok(Self { process, data_dir, log, etcdctl, ports, descriptors: Mutex::new(None) })
    }

    /// The address of a port.
    pub(crate) fn address(&self, port: Port) -> SocketAddr {
        let index = Port::ALL.iter().position(|known| *known == port).unwrap_or_default();
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[index]))
    }

    /// Opens a TCP connection to a port.
    pub(crate) async fn connect(&self, port: Port) -> Result<TcpStream> {
        let address = self.address(port);
        TcpStream::connect(address).await.with_context(|| format!("connect to {port:?}"))
    }

    /// Reads how much memory, CPU time and so on the member uses.
    ///
    /// # Errors
    /// The member has exited.
    pub(super) fn gauge(&self) -> Result<Gauge> {
        self.process.check_running()?;
        Gauge::read(self.process.pid(), &self.log)
    }

    /// The last lines of the member's log.
    pub(crate) fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Fails if the log has a line above level `warn`.
    pub(super) fn check_no_errors(&self) -> Result<()> {
        let complaints = self.process.complaints();
        let error = complaints.iter().find(|line| !line.contains("\"level\":\"warn\""));
        ensure!(error.is_none(), "the member logged an error: {error:?}");
        Ok(())
    }

    /// The member's data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The file with everything that the member has printed.
    pub(crate) fn log_path(&self) -> &Path {
        &self.log
    }

    /// Stops the member and waits until it has exited.
    pub(crate) fn stop(self) -> Result<ExitStatus> {
        Ok(self.process.stop()?)
    }

    /// Puts a key through the TLS port.
    pub(super) async fn put_over_tls(&self) -> Result<()> {
        let mut command = Command::new(&self.etcdctl);
        command
            .args(["--insecure-skip-tls-verify", "--insecure-transport=false"])
            .arg(format!("--endpoints=https://{}", self.address(Port::Tls)))
            // Just below the 10 s after which the member ends the silent handshakes of an attack.
            .args(["--dial-timeout=9s", "--command-timeout=9s"])
            .args(["put", "well/behaved/tls", "x"]);
        let output = timed_output(&mut command).await.context("run etcdctl")?;
        ensure!(output.status.success(), "over TLS: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Checks that the peer port answers a request.
    pub(super) async fn check_peer_port(&self) -> Result<()> {
        let asked = async {
            let mut socket = self.connect(Port::Peer).await?;
            socket
                .write_all(b"GET /version HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
                .await?;
            let mut answer = String::new();
            socket.read_to_string(&mut answer).await?;
            ensure!(answer.starts_with("HTTP/1.1 200"), "the peer port answers {answer:?}");
            Ok(())
        };
        tokio::time::timeout(ANSWER_LIMIT, asked).await.context("the peer port does not answer")?
    }

    /// Checks that the member does not busy-wait while it is out of descriptors.
    pub(super) async fn check_idle(&self) -> Result<()> {
        let (before, begun) = (self.gauge()?, Instant::now());
        tokio::time::sleep(IDLE_SPAN).await;
        let cpu = self.gauge()?.cpu.saturating_sub(before.cpu);
        let share = cpu.as_secs_f64() / begun.elapsed().as_secs_f64();
        ensure!(share < IDLE_SHARE, "the member computes {share:.2} of the time");
        Ok(())
    }

    /// Lowers the member's limit, so that it can open only `left` more descriptors.
    pub(super) fn lower_descriptor_limit(&self, left: u64) -> Result<()> {
        let open = self.gauge()?.descriptors;
        let pid = Pid::from_raw(i32::try_from(self.process.pid())?);
        let limit = rustix::process::getrlimit(Resource::Nofile);
        let low = Rlimit { current: Some(open + left), maximum: limit.maximum };
        let before = prlimit(pid, Resource::Nofile, low).context("lower its limit")?;
        *lock(&self.descriptors) = Some(before);
        Ok(())
    }

    /// Restores the limit that [`Self::lower_descriptor_limit`] has lowered.
    pub(super) fn restore_descriptor_limit(&self) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.process.pid())?);
        if let Some(limit) = lock(&self.descriptors).take() {
            prlimit(pid, Resource::Nofile, limit).context("raise its limit again")?;
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
