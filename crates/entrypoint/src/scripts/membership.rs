//! `prestop.sh` and `preupgrade.sh`: the two ways in which Bitnami's chart removes members.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::run;
use super::settings::{Settings, split_url};
use crate::member::CONFIG_FILE;

/// Time in which `prestop.sh` repeats a refused removal: members refuse for 5 s after a peer has connected. The member must still
/// stop within the pod's grace period of 30 s.
const REMOVAL_LIMIT: Duration = Duration::from_secs(12);
const REMOVAL_PAUSE: Duration = Duration::from_millis(500);

/// Time for which the first pod keeps voting, so that pods that stop with it can remove their members.
const FIRST_POD_DELAY: Duration = Duration::from_secs(7);

/// `prestop.sh`. The chart runs it whenever a pod stops, so a member that would not join again stays in the cluster. Otherwise a
/// rolling update would remove all members.
pub(crate) fn pre_stop() -> Result<()> {
    let settings = Settings::from_environment()?;
    if let Some(reason) = reason_to_stay(&settings) {
        eprintln!("entrypoint: this member stays in the cluster: {reason}");
        return Ok(());
    }
    let name = settings.get("ETCD_NAME").context("ETCD_NAME is not set")?;
    // Scaling down also restarts the pods that stay. If the first one left too, the last member could be in a deleted pod.
    if settings.pod(0).is_some_and(|(first, _)| first == name) {
        eprintln!("entrypoint: this member stays in the cluster: scaling down keeps the first pod");
        std::thread::sleep(FIRST_POD_DELAY);
        return Ok(());
    }
    let mut list = settings.etcdctl_for_own_member();
    list.args(["member", "list"]).stdin(Stdio::null()).stderr(Stdio::inherit());
    let list = list.output().context("run etcdctl")?;
    ensure!(list.status.success(), "cannot list the members, so this member stays in the cluster");
    let Some((id, others)) = plan_removal(&String::from_utf8_lossy(&list.stdout), name) else {
        eprintln!("entrypoint: nothing to remove: {name} is the last voter, or not a member");
        return Ok(());
    };
    let deadline = Instant::now() + REMOVAL_LIMIT;
    loop {
        let mut remove = settings.etcdctl(&others);
        let output = remove.args(["member", "remove", &id]).output().context("run etcdctl")?;
        let said = String::from_utf8_lossy(&output.stderr);
        // An earlier attempt may have succeeded without a response.
        if output.status.success() || said.contains("member not found") {
            eprintln!("entrypoint: removed {name} from the cluster");
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!("cannot remove {name}: {}", said.lines().last().unwrap_or("etcdctl failed"));
        }
        std::thread::sleep(REMOVAL_PAUSE);
    }
}

fn reason_to_stay(settings: &Settings) -> Option<&'static str> {
    if settings.is_yes("ETCD_DISABLE_PRESTOP") {
        Some("ETCD_DISABLE_PRESTOP is set")
    } else if !joins_again(settings) {
        Some(
            "it would not join again without ETCD_AUTO_JOIN=true and ETCD_AUTO_JOIN_AFTER_REMOVAL=true",
        )
    } else if settings.get("ETCD_CONFIG_FILE").or(settings.get("ETCD_CFG_CONFIG_FILE")).is_some()
        || Path::new("/").join(CONFIG_FILE).is_file()
    {
        Some(
            "it may not join again, because ETCD_AUTO_JOIN has no effect next to a configuration file",
        )
    } else {
        None
    }
}

/// Returns whether a removed member joins again at its next start.
fn joins_again(settings: &Settings) -> bool {
    settings.is_true("ETCD_AUTO_JOIN") && settings.is_true("ETCD_AUTO_JOIN_AFTER_REMOVAL")
}

/// Finds a member's ID and the endpoints of the other voters in the output of `member list`. `None` if either is missing.
fn plan_removal(list: &str, name: &str) -> Option<(String, String)> {
    let (mut own, mut others) = (None, Vec::new());
    for line in list.lines() {
        let columns: Vec<&str> = line.split(", ").collect();
        match columns[..] {
            [id, _, member, ..] if member == name => own = Some(id.to_owned()),
            [_, "started", _, _, client_urls, "false"] => others.push(client_urls),
            _ => {}
        }
    }
    Some((own.filter(|_| !others.is_empty())?, others.join(",")))
}

