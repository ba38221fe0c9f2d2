//! `reset`: moves the member's data aside, so that it joins the running cluster under a new ID.
//!
//! The command finds a cluster that works without this member, and [`recovery::plan_reset`] decides. It does not change the cluster. It
//! leaves a [`Guard`] in the data directory, and the member's next start does the rest.

use std::collections::BTreeMap;

use automation::join::{self, Found, Joiner, JoinerStatus, Peer, Reply, Wait};
use automation::recovery::{
    self, Guard, LaterWrites, Program, ResetOptions, ResetPlan, Settings, Step, Working,
};
use backend::OwnFile;
use cmdline::{Failure, Flags};
use config::{ClusterState, Url};
use gotext::format_bytes;
use ids::ClusterId;
use machine::Member;

use super::data::OwnData;
use super::member::{self, Stopped, peer_urls, print_kept, write_own_file};
use super::{confirm, peers, program, report, steps};
use crate::{Invocation, Outcome, print};

pub(crate) const HELP: &str = "\
Moves the data of this machine's member to DATA_DIR/old-TIME. At its next start, the member joins the running cluster under a new ID,
also without --auto-join. If it lacks the credentials for that, or runs etcd, this command prints the steps that add it.

Use it on the other members after 'recover --in-place' or 'snapshot restore --in-place', and on a member
whose data is damaged or lost. Stop the member first.

It refuses unless the other members have a quorum without this one, and a later revision or a restore that has left this one out.
It deletes nothing.";

/// The space that a new member needs besides its database: two WAL files, and its reserve.
const ROOM_BYTES: u64 = 200 << 20;

pub(crate) fn reset(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let member = Stopped::claim(member::find(flags)?, flags)?;
    // A member stores its commit index late, so the entries above it may be acknowledged writes.
    let own = OwnData::read(&member, flags, false)?;
    let peers = ask_peers(&member, &own, flags)?;
    peers::report_all(&peers)?;
    let working = find_working(&member, &peers)?;
    report("Cluster", &format!("{} has a quorum without this member", ClusterId(working.id)))?;

    let settings = settings(&member);
    let options = ResetOptions {
        joins_by_hand: flags.bool("join-by-hand"),
        skips_revision_check: flags.bool("skip-revision-check"),
    };
    let plan_for = |working| {
        recovery::plan_reset(&settings, own.facts(), working, options)
            .map_err(|refusal| member.refused(&refusal))
    };
    let plan = plan_for(&working)?;
    if settings.program != Program::Retcd
        && plan.obstacle.is_some()
        && member.swap.keeps_wal_inside()?
    {
        return Err(Failure::error(format!(
            "nothing was changed, because the old WAL would have to stay inside {0}, and etcd deletes everything in that directory when \
             it creates a WAL. Move the WAL files to a subdirectory of {0}, and set --wal-dir to the subdirectory.",
            member.config().wal_path().display()
        )));
    }
    if !confirm(flags, &describe(&member, &own, &working, &plan))? {
        return Ok(());
    }
    // The answer may have taken long.
    let working = confirm_quorum(&member, &working.members)?.map_err(Failure::error)?;
    let plan = plan_for(&working)?;

    let file = match plan.guard {
        Guard::Join => OwnFile::Join,
        Guard::AddByHand => OwnFile::Reset,
    };
    let list = format!("{}\n", plan.others);
    let ((), kept) =
        member.swap.replace(|staging| write_own_file(staging, file, list.as_bytes()))?;
    print(&format!("\n{} is now empty.\n", settings.name))?;
    print_kept(kept.as_deref())?;
    print_next_steps(&member, &settings, &plan)
}

fn settings(member: &Stopped) -> Settings {
    let config = member.config();
    Settings {
        name: config.name.clone(),
        peer_urls: peer_urls(config),
        initial_cluster: join_client::addresses(&config.initial_cluster),
        is_state_existing: config.initial_cluster_state == ClusterState::Existing,
        has_auto_join: config.auto_join.is_some(),
        program: program::identify(&member.installed.runs, member.swap.owner()),
    }
}

