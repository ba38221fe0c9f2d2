//! Runs the steps of one row on one member, and measures them.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use prost::Message as _;
use proto::etcdserverpb as pb;
use testkit::member::{Member, Options, Ports};
use tokio::task::JoinSet;

use super::requests::{Call, HttpCall, Input};
use super::rows::{Counted, Row, Step};
use crate::access::Access;
use crate::gateway::Gateway;
use crate::grpc::{self, Connection, Outgoing};
use crate::process::{self, PeakMemory, Processes, ThreadTimes};

/// Calls at a time.
const CLIENTS: usize = 8;
/// A tool is repeated until it has used this much CPU time, because the kernel reports that in ticks of 10 ms.
const TOOL_SECONDS_MIN: f64 = 0.4;
const TOOL_RUNS_MAX: u32 = 100;
/// A member commits its database 100 ms after a burst of writes. That work belongs to the preparation.
const COMMIT_WAIT: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Etcd,
    Retcd,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) cpu_seconds: f64,
    pub(super) peak_mib: f64,
}

pub(super) struct Session<'a> {
    row: &'a Row,
    side: Side,
    folder: PathBuf,
    input: Input,
    options: Options,
    ports: Ports,
    /// `None` while it is stopped.
    member: Option<Member>,
    /// The gRPC proxy or the gateway, with the reservation of its address.
    proxy: Option<(Child, Ports)>,
    /// The open watch streams, and the number of their events so far.
    streams: Vec<Outgoing>,
    events: Rc<Cell<usize>>,
    memory: PeakMemory,
    /// The number of tools that have run.
    runs: u32,
}

/// A process that is killed when it is dropped.
struct Child(std::process::Child);

impl Drop for Child {
    fn drop(&mut self) {
        // Both fail only if it has been waited for.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl<'a> Session<'a> {
    pub(super) fn start(
        row: &'a Row,
        server: &Path,
        side: Side,
        folder: &Path,
        input: Input,
    ) -> Result<Self> {
        let folder = std::path::absolute(folder)?;
        let mut options = Options::new(server, &folder.join("data")).with(row.flags);
        if side == Side::Retcd {
            options = options.with(&[&format!("--emulated-version={}", row.version)]);
        }
        let mut session = Self {
            row,
            side,
            folder,
            input,
            options,
            ports: Ports::reserve()?,
            member: None,
            proxy: None,
            streams: Vec::new(),
            events: Rc::default(),
            memory: PeakMemory::start(Vec::new()),
            runs: 0,
        };
        session.start_member()?;
        session.proxy = match row.counted {
            Counted::Proxy => Some(session.start_proxy("grpc-proxy")?),
            Counted::Gateway => Some(session.start_proxy("gateway")?),
            Counted::Member | Counted::Restart | Counted::Tool => None,
        };
        Ok(session)
    }

    fn start_member(&mut self) -> Result<()> {
        let member = Member::spawn_at(&self.options, &self.ports)?;
        self.memory.set_pids(vec![member.pid()]);
        member.wait_ready()?;
        self.member = Some(member);
        Ok(())
    }

    fn start_proxy(&self, kind: &str) -> Result<(Child, Ports)> {
        let ports = Ports::reserve()?;
        let (own, member) = (ports.client().to_string(), self.ports.client().to_string());
        let mut command = Command::new(&self.options.program);
        command.args([kind, "start", "--listen-addr", &own, "--endpoints", &member]);
        command.current_dir(&self.folder).stderr(Stdio::null());
        let child = Child(testenv::Spawner::global().spawn(command)?);
        crate::wait_for_answer(&own, TIMEOUT)?;
        Ok((child, ports))
    }

    fn address(&self) -> String {
        self.proxy.as_ref().map_or(&self.ports, |(_, ports)| ports).client().to_string()
    }

    fn server_pid(&self) -> Result<u32> {
        let of_proxy = self.proxy.as_ref().map(|(child, _)| child.0.id());
        of_proxy.or(self.member.as_ref().map(Member::pid)).context("the member is stopped")
    }

    pub(super) async fn measure(mut self) -> Result<Cost> {
        self.run_all(&self.row.prepare).await?;
        if matches!(self.row.counted, Counted::Member) && !self.row.prepare.is_empty() {
            tokio::time::sleep(COMMIT_WAIT).await;
        }
        let (work, children) = (&self.row.work, process::children_seconds()?);
        self.memory = PeakMemory::start(Vec::new());
        let cpu_seconds = match self.row.counted {
            Counted::Tool => {
                let mut runs = 0;
                while runs < TOOL_RUNS_MAX
                    && process::children_seconds()? - children < TOOL_SECONDS_MIN
                {
                    self.run_all(work).await?;
                    runs += 1;
                }
                (process::children_seconds()? - children) / f64::from(runs)
            }
            Counted::Restart => {
                let used = |pid| Processes::new(&[pid]).sample().map(|sample| sample.cpu_seconds);
                let before = used(self.server_pid()?)?;
                self.run_all(work).await?;
                process::children_seconds()? - children - before + used(self.server_pid()?)?
            }
            Counted::Member | Counted::Proxy | Counted::Gateway => {
                let pid = self.server_pid()?;
                self.memory.set_pids(vec![pid]);
                let before = ThreadTimes::of(pid)?;
                self.run_all(work).await?;
                ThreadTimes::of(pid)?.seconds_since(&before)
            }
        };
        let peak_mib = self.memory.peak_mib();
        self.member.map(Member::kill).transpose()?;
        Ok(Cost { cpu_seconds, peak_mib })
    }

    async fn run_all(&mut self, steps: &[Step]) -> Result<()> {
        for step in steps {
            tokio::time::timeout(TIMEOUT, self.run(*step))
                .await
                .context("a step has timed out")??;
        }
        Ok(())
    }

    async fn run(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Calls(calls) => call_all(self.connect().await?, calls(&mut self.input)).await,
            Step::Http(calls) => request_all(self.address(), calls(&mut self.input)).await,
            Step::KeepAlives => self.keep_alive().await,
            Step::Watch(watches) => {
                let watches = watches(&mut self.input);
                self.watch(watches).await
            }
            Step::Events(count) => {
                while self.events.get() < count(self.input.size) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Ok(())
            }
            Step::Tool(line) => self.tool(line),
            Step::ToolInstead { ours, etcd } => {
                self.tool(if self.side == Side::Retcd { ours } else { etcd })
            }
            Step::Stop => self.member.take().context("no member runs")?.stop().map(drop),
            Step::Start => self.start_member(),
        }
    }

