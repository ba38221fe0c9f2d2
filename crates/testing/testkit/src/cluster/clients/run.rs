//! A cluster with its applications, from the start through the event to the cells.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::Config;
use super::applications::{Access, Application, Report, Watch};
use super::cells::{Cell, Timeline};
use super::endpoints::Routes;
use super::events::Event;
use super::judgement::CALL_TIMEOUT;
use super::operator::Operator;
use super::rows::{self, Library, Login, Row};
use crate::cluster::members::{self, HEALTHY_TIMEOUT};
use crate::cluster::{Cluster, Environment, Setup};
use crate::process;

/// Interval at which a condition is checked.
const POLL: Duration = Duration::from_millis(250);

/// Time for the libraries to connect to the other members, once the relays are open.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Calls count until this long after the event, so that errors which outlast the event show.
const AFTERMATH: Duration = Duration::from_secs(3);

/// Longest wait for the last writes and for renewals. After 30 s without a server, gRPC may wait 22 s more before it connects again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(25);

/// Clients of the crowd. At 85 ms for each login, one core needs longer for all of them than a lease lasts.
const CROWD: usize = 200;

/// Clients of the crowd that start at the same time.
const CROWD_BATCH: usize = 4;

/// Limits the clusters whose applications start at the same time. With all of them on two cores, their setup could time out.
static STARTS: Semaphore = Semaphore::const_new(3);

/// The role of a cluster in a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Subject,
    Control,
    /// A control whose affected members are stopped instead of getting the fault.
    StoppedControl,
}

/// Identifies a cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) event: Event,
    pub(super) login: Login,
    pub(super) side: Side,
}

/// A cluster whose applications run. Dropping it kills all processes, the applications first.
#[derive(Debug)]
pub(super) struct Run {
    plan: Plan,
    config: Config,
    applications: Vec<(Row, Application)>,
    /// Further clients, which are not judged.
    crowd: Vec<Application>,
    /// The task that writes the busy key.
    writer: JoinSet<()>,
    routes: Routes,
    operator: Operator,
    cluster: Cluster,
}

impl Run {
    /// Starts the members and the applications, and returns when the event can begin.
    pub(super) async fn start(setup: Setup, config: Config, plan: Plan) -> Result<Self> {
        let mut cluster = start_cluster(&setup, &config, plan).await?;
        cluster.move_leader(plan.event.leader()).await?;
        let operator = Operator::new(&cluster);
        if plan.login != Login::None {
            operator.add_users().await?;
            if plan.event != Event::AuthEnable {
                operator.enable_auth().await?;
            }
            // The faulty member must know the users before an application logs in there.
            operator.lend_token(&mut cluster).await?;
            cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        }
        let mut run = Self {
            plan,
            config,
            applications: Vec::new(),
            crowd: Vec::new(),
            writer: JoinSet::new(),
            routes: Routes::new(&cluster, plan.event.client_latency())?,
            operator,
            cluster,
        };
        run.start_applications().await?;
        run.operator.compact().await?;
        if plan.event == Event::Crowd {
            run.start_crowd().await?;
        }
        Ok(run)
    }

    pub(super) fn plan(&self) -> Plan {
        self.plan
    }

    /// Applies the event, and returns the cells in the order of the rows.
    pub(super) async fn observe(&mut self) -> Result<Vec<Cell>> {
        let event = self.plan.event;
        sleep(CONNECT_TIME).await;
        // A busy machine may have caused an election while the applications started.
        self.operator.lend_token(&mut self.cluster).await?;
        self.cluster.move_leader(event.leader()).await?;
        self.applications.iter().try_for_each(|(_, application)| check_intact(application))?;

        let start = Instant::now();
        if self.plan.side == Side::StoppedControl {
            event.stop_affected(&mut self.cluster, &self.operator).await?;
        } else {
            event.apply(&mut self.cluster, &self.operator).await?;
        }
        let calls_end = Instant::now() + AFTERMATH;

        self.operator.lend_token(&mut self.cluster).await?;
        self.cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        let last_value = self.write_quiet_keys().await?;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let lost_leases = self.find_lost_leases(deadline).await?;
        while !self.have_watches_settled(last_value) && Instant::now() < deadline {
            sleep(POLL).await;
        }
        if self.config.checks_latency {
            sleep_until((calls_end + CALL_TIMEOUT + POLL).into()).await;
        }

        let writes = self.operator.busy_writes();
        let races_with_no_leader = event.races_with_no_leader();
        let timeline = Timeline { start, calls_end, writes, last_value, races_with_no_leader };
        let mut cells = Vec::new();
        for (row, application) in &self.applications {
            let expects_every_event = row.library.reports_every_event();
            let mut cell = Cell::new(&application.reports(), &timeline, expects_every_event);
            if lost_leases.contains(row) {
                cell.lose_lease("it was not renewed after the event");
            }
            cells.push(cell);
        }
        Ok(cells)
    }

