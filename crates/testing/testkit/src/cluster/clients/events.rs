//! The columns of the table: faults and routine changes, and how each is applied to a cluster.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::operator::Operator;
use super::rows::{Library, Login, Row};
use crate::cluster::members::HEALTHY_TIMEOUT;
use crate::cluster::proxy::Link;
use crate::cluster::{Cluster, SyncDelays};

/// The member that gets the fault, and at which all streams begin.
pub(super) const FAULTY: usize = 0;

/// The other members. The first one leads, unless the fault is the leader's.
pub(super) const OTHERS: [usize; 2] = [1, 2];

/// Long enough for a member to notice that it is stuck, and well within a lease.
const SHORT: Duration = Duration::from_secs(4);

/// Twice the applications' leases.
const LONG: Duration = Duration::from_secs(30);

/// Time that the applications get after a routine change, and between two restarts.
const PAUSE: Duration = Duration::from_secs(2);

/// Bytes per second of the slow link. A heartbeat waits for one buffer of the proxy, which takes a quarter of a second at this rate.
const SLOW_RATE: u32 = 256 * 1024;

/// The lag of the slow link. A member is stuck from 7 s on.
const SLOW_LAG: Duration = Duration::from_secs(9);

/// Size of the values that fill the slow link.
const BALLAST_BYTES: u32 = 32 * 1024;

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A fault of 4 s.
    Short(Fault),
    /// A fault of 30 s.
    Long(Fault),
    /// The quorum is lost for 4 s, while a crowd of further clients watches with a password.
    Crowd,
    /// The members are restarted one by one.
    RollingRestart,
    /// `auth enable`, while the applications already have their password.
    AuthEnable,
    /// `user passwd` for the applications' user, with the same password.
    SamePassword,
    /// Other users and roles are added and changed.
    OtherUsers,
    /// The same while a follower is cut off for 4 s, so that streams may resume between two changes.
    OtherUsersAndCut,
    /// The members' server certificate is renewed.
    Certificates,
}

/// A fault that lasts for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    FollowerCut,
    LeaderCut,
    /// The link between the leader and a follower is cut.
    LinkCut,
    /// A follower's disk stalls.
    DiskStall,
    AllDisksStall,
    /// All links are cut.
    LostQuorum,
    /// The leader's entries reach a follower late, and its heartbeats in time.
    SlowLink,
}

impl Event {
    /// All columns, in the order of the table.
    pub fn all() -> Vec<Self> {
        let faults = [
            Fault::FollowerCut,
            Fault::LeaderCut,
            Fault::LinkCut,
            Fault::DiskStall,
            Fault::AllDisksStall,
            Fault::LostQuorum,
        ];
        let mut all = Vec::new();
        for fault in faults {
            all.extend([Self::Short(fault), Self::Long(fault)]);
        }
        all.extend([Self::Long(Fault::SlowLink), Self::Crowd, Self::RollingRestart]);
        all.extend([Self::AuthEnable, Self::SamePassword, Self::OtherUsers]);
        all.extend([Self::OtherUsersAndCut, Self::Certificates]);
        all
    }

    /// Parses the name of a column.
    pub fn parse(name: &str) -> Result<Self> {
        Self::all().into_iter().find(|event| event.to_string() == name).with_context(|| {
            let names: Vec<String> = Self::all().iter().map(Self::to_string).collect();
            format!("the events are {}", names.join(", "))
        })
    }

    /// Returns true if the column has this row.
    pub(super) fn concerns(self, row: Row) -> bool {
        match self {
            Self::Short(_) | Self::Long(_) | Self::RollingRestart | Self::Certificates => true,
            // The other libraries cannot have a password while authentication is off, so they lose their access on any server.
            Self::AuthEnable => {
                let may_log_in_later =
                    matches!(row.library, Library::Go | Library::Etcdctl | Library::Patroni);
                row.login != Login::None && may_log_in_later
            }
            Self::SamePassword | Self::OtherUsers => row.login != Login::None,
            // With JWTs, clients that make calls log in after every change. Their logins would starve those of the watches.
            Self::OtherUsersAndCut => row.login != Login::None && row.library == Library::Etcdctl,
            Self::Crowd => row.login == Login::Password,
        }
    }

