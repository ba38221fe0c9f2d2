//! This machine's member, which must be stopped and stay so.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use address::Url;
use automation::recovery::{self, Recovered, Refusal, Source};
use backend::OwnFile;
use bootstrap::{FoundingOptions, RestoreTarget};
use cmdline::{Failure, Flags};
use config::Config;
use ids::ClusterId;
use launch::Installed;
use machine::Member;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use vfs::real::RealDir;

use super::swap::{Owner, Swap};
use super::{peers, report, steps};
use crate::files::{failure, owner_of};
use crate::places::Places;
use crate::recover::resolve;
use crate::{Outcome, lock, print};

/// The kubelet reads its manifests every 20 seconds, and then gives a pod 30 seconds to stop.
const POD_STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// A member that does not run.
pub(super) struct Stopped {
    pub(super) installed: Installed,
    pub(super) swap: Swap,
    /// Its peer ports. A member binds them before it opens any file, so it cannot start, and neither can a second command. The lock of
    /// the database would not be enough: a member that waits to join has no database.
    _ports: Vec<TcpListener>,
    pub(super) runtime: Runtime,
    /// Whether the directory is known to be the member's, whatever it contains.
    is_confirmed: bool,
}

/// The result of a recovery or a restore.
pub(super) struct NewCluster {
    pub(super) id: ClusterId,
    /// The state that it has, such as "revision 12".
    pub(super) state: String,
    pub(super) source: Source,
    pub(super) first_revision: i64,
    /// The members in the backup or the data that it was made from.
    pub(super) old_members: Vec<Member>,
}

/// Finds the member, and says which it is.
pub(super) fn find(flags: &Flags) -> Result<Installed, Failure> {
    if flags.text("write-out") != "simple" {
        return Err(Failure::arguments("this command has only the output format simple"));
    }
    let found = match flags.is_given("settings") {
        true => Installed::read(Path::new(&flags.text("settings"))),
        false => Installed::find(),
    };
    let installed = found.map_err(Failure::error)?;
    let Installed { config, file, .. } = &installed;
    report(
        "Member",
        &format!("{} at {}, from {}", config.name, peer_urls(config).join(","), file.display()),
    )?;
    for doubt in &installed.doubts {
        report("Warning", doubt)?;
    }
    if installed.needs_reload {
        return Err(steps::refused(&installed, &Refusal::StaleUnit));
    }
    let named = flags.text("data-dir");
    if flags.is_given("data-dir") && resolve(Path::new(&named)) != resolve(&config.data_dir) {
        return Err(Failure::arguments(format!(
            "--data-dir is not the member's data directory {}. The member's settings decide the directory. To use other settings, name \
             their file with --settings",
            config.data_dir.display()
        )));
    }
    if config.force_new_cluster {
        return Err(Failure::error(
            "take --force-new-cluster out of the member's settings first: with that flag, every start would remove the other members",
        ));
    }
    Ok(installed)
}

pub(super) fn peer_urls(config: &Config) -> Vec<String> {
    config.initial_advertise_peer_urls.iter().map(Url::to_string).collect()
}