fn ask_peers(member: &Stopped, own: &OwnData, flags: &Flags) -> Result<Vec<Peer>, Failure> {
    if !flags.is_given("peer") {
        return peers::ask(member, &peers::known(member, own.facts(), &[]));
    }
    let urls = Url::parse_list(&flags.text("peer"))
        .map_err(|error| Failure::arguments(format!("--peer: {error}")))?;
    let urls = urls.iter().map(Url::to_string).collect();
    let named = peers::ask(member, &[("the member".to_owned(), urls)])?;
    match named.as_slice() {
        [] => Err(Failure::error(
            "--peer is this member itself. Run this command on the other machines",
        )),
        [Peer { reply: Reply::Running { members, .. }, .. }] => {
            peers::ask(member, &recovery::addresses(members))
        }
        _ => Ok(named),
    }
}

/// Returns the only cluster among the peers that has a quorum. Old members that still run without one do not matter.
fn find_working(member: &Stopped, peers: &[Peer]) -> Result<Working, Failure> {
    let clusters = BTreeMap::from_iter(peers.iter().filter_map(recovery::cluster_of));
    let mut working = Vec::new();
    let mut reasons = String::new();
    for (id, members) in clusters {
        let runs = |row: &Member| {
            let is_in_cluster =
                |peer| recovery::cluster_of(peer).is_some_and(|(other, _)| other == id);
            peers.iter().any(|peer| peer.name == row.name && is_in_cluster(peer))
        };
        let reason = match confirm_quorum(member, members)? {
            Ok(found) => {
                working.push(found);
                continue;
            }
            Err(Wait::NoQuorum(error)) if recovery::is_quorum(members, runs) => format!(
                "a majority of its members runs, but this machine cannot read from them ({error}). Check their client URLs. If they \
                 require a client certificate, set --client-cert-file and --client-key-file in this member's settings"
            ),
            Err(wait) => wait.to_string(),
        };
        reasons.push_str(&format!("Cluster {}: {reason}.\n", ClusterId(id)));
    }
    if working.len() > 1 {
        let line = |cluster: &Working| {
            let (name, urls) = recovery::addresses(&cluster.members).into_iter().next()?;
            Some(format!(
                "\n  --peer {}   # {name}, in cluster {}",
                urls.join(","),
                ClusterId(cluster.id)
            ))
        };
        let lines = String::from_iter(working.iter().filter_map(line));
        return Err(Failure::error(format!(
            "nothing was changed, because several clusters have a quorum. Name the cluster that has the right data:{lines}"
        )));
    }
    working.pop().ok_or_else(|| {
        Failure::error(format!(
            "nothing was changed, because no cluster is known to work without this member, which may have the only copy of the \
             data.\n{reasons}After a recovery or a restore on another machine, start the member there first. If that member is not \
             listed above, name its peer URL with --peer."
        ))
    })
}

/// Makes the checks that the member will make when it joins these members, and a linearizable read.
fn confirm_quorum(member: &Stopped, members: &[Member]) -> Result<Result<Working, Wait>, Failure> {
    let config = member.config();
    let mut list = recovery::addresses(members);
    list.retain(|(name, _)| *name != config.name);
    let joiner = Joiner {
        status: JoinerStatus {
            name: config.name.clone(),
            first: config.name.clone(),
            token: config.initial_cluster_token.clone(),
            process: 0,
            has_old_data: false,
        },
        peer_urls: peer_urls(config),
        may_bootstrap: false,
        learners_max: config.max_learners,
        predecessor_cluster: None,
    };
    let cluster = match join::survey(&joiner, &peers::ask(member, &list)?) {
        Ok(Found::Cluster(cluster)) => cluster,
        Ok(Found::NoCluster) | Err(Wait::BootstrapForbidden) => {
            return Ok(Err(Wait::NoQuorum("no other member answers".to_owned())));
        }
        Err(wait) => return Ok(Err(wait)),
    };
    let quorum =
        peers::with_requests(member, async |requests| requests.confirm_quorum(&cluster).await)?;
    Ok(quorum.map(|quorum| Working {
        id: cluster.id,
        members: members.to_vec(),
        statuses: cluster.statuses,
        revision: quorum.revision,
        may_join: quorum.may_join,
    }))
}