/// `preupgrade.sh`.
pub(crate) fn pre_upgrade() -> Result<()> {
    let settings = Settings::from_environment()?;
    let (keep, endpoints) = members_to_keep(&settings)?;
    if let Some(delay) = settings.get("ETCD_PREUPGRADE_START_DELAY") {
        let seconds = delay.trim_end_matches('s').parse().with_context(|| {
            format!("ETCD_PREUPGRADE_START_DELAY is {delay:?}, not a number of seconds")
        })?;
        std::thread::sleep(Duration::from_secs(seconds));
    }
    let mut shrink = settings.etcdctl(&endpoints);
    shrink.args(["member", "shrink", &format!("--keep={keep}")]);
    if !joins_again(&settings) {
        return run(&mut shrink);
    }
    // The kubelet restarts a removed member with the old member list, so it would be a voter again when Helm deletes its pod.
    shrink.args(["--dry-run", "--write-out=json"]).stderr(Stdio::inherit());
    let plan = shrink.output().context("run etcdctl")?;
    ensure!(plan.status.success(), "etcdctl failed: {}", plan.status);
    ensure!(
        !removes_members(&plan.stdout)?,
        "the surplus members would join again: remove ETCD_AUTO_JOIN_AFTER_REMOVAL in one upgrade, and scale down in the next"
    );
    Ok(())
}

/// Reads the JSON events of a dry run of `member shrink`.
fn removes_members(plan: &[u8]) -> Result<bool> {
    let events = serde_json::Deserializer::from_slice(plan).into_iter::<serde_json::Value>();
    let events = events.collect::<Result<Vec<_>, _>>().context("read the plan of etcdctl")?;
    ensure!(!events.is_empty(), "etcdctl printed no plan");
    Ok(events.iter().any(|event| event["event"] == "remove"))
}

/// Returns the members of the new release, and their endpoints.
fn members_to_keep(settings: &Settings) -> Result<(String, String)> {
    let members: Vec<&str> = settings.list("ETCD_INITIAL_CLUSTER").collect();
    if members.is_empty() {
        // The chart leaves the variable out for a single replica.
        return settings.pod(0).context("set ETCD_INITIAL_CLUSTER to the members that stay");
    }
    let endpoint = |member: &&str| {
        let peer_url = member.split_once('=').map_or(*member, |(_, url)| url);
        settings.endpoint_at(split_url(peer_url).0)
    };
    Ok((members.join(","), members.iter().map(endpoint).collect::<Vec<_>>().join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preupgrade_looks_for_removals_among_all_events() {
        let removes = |plan: &str| removes_members(plan.as_bytes()).ok();
        assert_eq!(removes(r#"{"event":"disarm"} {"event":"done"}"#), Some(false));
        assert_eq!(removes(r#"{"event":"remove"} {"event":"done"}"#), Some(true));
        assert_eq!([removes(""), removes("Done.")], [None; 2]);
    }

    #[test]
    fn prestop_removes_only_a_member_that_joins_again() {
        let stays = |text: &str| reason_to_stay(&Settings::parse(text)).is_some();
        let joins = "ETCD_AUTO_JOIN=true ETCD_AUTO_JOIN_AFTER_REMOVAL=true";
        assert!(!stays(joins));
        assert!(stays("ETCD_ON_K8S=yes") && stays("ETCD_AUTO_JOIN=true"));
        assert!(stays(&joins.replace("true", "yes")), "etcd ignores this value");
        assert!(stays(&format!("{joins} ETCD_DISABLE_PRESTOP=yes")));
        assert!(stays(&format!("{joins} ETCD_CONFIG_FILE=/etcd.yaml")));
    }

    #[test]
    fn prestop_never_removes_the_last_voter() {
        let list = "a, started, kv-1, http://a:2, http://a:1, false\n\
                    b, started, kv-10, http://b:2, http://b:1, true\n\
                    c, unstarted, , http://c:2, , false\n";
        assert_eq!(plan_removal(list, "kv-1"), None);
        assert_eq!(plan_removal(list, "kv-2"), None);
        assert_eq!(plan_removal(list, "kv-10"), Some(("b".to_owned(), "http://a:1".to_owned())));
    }

    #[test]
    fn preupgrade_keeps_the_members_of_the_new_release() {
        let keep = |text: &str| members_to_keep(&Settings::parse(text)).ok();
        let members = "a=https://a.d:2380,b=https://[::1]:2380";
        assert_eq!(
            keep(&format!("ETCD_INITIAL_CLUSTER={members}")),
            Some((members.to_owned(), "http://a.d:2379,http://[::1]:2379".to_owned()))
        );
        assert_eq!(keep("MY_STS_NAME=kv ETCD_CLUSTER_DOMAIN=d").unwrap().0, "kv-0");
        assert_eq!(keep(""), None);
    }
}
