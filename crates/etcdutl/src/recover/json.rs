//! The report of `recover` for scripts. Ids are hexadecimal strings, as `etcdctl` takes them.

use bootstrap::quorum_loss::{Content, Loss, UncertainWrite};
use ids::{ClusterId, MemberId};
use machine::Member;
use serde_json::{Value, json};

use super::{Report, describe_change};

pub(super) fn render(report: &Report<'_>) -> String {
    let recovery = &report.recovery;
    let (loss, missing) = match &recovery.loss {
        Loss::None if report.options.committed_only && !recovery.uncertain.is_empty() => {
            ("possible", None)
        }
        Loss::None => ("none", None),
        Loss::Possible => ("possible", None),
        Loss::Known(entries) => {
            ("known", Some(json!({ "first": entries.start(), "last": entries.end() })))
        }
    };
    let entries = recovery.entries.iter().map(|(source, entries)| {
        json!({ "directory": report.path(*source), "first": entries.start(), "last": entries.end() })
    });
    let alarms = recovery.alarms.iter().map(|alarm| {
        json!({ "alarm": machine::alarm_name(alarm.alarm), "memberId": MemberId(alarm.member_id).to_string() })
    });
    let commands = match report.is_dry_run() {
        true => vec![report.write_command()],
        false => [vec![report.start_command()], report.add_commands()].concat(),
    };
    // The ids of a dry run would differ from those of the real one.
    let written = recovery.founding.as_ref().filter(|_| !report.is_dry_run());
    let new_cluster = written.map(|founding| {
        json!({
            "clusterId": founding.cluster_id.to_string(),
            "member": report.new_member().map(member),
            "revision": report.new_revision(),
        })
    });
    let backups = report.backups.map(|backups| {
        let later = backups.later(recovery.last_index).map(|(chain, end)| {
            json!({ "chain": chain.to_string(), "index": end.index, "revision": end.revision })
        });
        json!({ "url": backups.url, "later": later })
    });
    let all = json!({
        "dryRun": report.is_dry_run(),
        "clusterId": report.cluster_id.map(|id| ClusterId(id).to_string()),
        "version": recovery.version.major_minor(),
        "members": list(recovery.members.iter().map(member)),
        "directories": list(report.contents.iter().map(directory)),
        "newest": report.path(report.newest),
        "database": recovery.database.map(|source| report.path(source)),
        "entries": list(entries),
        "index": recovery.last_index,
        "revision": recovery.revision,
        "loss": loss,
        "missingEntries": missing,
        "backups": backups,
        "unreadVoters": list(recovery.unread_voters.iter().map(|id| MemberId(*id).to_string().into())),
        "uncertainWrites": list(recovery.uncertain.iter().map(write)),
        "uncertainWritesKept": !report.options.committed_only,
        "alarms": list(alarms),
        "hasV2Content": recovery.has_v2_content,
        "v2ContentRecovered": recovery.is_v2_recovered,
        "newCluster": new_cluster,
        "nextCommands": commands,
    });
    format!("{all}\n")
}

fn directory(content: &Content) -> Value {
    let database = content
        .database
        .map(|(applied, revision)| json!({ "index": applied.index, "revision": revision }));
    let wal = content
        .wal_last
        .map(|last| json!({ "index": last.index, "term": last.term, "commit": content.commit }));
    json!({
        "path": content.path.display().to_string(),
        "memberId": content.member_id.map(|id| MemberId(id).to_string()),
        "database": database,
        "wal": wal,
        "hasReplacedEntries": content.has_replaced_entries,
        "problems": content.problems,
    })
}

fn member(member: &Member) -> Value {
    let Member { id, name, peer_urls, is_learner, .. } = member;
    json!({ "id": MemberId(*id).to_string(), "name": name, "peerURLs": peer_urls, "isLearner": is_learner })
}

fn write(write: &UncertainWrite) -> Value {
    let changes: Vec<String> = write.changes.iter().map(describe_change).collect();
    json!({ "index": write.index, "changes": changes })
}

fn list(values: impl Iterator<Item = Value>) -> Value {
    values.collect()
}