/// Returns the lines of the plan.
fn describe(member: &Stopped, own: &OwnData, working: &Working, plan: &ResetPlan) -> Vec<String> {
    let name = &member.config().name;
    if matches!(own, OwnData::Missing) {
        return vec![format!("{name} is prepared to join that cluster.")];
    }
    let mut lines =
        vec![format!("The data of {name} is moved aside, so that it can join that cluster.")];
    let finding = match plan.later_writes {
        LaterWrites::No => None,
        LaterWrites::Possible(revision) => Some(format!(
            "This data is at revision {revision}, and may have later writes than the state that the cluster was made from."
        )),
        LaterWrites::Yes => Some(
            "THIS DATA HAS LATER WRITES than the state that the cluster was made from.".to_owned(),
        ),
    };
    lines.extend(finding.map(|finding| {
        format!(
            "{finding}\nAfter a restore to an earlier time, such writes are expected, and you can continue. If you need those later \
             writes, stop all members, and run `etcdutl recover --in-place --discard-later-cluster` on this member instead. You then \
             lose the writes of the new cluster."
        )
    }));
    lines.extend(describe_lack_of_room(member, working));
    lines
}

/// Warns if the volume cannot hold the old data and a new copy.
fn describe_lack_of_room(member: &Stopped, working: &Working) -> Option<String> {
    let config = member.config();
    let volume = rustix::fs::statvfs(config.member_dir()).ok()?;
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    let own = || Some(config.db_path().metadata().ok()?.len());
    let database = working.statuses.iter().map(|status| status.db_bytes).max().or_else(own)?;
    let needed = database.saturating_add(ROOM_BYTES);
    (free < needed).then(|| {
        format!(
            "THERE MAY BE NO ROOM FOR A NEW COPY: the volume has {} of free space, and the member needs about {}. Before you start the \
             member, move the old data to another volume, or delete it if the cluster has all your data.",
            format_bytes(free),
            format_bytes(needed)
        )
    })
}

fn print_next_steps(member: &Stopped, settings: &Settings, plan: &ResetPlan) -> Outcome {
    let lines = |steps: &[Step]| steps::lines(&member.installed, steps);
    let namesake = plan.predecessor.as_ref().filter(|other| other.peer_urls != settings.peer_urls);
    if let Some(obstacle) = plan.obstacle {
        if let Some(namesake) = namesake {
            print(&format!(
                "\nThe cluster has another {} at {}, which step 1 removes. Go on only if that machine is gone.\n",
                namesake.name,
                namesake.peer_urls.join(",")
            ))?;
        }
        let is_local = |step: &Step| matches!(step, Step::ReloadSettings | Step::Start);
        let mut groups =
            plan.steps.chunk_by(|one, next| is_local(one) == is_local(next)).map(lines);
        let [before, start, after] = [(); 3].map(|()| groups.next().unwrap_or_default());
        return print(&format!(
            "\nThe member has to be added by hand, because {obstacle}. Finish these steps before you reset the next member.\n1. On a \
             machine where etcdctl reaches the cluster as root:{before}\n2. On this machine:{start}\n3. When the member has started, on \
             the machine of step 1:{after}\n"
        ));
    }
    // The member removes its predecessor only at its own URL.
    if let Some(predecessor) = namesake {
        print(&format!(
            "\nThe cluster still has {} at {}. If that machine is gone, remove it on a running member:{}\n",
            predecessor.name,
            predecessor.peer_urls.join(","),
            lines(&[Step::RemoveMember(predecessor.id)])
        ))?;
    }
    if settings.program == Program::Unknown {
        print(
            "\nThe settings do not show the member's program. If the program is the original etcd, or a retcd that is too old, repeat \
             this command with --join-by-hand before you start the member.\n",
        )?;
    }
    print(&format!("\nNext, start the member. It joins by itself:{}\n", lines(&plan.steps)))
}
