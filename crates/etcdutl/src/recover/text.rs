//! The report of `recover` for an operator: the directories, the result, the possible loss, and the next commands.

use bootstrap::quorum_loss::{Content, Loss, Recovery};
use ids::{ClusterId, MemberId};

use super::{Report, describe_change, member_name};

/// Most uncertain changes that the text lists. JSON has all of them.
const CHANGES_MAX: usize = 30;

pub(super) fn render(report: &Report<'_>) -> String {
    let sections = [
        directories(report),
        result(report),
        missing(report),
        uncertain(report),
        warnings(&report.recovery),
        backups(report),
        next_steps(report),
    ];
    let texts: Vec<String> =
        sections.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n")).collect();
    format!("{}\n", texts.join("\n\n"))
}

fn directories(report: &Report<'_>) -> Vec<String> {
    let recovery = &report.recovery;
    let mut names: Vec<String> = recovery.members.iter().map(|old| report.name(old.id)).collect();
    names.sort();
    let id = report.cluster_id.map(|id| format!(" {}", ClusterId(id))).unwrap_or_default();
    let version = recovery.version.major_minor();
    let row = |content: &Content| {
        let member = content.member_id.map(|id| match report.old_member(id) {
            Some(old) if old.is_learner => format!("{} (learner)", report.name(id)),
            Some(_) => report.name(id),
            None => format!("{} (not a member)", MemberId(id)),
        });
        let database = content
            .database
            .map(|(applied, revision)| format!("entry {}, revision {revision}", applied.index));
        let wal = content.wal_last.map(|last| format!("entry {}, term {}", last.index, last.term));
        let commit = content.wal_last.map(|_| content.commit.to_string());
        let cells = [member, database, wal, commit].map(|cell| cell.unwrap_or_else(|| "-".into()));
        [&[content.path.display().to_string()], &cells[..]].concat()
    };
    let rows: Vec<Vec<String>> = report.contents.iter().map(row).collect();
    let columns = ["directory", "member", "database ends at", "WAL ends at", "commit index"];
    let mut lines = vec![
        format!("Old cluster{id} (etcd {version}) with the members {}", names.join(", ")),
        gotext::format_table(&columns, &rows).trim_end().to_owned(),
    ];
    for content in &report.contents {
        let path = content.path.display();
        lines
            .extend(content.problems.iter().map(|problem| format!("Problem in {path}: {problem}")));
        if content.has_replaced_entries {
            lines.push(format!(
                "The last entries of {path} are left out: a later leader replaced them, so they were never acknowledged."
            ));
        }
    }
    lines
}

fn result(report: &Report<'_>) -> Vec<String> {
    let recovery = &report.recovery;
    let mut lines = vec![
        format!("{} has the most.", report.path(report.newest)),
        format!(
            "The result is revision {}, at entry {}, from:",
            recovery.revision, recovery.last_index
        ),
        match recovery.database {
            Some(source) => format!("  the database of {}", report.path(source)),
            None => "  an empty database, since none is usable".to_owned(),
        },
    ];
    lines.extend(recovery.entries.iter().map(|(source, entries)| {
        let (first, last) = (entries.start(), entries.end());
        format!("  entries {first} to {last} in the WAL of {}", report.path(*source))
    }));
    lines
}

fn missing(report: &Report<'_>) -> Vec<String> {
    let recovery = &report.recovery;
    let mut unread: Vec<String> =
        recovery.unread_voters.iter().map(|id| report.name(*id)).collect();
    unread.sort();
    let advice = format!(
        "There is no complete WAL of {}. If any such directory still exists, even damaged, add it to the command.",
        unread.join(", ")
    );
    let drops_writes = report.options.committed_only && !recovery.uncertain.is_empty();
    let verdict = match &recovery.loss {
        Loss::None if drops_writes => {
            return vec![
                "Acknowledged writes MAY BE MISSING, because of --committed-only.".to_owned(),
            ];
        }
        Loss::None => {
            let verdict =
                "No acknowledged write is missing: each one reached at least one of these WALs.";
            let caveat = "But if members served with damaged databases, transactions since then MAY GET OTHER RESULTS in this replay.";
            return [verdict]
                .into_iter()
                .chain(recovery.database.is_none().then_some(caveat))
                .map(str::to_owned)
                .collect();
        }
        Loss::Possible => format!(
            "Acknowledged writes after revision {} MAY BE MISSING: they can have reached only the other members, and these files \
             cannot show how many there were. A backup with a higher revision would have more.",
            recovery.revision
        ),
        Loss::Known(entries) => format!(
            "Entries {} to {} ARE MISSING, and perhaps later ones: they existed, but were not recovered from these files. A backup \
             with a revision above {} would have more.",
            entries.start(),
            entries.end(),
            recovery.revision
        ),
    };
    [verdict].into_iter().chain((!unread.is_empty()).then_some(advice)).collect()
}