    /// The event's fault and its duration.
    fn fault(self) -> Option<(Fault, Duration)> {
        match self {
            Self::Short(fault) => Some((fault, SHORT)),
            Self::Long(fault) => Some((fault, LONG)),
            Self::Crowd => Some((Fault::LostQuorum, SHORT)),
            Self::OtherUsersAndCut => Some((Fault::FollowerCut, SHORT)),
            Self::RollingRestart
            | Self::AuthEnable
            | Self::SamePassword
            | Self::OtherUsers
            | Self::Certificates => None,
        }
    }

    /// The member that leads when the event begins.
    pub(super) fn leader(self) -> usize {
        if matches!(self.fault(), Some((Fault::LeaderCut, _))) { FAULTY } else { OTHERS[0] }
    }

    pub(super) fn stalls_disks(self) -> bool {
        matches!(self.fault(), Some((Fault::DiskStall | Fault::AllDisksStall, _)))
    }

    /// The time that a request takes from a client with three endpoints to the members without the fault.
    ///
    /// On loopback, a user hardly ever changes between a client's login and its next request. This latency is longer than the pause
    /// between two changes, so a JWT is always old when a watch resumes with it.
    pub(super) fn client_latency(self) -> Duration {
        if self == Self::OtherUsersAndCut { Duration::from_secs(1) } else { Duration::ZERO }
    }

    /// Returns true if chance decides whether etcd ends the watches that require a leader.
    pub(super) fn races_with_no_leader(self) -> bool {
        matches!(self.fault(), Some((_, SHORT))) && !self.stalls_disks()
    }

    /// Applies the event, and returns when it is over.
    pub(super) async fn apply(self, cluster: &mut Cluster, operator: &Operator) -> Result<()> {
        match self {
            Self::Short(fault) => return fault.apply(cluster, operator, SHORT).await,
            Self::Long(fault) => return fault.apply(cluster, operator, LONG).await,
            Self::Crowd => return Fault::LostQuorum.apply(cluster, operator, SHORT).await,
            Self::RollingRestart => return restart_all(cluster, operator).await,
            Self::AuthEnable => operator.enable_auth().await?,
            Self::SamePassword => operator.set_same_password().await?,
            Self::OtherUsers => operator.change_other_users(SHORT).await?,
            Self::OtherUsersAndCut => {
                let cut = Fault::FollowerCut.apply(cluster, operator, SHORT);
                tokio::try_join!(cut, operator.change_other_users(3 * SHORT))?;
            }
            Self::Certificates => cluster.renew_server_certificate()?,
        }
        sleep(PAUSE).await;
        Ok(())
    }

    /// Returns true if the event has a second control, which gets [`Self::stop_affected`].
    ///
    /// After `auth enable`, etcd goes on sending events to streams without a user. To end that, its operator has to restart the members.
    pub(super) fn has_stopped_control(self) -> bool {
        matches!(self, Self::Long(_) | Self::AuthEnable)
    }

    /// Kills the members that the event would affect, and starts them again after the fault's duration.
    pub(super) async fn stop_affected(
        self,
        cluster: &mut Cluster,
        operator: &Operator,
    ) -> Result<()> {
        if self == Self::AuthEnable {
            operator.enable_auth().await?;
            // All streams are at this member.
            cluster.kill_node(FAULTY)?;
            return cluster.start_node(FAULTY);
        }
        let (fault, duration) = self.fault().context("the event is not a fault")?;
        for member in fault.affected() {
            cluster.kill_node(member)?;
        }
        sleep(duration).await;
        fault.affected().into_iter().try_for_each(|member| cluster.start_node(member))
    }
}