impl Stopped {
    /// Makes sure that the member is stopped, and completes the swap of a command that was killed.
    pub(super) fn claim(installed: Installed, flags: &Flags) -> Result<Self, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::error)?;
        let ports = wait_until_stopped(&installed, flags, &runtime)?;
        let owner = installed.user.as_deref().map(look_up).transpose()?;
        let swap = Swap::new(&installed.config, owner)?;
        let is_confirmed = installed.is_exact || flags.is_given("data-dir");
        let member = Self { installed, swap, _ports: ports, runtime, is_confirmed };
        if !member.config().member_dir().exists() {
            member.check_is_confirmed("has no member's data")?;
        }
        let swap = &member.swap;
        if flags.bool("dry-run") {
            if swap.is_interrupted()? {
                return Err(Failure::error(
                    "an earlier command was interrupted: repeat it without --dry-run",
                ));
            }
        } else if let Some(kept) = swap.resume()? {
            report(
                "Resumed",
                &format!(
                    "an interrupted command, which has moved the earlier data to {}",
                    kept.display()
                ),
            )?;
        }
        Ok(member)
    }

    /// Refuses a directory that has only been read from a file. `content` says why the directory itself is no evidence.
    pub(super) fn check_is_confirmed(&self, content: &str) -> Outcome {
        if self.is_confirmed {
            return Ok(());
        }
        Err(Failure::error(format!(
            "nothing was changed, because {} {content}, and {} does not prove that {} uses it.\nThe member may get another directory at \
             its start, or see other paths than the host. If this is the right directory on this host, name it with --data-dir. If it is \
             not, write the member's settings as ETCD_ variables into a file, with the host's paths, and name that file with --settings.",
            self.config().data_dir.display(),
            self.installed.file.display(),
            self.config().name
        )))
    }

    pub(super) fn refused(&self, refusal: &Refusal) -> Failure {
        steps::refused(&self.installed, refusal)
    }

    pub(super) fn config(&self) -> &Config {
        &self.installed.config
    }

    /// Describes a cluster of only this member. Its token is new, and so are its IDs.
    pub(super) fn founding(&self) -> FoundingOptions {
        let name = self.config().name.clone();
        let members = vec![(name.clone(), peer_urls(self.config()))];
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        FoundingOptions { name, members, cluster_token: format!("recovered-{}", now.as_nanos()) }
    }

    /// Gives the member the data that `write` creates, in place of `old`, and prints the next steps.
    pub(super) fn create_cluster(
        &self,
        old: Option<&recovery::Data>,
        write: impl FnOnce(&RestoreTarget) -> Result<NewCluster, Failure>,
    ) -> Outcome {
        let (cluster, kept) = self.swap.replace(|staging| {
            let cluster = Places::of(&staging.to_string_lossy(), "").create(write)?;
            // The operator's answer and the download may have taken long, and a backup may name further members.
            let mut former_peers = peers::known(self, old, &cluster.old_members);
            let mut responses = peers::ask(self, &former_peers)?;
            if recovery::is_retired(&peer_urls(self.config()), &responses) {
                former_peers = peers::known(self, old, &[]);
                responses.retain(|peer| former_peers.iter().any(|(_, urls)| *urls == peer.urls));
            }
            recovery::check_alone(&responses, None).map_err(|refusal| self.refused(&refusal))?;
            self.warn_of_strangers(&cluster.old_members, &former_peers)?;
            let NewCluster { source, first_revision, .. } = cluster;
            let record =
                serde_json::to_vec(&Recovered::new(old, former_peers, source, first_revision));
            write_own_file(staging, OwnFile::Recovered, &record.map_err(Failure::error)?)?;
            Ok(cluster)
        })?;
        let NewCluster { id, state, .. } = cluster;
        print(&format!(
            "\n{} is now the only member of the new cluster {id}, with the data of {state}.\n",
            self.config().name
        ))?;
        print_kept(kept.as_deref())?;
        self.print_next_steps()
    }

    /// Warns if no member in the backup is at an address of this cluster. Only the restored database shows that.
    fn warn_of_strangers(
        &self,
        in_backup: &[Member],
        former_peers: &[recovery::Address],
    ) -> Outcome {
        let mut known = peer_urls(self.config());
        known.extend(former_peers.iter().flat_map(|(_, urls)| urls.clone()));
        if in_backup.is_empty()
            || in_backup.iter().flat_map(|row| &row.peer_urls).any(|url| known.contains(url))
        {
            return Ok(());
        }
        let members =
            in_backup.iter().map(|row| format!("{} at {}", row.name, row.peer_urls.join(",")));
        let members = Vec::from_iter(members).join(", ");
        report(
            "Warning",
            &format!(
                "the backup is from another cluster, or from other machines. Its members are {members}"
            ),
        )
    }

    /// Prints the steps from a cluster of one to a whole one.
    pub(super) fn print_next_steps(&self) -> Outcome {
        let others = recovery::steps_on_other_machines(&peer_urls(self.config()));
        print(&format!(
            "\nNext, on this machine:\n  {}\nDo not restore or recover the other members. Run these commands on each of the other \
             machines, whether or not it has old data. If the unit or manifest has another name there, change the name:{}\nLast, restart \
             the applications, because they may have cached writes that are lost.\n",
            self.installed.start_command(),
            steps::lines_elsewhere(&self.installed, &others)
        ))
    }
}