    async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.address(), &Access::default()).await
    }

    /// Renews all leases on one stream, as a client does that holds them.
    async fn keep_alive(&self) -> Result<()> {
        let connection = self.connect().await?;
        let request = |id| grpc::frame(&pb::LeaseKeepAliveRequest { id });
        let (mut outgoing, mut incoming) =
            connection.stream(&connection.method(grpc::LEASE_KEEP_ALIVE), request(1)).await?;
        // etcd's proxy answers a second request for a lease only after a third of the TTL.
        for id in self.input.ids().skip(1) {
            outgoing.send(request(id))?;
        }
        for _ in self.input.ids() {
            incoming.next().await?.context("the stream has ended")?;
        }
        Ok(())
    }

    /// Creates the watches on one stream, and then counts their events in the background.
    async fn watch(&mut self, watches: Vec<pb::WatchCreateRequest>) -> Result<()> {
        let connection = self.connect().await?;
        let mut requests = watches.into_iter().map(grpc::frame_watch);
        let first = requests.next().context("no watch")?;
        let (mut outgoing, mut incoming) =
            connection.stream(&connection.method(grpc::WATCH), first).await?;
        let events = Rc::clone(&self.events);
        let mut next = async move || -> Result<bool> {
            let response =
                pb::WatchResponse::decode(incoming.next().await?.context("no response")?)?;
            ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
            events.set(events.get() + response.events.len());
            Ok(response.created)
        };
        loop {
            while !next().await? {}
            let Some(request) = requests.next() else { break };
            outgoing.send(request)?;
        }
        self.streams.push(outgoing);
        // After an error, the step that waits for the events times out.
        tokio::task::spawn_local(async move { while next().await.is_ok() {} });
        Ok(())
    }

    /// Runs `etcdctl` or `etcdutl`. In its words, `{run}` is a new number each time, and `{filled}` the revision after the first keys.
    fn tool(&mut self, line: &str) -> Result<()> {
        self.runs += 1;
        let line = line.replace("{run}", &self.runs.to_string());
        let line = line.replace("{filled}", &self.input.filled_revision().to_string());
        let (line, output) = line.split_once(" >").unwrap_or((&line, "/dev/null"));
        let mut words = line.split(' ');
        let mut command =
            Command::new(self.options.program.with_file_name(words.next().unwrap_or_default()));
        command.args(words).current_dir(&self.folder).env("ETCDCTL_ENDPOINTS", self.address());
        command.env("ETCDCTL_COMMAND_TIMEOUT", "5m");
        let errors = self.folder.join("errors");
        command.stdout(std::fs::File::create(self.folder.join(output))?);
        let mut child = Child(command.stderr(std::fs::File::create(&errors)?).spawn()?);
        self.memory.set_pids(vec![child.0.id()]);
        let begun = Instant::now();
        let status = loop {
            if let Some(status) = child.0.try_wait()? {
                break status;
            }
            ensure!(begun.elapsed() < TIMEOUT, "`{line}` does not end");
            // This takes a sample. A short run ends between the usual ones.
            self.memory.peak_mib();
            std::thread::sleep(Duration::from_micros(500));
        };
        ensure!(status.success(), "`{line}` has failed: {}", std::fs::read_to_string(errors)?);
        Ok(())
    }
}

async fn call_all(connection: Connection, calls: Vec<Call>) -> Result<()> {
    let calls = Rc::new(RefCell::new(calls.into_iter()));
    in_parallel(|| {
        let (connection, calls) = (connection.clone(), Rc::clone(&calls));
        async move {
            let next = || calls.borrow_mut().next();
            while let Some(Call { path, framed }) = next() {
                let pending = connection.send(&connection.method(path), framed).await?;
                pending.response().await.context(path)?.finish().await.context(path)?;
            }
            Ok(())
        }
    })
    .await
}

async fn request_all(address: String, calls: Vec<HttpCall>) -> Result<()> {
    let calls = Rc::new(RefCell::new(calls.into_iter()));
    in_parallel(|| {
        let (address, calls) = (address.clone(), Rc::clone(&calls));
        async move {
            let (mut connection, next) =
                (Gateway::open(&address).await?, || calls.borrow_mut().next());
            while let Some(HttpCall { method, path, body }) = next() {
                connection.request(method, &path, body).await?;
            }
            Ok(())
        }
    })
    .await
}

async fn in_parallel<F: Future<Output = Result<()>> + 'static>(
    client: impl Fn() -> F,
) -> Result<()> {
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn_local(client());
    }
    clients.join_all().await.into_iter().collect()
}