fn uncertain(report: &Report<'_>) -> Vec<String> {
    let writes = &report.recovery.uncertain;
    if writes.is_empty() {
        return Vec::new();
    }
    let count =
        if writes.len() == 1 { "1 write".into() } else { format!("{} writes", writes.len()) };
    let mut lines = vec![match report.options.committed_only {
        true => format!(
            "Left out: {count} not recorded as committed. Clients may have seen them succeed."
        ),
        false => format!(
            "Kept: {count} not recorded as committed. Clients saw them succeed, or got no response. --committed-only leaves them out."
        ),
    }];
    let mut changes = writes
        .iter()
        .flat_map(|write| write.changes.iter().map(move |change| (write.index, change)));
    let shown = changes.by_ref().take(CHANGES_MAX);
    lines.extend(
        shown.map(|(index, change)| format!("  entry {index}: {}", describe_change(change))),
    );
    match changes.count() {
        0 => {}
        more => {
            lines.push(format!("  and {more} more changes: --dry-run --write-out json lists all"))
        }
    }
    lines
}

/// Returns what the new cluster inherits or lacks, apart from its keys.
pub(crate) fn warnings(recovery: &Recovery) -> Vec<String> {
    let alarms = recovery.alarms.iter().map(|alarm| {
        format!(
            "The alarm {} of {} stays active, and blocks writes. Fix its cause, then run: etcdctl alarm disarm",
            machine::alarm_name(alarm.alarm),
            member_name(recovery, alarm.member_id)
        )
    });
    let v2 = "The old cluster has used the v2 API, whose keys and users are NOT recovered: no source has them. Add the directory of another member, or restore a backup.";
    let lacks_v2 = recovery.has_v2_content && !recovery.is_v2_recovered;
    alarms.chain(lacks_v2.then(|| v2.to_owned())).collect()
}

fn backups(report: &Report<'_>) -> Vec<String> {
    let Some(store) = report.backups else { return Vec::new() };
    let (url, revision) = (gotext::shell_quote(&store.url), report.recovery.revision);
    match store.later(report.recovery.last_index) {
        Some((chain, end)) => vec![
            format!(
                "THE BACKUPS HAVE MORE: they reach {end}, at entry {}. To keep those writes, restore the backup INSTEAD of the \
                 steps below, and keep the old directories until that has worked. Begin with:",
                end.index
            ),
            format!(
                "  etcdutl snapshot restore {url} --chain {chain} --to-index {} --dry-run",
                end.index
            ),
        ],
        None if matches!(report.recovery.loss, Loss::None) => Vec::new(),
        None if store.is_compared() => vec![format!("The backups in {url} have no later writes.")],
        None => vec![
            format!(
                "First look at this cluster's backups. If they reach beyond revision {revision}, restore them instead:"
            ),
            format!("  etcdutl snapshot list {url}"),
        ],
    }
}

fn next_steps(report: &Report<'_>) -> Vec<String> {
    if report.is_dry_run() {
        let line = "This was a dry run: nothing was written. To write the new cluster's first member, run:";
        return vec![line.to_owned(), format!("  {}", report.write_command())];
    }
    let mut lines = Vec::new();
    if let Some((founding, member)) = report.recovery.founding.as_ref().zip(report.new_member()) {
        lines.push(format!(
            "Wrote {}: member {} at {}, alone in the new cluster {}.",
            report.flags.text("data-dir"),
            member.name,
            member.peer_urls.join(","),
            founding.cluster_id
        ));
    }
    if report.options.revision_bump > 0 {
        lines.push(format!(
            "It starts at revision {}. Earlier revisions count as compacted, so watchers read their keys again.",
            report.new_revision()
        ));
    }
    lines.extend([
        "\nNext:".to_owned(),
        "1. Keep all old members stopped, including lost ones that come back: they would serve the old data.".to_owned(),
        "2. Start the new member with its usual URLs and TLS settings, and with:".to_owned(),
        format!("     {}", report.start_command()),
    ]);
    let commands = report.add_commands();
    if !commands.is_empty() {
        let step = "3. Add the other members one at a time. Move their old data aside. Start each with an EMPTY data directory and the printed settings before you add the next:";
        lines.push(step.to_owned());
        lines.extend(commands.iter().map(|command| format!("     {command}")));
    }
    lines
}