impl Fault {
    /// The members that cannot serve their clients during the fault.
    fn affected(self) -> Vec<usize> {
        match self {
            Self::AllDisksStall | Self::LostQuorum => vec![FAULTY, OTHERS[0], OTHERS[1]],
            Self::FollowerCut
            | Self::LeaderCut
            | Self::LinkCut
            | Self::DiskStall
            | Self::SlowLink => vec![FAULTY],
        }
    }

    async fn apply(self, cluster: &Cluster, operator: &Operator, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        let proxy = cluster.proxy().context("the cluster has no proxy")?;
        // A firewall that drops packets has this effect: connections stay open, and TCP delivers the data afterwards.
        let cut = |a, b| proxy.set_both(a, b, Link::Stall);
        let delay_syncs = |delay| {
            let delays = SyncDelays { wal: delay, database: delay };
            self.affected().into_iter().try_for_each(|member| cluster.delay_syncs(member, delays))
        };
        match self {
            Self::FollowerCut | Self::LeaderCut => {
                cut(FAULTY, OTHERS[0]);
                cut(FAULTY, OTHERS[1]);
            }
            Self::LinkCut => cut(FAULTY, OTHERS[0]),
            Self::LostQuorum => {
                cut(FAULTY, OTHERS[0]);
                cut(FAULTY, OTHERS[1]);
                cut(OTHERS[0], OTHERS[1]);
            }
            Self::DiskStall | Self::AllDisksStall => {
                delay_syncs(Duration::MAX)?;
                sleep_until(end).await;
                delay_syncs(Duration::ZERO)?;
            }
            Self::SlowLink => {
                proxy.set(OTHERS[0], FAULTY, Link::Limit(SLOW_RATE));
                fill_slow_link(operator, end).await?;
            }
        }
        sleep_until(end).await;
        proxy.heal();
        Ok(())
    }
}

/// Writes as much as the slow link carries in [`SLOW_LAG`], and then keeps to the link's rate until `end`.
async fn fill_slow_link(operator: &Operator, end: Instant) -> Result<()> {
    let time_per_value = Duration::from_secs(1) * BALLAST_BYTES / SLOW_RATE;
    let mut link_is_free_at = Instant::now();
    // One write at a time would be slower than the link on a busy machine.
    let mut writes = JoinSet::new();
    while Instant::now() < end {
        let operator = operator.clone();
        writes.spawn(
            async move { operator.put("ballast", vec![b'x'; BALLAST_BYTES as usize]).await },
        );
        link_is_free_at += time_per_value;
        sleep_until(link_is_free_at - SLOW_LAG).await;
    }
    while let Some(write) = writes.try_join_next() {
        write??;
    }
    Ok(())
}

async fn restart_all(cluster: &mut Cluster, operator: &Operator) -> Result<()> {
    for member in cluster.members() {
        cluster.stop_node(member).await?;
        cluster.start_node(member)?;
        operator.lend_token(cluster).await?;
        cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        sleep(PAUSE).await;
    }
    Ok(())
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short(fault) => write!(f, "{fault}-{}s", SHORT.as_secs()),
            Self::Long(fault) => write!(f, "{fault}-{}s", LONG.as_secs()),
            Self::Crowd => f.write_str("lost-quorum-with-crowd"),
            Self::RollingRestart => f.write_str("rolling-restart"),
            Self::AuthEnable => f.write_str("auth-enable"),
            Self::SamePassword => f.write_str("same-password"),
            Self::OtherUsers => f.write_str("other-users"),
            Self::OtherUsersAndCut => f.write_str("other-users-and-cut"),
            Self::Certificates => f.write_str("certificates"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FollowerCut => "follower-cut",
            Self::LeaderCut => "leader-cut",
            Self::LinkCut => "link-cut",
            Self::DiskStall => "disk-stall",
            Self::AllDisksStall => "all-disks-stall",
            Self::LostQuorum => "lost-quorum",
            Self::SlowLink => "slow-link",
        })
    }
}