    /// Kills all processes, and deletes the data directories. The logs stay.
    pub(super) fn end(self) -> Result<()> {
        let nodes = self.cluster.nodes();
        let folders: Vec<PathBuf> = nodes.iter().map(|node| node.data_dir().to_owned()).collect();
        drop(self);
        folders.iter().try_for_each(std::fs::remove_dir_all).context("delete a data directory")
    }

    /// Starts the applications, and waits until each of their watches has delivered an event. Opens their relays.
    async fn start_applications(&mut self) -> Result<()> {
        let _turn = STARTS.acquire().await?;
        let folder = self.cluster.folder();
        let rows = rows::select(&self.config, self.plan.event, self.plan.login);
        for (number, row) in rows.into_iter().enumerate() {
            let urls = self.routes.add(row, folder).await?;
            let access = self.access(urls);
            let application = Application::start(&self.config, row, number, &access, folder)?;
            self.applications.push((row, application));
        }
        self.writer.spawn(self.operator.clone().write_busy_key());
        let deadline = Instant::now() + testenv::TIMEOUT;
        let mut is_starting = true;
        while is_starting {
            // A watch may begin after any write, so the write is repeated.
            self.write_quiet_keys().await?;
            sleep(POLL).await;
            is_starting = false;
            for (row, application) in &self.applications {
                if application.has_its_streams() {
                    self.routes.open_relays(*row).await?;
                } else {
                    check_starting(application, deadline)?;
                    is_starting = true;
                }
            }
        }
        // The compaction must not overtake a watch that is still behind.
        let value = self.write_quiet_keys().await?;
        for (_, application) in &self.applications {
            while !Watch::BOTH.iter().all(|watch| application.has_seen(*watch, value)) {
                check_starting(application, deadline)?;
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Starts watchers that log in again for each stream, and confines the members to one core.
    ///
    /// If the members end these streams, the logins delay the renewals of the rows' leases. The watches are not behind the compaction,
    /// so they can resume.
    async fn start_crowd(&mut self) -> Result<()> {
        let key = "app/crowd";
        let revision = self.operator.put(key, "1").await?;
        let urls: Vec<&str> =
            self.cluster.nodes().iter().map(|node| node.client_url.as_str()).collect();
        let access = self.access(urls.join(","));
        // Each client logs in twice when it starts.
        let deadline = Instant::now() + 3 * testenv::TIMEOUT;
        loop {
            // etcd refuses some new watches, because a member may not know a token yet that another member has just made.
            self.crowd.retain(|watcher| !watcher.has_lost(Watch::Quiet));
            let watching =
                self.crowd.iter().filter(|watcher| watcher.has_seen(Watch::Quiet, 1)).count();
            if watching == CROWD {
                break;
            }
            ensure!(Instant::now() < deadline, "only {watching} clients of the crowd have started");
            while self.crowd.len() < CROWD.min(watching + CROWD_BATCH) {
                let log = self.cluster.folder().join("crowd.log");
                let watcher = Application::start_watcher(&self.config, &access, key, revision, log);
                self.crowd.push(watcher?);
            }
            sleep(POLL / 5).await;
        }
        // The subject and the control get different cores, if there are two.
        let status = std::fs::read_to_string("/proc/self/status")?;
        let cores = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let mut cores = cores.context("no list of cores")?.trim().split([',', '-']);
        let core = if self.plan.side == Side::Subject { cores.next() } else { cores.next_back() };
        let core = core.context("an empty list of cores")?;
        for node in self.cluster.nodes() {
            let pid = node.pid().context("a member does not run")?.to_string();
            let arguments = ["--all-tasks", "--cpu-list", "--pid", core, &pid];
            process::output(Command::new("taskset").args(arguments)).await?;
        }
        Ok(())
    }

    fn access(&self, urls: String) -> Access {
        let ca = (self.plan.event == Event::Certificates).then(|| self.cluster.server_ca());
        Access { urls, login: self.plan.login, ca }
    }

    async fn write_quiet_keys(&self) -> Result<u64> {
        let applications = self.applications.iter();
        let keys: Vec<String> = applications.map(|(_, running)| running.key("quiet")).collect();
        self.operator.write_quiet_keys(&keys).await
    }

    /// Waits until each lease was renewed or is gone, and returns the rows whose leases were not renewed.
    ///
    /// The key alone says too little: a lease outlives its last renewal, and a new leader extends all leases.
    async fn find_lost_leases(&self, deadline: Instant) -> Result<Vec<Row>> {
        let mut lost = Vec::new();
        // Each lease that is still in doubt, with the latest time at which it expires without a renewal.
        let mut waiting: Vec<(Row, &Application, Option<Instant>)> = Vec::new();
        for (row, application) in &self.applications {
            if row.library != Library::Etcdctl {
                waiting.push((*row, application, None));
            }
        }
        while !waiting.is_empty() {
            for (row, application, expiry) in std::mem::take(&mut waiting) {
                let has_given_up = application
                    .has_reported(|report| matches!(report, Report::LostLease(_) | Report::Exited));
                let asked_at = Instant::now();
                let seconds = self.operator.time_to_live(&application.key("lease")).await?;
                let Some(left) = seconds.map(Duration::from_secs) else {
                    lost.push(row);
                    continue;
                };
                let expiry = expiry.unwrap_or(Instant::now() + left + Duration::from_secs(1));
                if asked_at + left > expiry {
                    continue;
                }
                if has_given_up || asked_at > deadline {
                    lost.push(row);
                } else {
                    waiting.push((row, application, Some(expiry)));
                }
            }
            sleep(POLL).await;
        }
        Ok(lost)
    }

    /// Returns true if each watch has delivered the last value or is known to be lost.
    fn have_watches_settled(&self, last_value: u64) -> bool {
        self.applications.iter().all(|(_, application)| {
            let has_settled =
                |watch| application.has_seen(watch, last_value) || application.has_lost(watch);
            Watch::BOTH.into_iter().all(has_settled)
        })
    }
}

async fn start_cluster(setup: &Setup, config: &Config, plan: Plan) -> Result<Cluster> {
    let kind = if plan.side == Side::Subject { &config.subject } else { &config.control };
    let mut members = members::Config { is_proxied: true, ..setup.members(vec![kind.clone(); 3]) };
    // Only the crowd tests what logins cost. Elsewhere, those at etcd would make the applications' setup time out.
    if plan.event != Event::Crowd {
        members.flags.push("--bcrypt-cost=4".to_owned());
    }
    if plan.login == Login::Jwt {
        std::fs::create_dir_all(&setup.folder)?;
        let key = setup.folder.join("jwt.key");
        std::fs::write(&key, "the key with which all members sign their tokens")?;
        let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
        members.flags.push(flag);
    }
    if plan.event == Event::Certificates {
        return Cluster::start_with_server_certificate(members).await;
    }
    let has_sync_delays = plan.event.stalls_disks();
    Cluster::start_in(members, Environment { has_sync_delays, ..Environment::default() }).await
}

fn check_starting(application: &Application, deadline: Instant) -> Result<()> {
    let log = application.log_path().display();
    ensure!(Instant::now() < deadline, "an application does not become ready; see {log}");
    check_intact(application)
}

/// Fails if an application has lost something before the event. In a control, that would excuse the same loss of the subject.
fn check_intact(application: &Application) -> Result<()> {
    let log = application.log_path().display();
    for (_, report) in application.reports().iter() {
        let is_loss =
            matches!(report, Report::LostWatch(..) | Report::LostLease(_) | Report::Exited);
        ensure!(!is_loss, "an application reports {report:?} before the event; see {log}");
    }
    Ok(())
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = match self.side {
            Side::Subject => "retcd",
            Side::Control => "etcd",
            Side::StoppedControl => "etcd-stopped",
        };
        write!(f, "{side}-login-{}", rows::name(&self.login))
    }
}