/// Writes a file into `member` of the staged data directory.
pub(super) fn write_own_file(staging: &Path, file: OwnFile, content: &[u8]) -> Outcome {
    let write = || {
        let dir = RealDir::create_for_tool(staging.join("member"), Some(owner_of(staging)?))?;
        file.replace(&*dir, content)
    };
    write().map_err(|error| failure("write to", staging.display(), &error))
}

pub(super) fn print_kept(kept: Option<&Path>) -> Outcome {
    let Some(kept) = kept else { return Ok(()) };
    // Files on other volumes stay there.
    let linked = ["member", "member/snap", "member/wal"].map(|part| kept.join(part).read_link());
    let mut places = vec![kept.display().to_string()];
    places.extend(linked.into_iter().flatten().map(|path| path.display().to_string()));
    print(&format!("The member's old data is in {}.\n", places.join(" and ")))
}

fn wait_until_stopped(
    installed: &Installed,
    flags: &Flags,
    runtime: &Runtime,
) -> Result<Vec<TcpListener>, Failure> {
    let timeout = match flags.is_given("timeout") {
        true if flags.duration("timeout").is_zero() => Duration::MAX,
        true => flags.duration("timeout"),
        false if installed.is_pod_being_stopped() => POD_STOP_TIMEOUT,
        false => Duration::ZERO,
    };
    let begun = Instant::now();
    let mut is_reported = false;
    loop {
        if let Some(ports) = runtime.block_on(bind_if_stopped(&installed.config))? {
            return Ok(ports);
        }
        if begun.elapsed() >= timeout {
            return Err(Failure::error(format!(
                "{} is running, or another program has its peer port or its database. Nothing was changed. If `etcdctl doctor` shows \
                 that you need this command, stop the member first:\n  {}",
                installed.config.name,
                installed.stop_command()
            )));
        }
        if !std::mem::replace(&mut is_reported, true) {
            report("Waiting", "until it has stopped")?;
        }
        std::thread::sleep(POLL);
    }
}

/// Binds the member's peer ports. Returns `None` if it runs.
async fn bind_if_stopped(config: &Config) -> Result<Option<Vec<TcpListener>>, Failure> {
    if lock::is_locked(&config.db_path()) {
        return Ok(None);
    }
    let mut ports = Vec::new();
    for url in &config.listen_peer_urls {
        if let Some(path) = url.socket_path() {
            if UnixStream::connect(path).is_ok() {
                return Ok(None);
            }
            continue;
        }
        match inbound::bind_tcp(url.tls_name(), url.port(), inbound::ListenOptions::default()).await
        {
            Ok(port) => ports.push(port),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                return Err(Failure::error(format!(
                    "{} listens on {url}, but this machine does not have that address. If the address is new, first put it into the \
                     member's settings and certificates",
                    config.name
                )));
            }
            Err(error) => return Err(failure("listen on", url, &error)),
        }
    }
    Ok(Some(ports))
}

/// Returns the IDs of a user. It asks `id`, because a static binary cannot use the system's name services.
fn look_up(user: &str) -> Result<Owner, Failure> {
    if let Ok(uid) = user.parse() {
        return Ok(Owner { uid, gid: None });
    }
    let id = |flag| {
        let output = Command::new("id").args([flag, "--", user]).output();
        let output = output.map_err(|error| failure("run", "id", &error))?;
        let number = String::from_utf8_lossy(&output.stdout).trim().parse();
        number.map_err(|_| {
            Failure::error(format!("the member's user {user:?} does not exist: create it first"))
        })
    };
    Ok(Owner { uid: id("-u")?, gid: Some(id("-g")?) })
}
