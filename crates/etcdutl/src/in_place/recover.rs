//! `recover --in-place`: a new cluster from the member's data or from its backups, whichever has more.
//!
//! A store that cannot be compared may have more, and its writes cannot be merged in later. So that stops the command.

use automation::recovery::{self, Choice};
use backup_format::{Catalog, Chain, MemberState, OwnHistory, PlanError, Scope, Target};
use bootstrap::quorum_loss::{Loss, RecoverOptions, Recovery};
use cmdline::{Failure, Flags};

use super::data::{Data, OwnData, own_paths};
use super::growth::{OldCluster, Watch};
use super::member::{self, NewCluster, Stopped, peer_urls};
use super::restore::{Bump, from_archive};
use super::{confirm, peers, report};
use crate::archived::{Access, Archive, RESTORE_RETRY_TIMEOUT, SHORT_RETRY_TIMEOUT};
use crate::recover::backups::History;
use crate::recover::{member_name, resolve, source_paths, text};
use crate::{Invocation, Outcome, print};

/// The backups of the data's cluster.
struct Backups {
    access: Access,
    archive: Archive,
    history: OwnHistory,
    /// The chain that reaches furthest.
    last: Chain,
    /// The same, for the decision.
    facts: recovery::Backups,
}

pub(super) fn recover(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let skips_own_data = flags.bool("skip-own-data");
    if skips_own_data && invocation.arguments.is_empty() {
        return Err(Failure::arguments(
            "--skip-own-data needs another data directory as an argument",
        ));
    }
    let member = Stopped::claim(member::find(flags)?, flags)?;
    let own = OwnData::read(&member, flags, flags.bool("committed-only"))?;
    let others = peers::check_alone(&member, own.facts(), flags)?;
    if !skips_own_data && own.facts().is_some() && !flags.bool("volume-is-lost") {
        check_wal(&member)?;
    }

    if !skips_own_data {
        check_not_bootstrapped_again(&member, &own)?;
    }

    // This is also how a repeated command ends.
    if !skips_own_data
        && let Some(data) = own.usable()
        && data.facts.is_whole_cluster(&peer_urls(member.config()))
        && !is_behind_backups(&member, data, flags)?
    {
        if !invocation.arguments.is_empty() {
            return Err(Failure::error(format!(
                "nothing was changed, because {} is a cluster of one already, and such a cluster cannot take writes from other \
                 directories. To keep this cluster, run:\n  {}\nTo recover again, and lose this cluster's writes, add: --skip-own-data \
                 {}/old-TIME",
                member.config().name,
                member.installed.start_command(),
                member.config().data_dir.display()
            )));
        }
        print(&format!(
            "\nNothing to recover: {} is a cluster of one already, and its data is intact.\n",
            member.config().name
        ))?;
        // The operator has chosen this cluster, and no other runs.
        let mark = member.config().member_dir().join(backend::OwnFile::Superseded.name());
        if mark.exists() && !flags.bool("dry-run") {
            let line = format!(
                "{} has given way to another cluster before. After this command, the member serves again.",
                member.config().name
            );
            confirm(flags, &[line])?;
            std::fs::remove_file(&mark)
                .map_err(|error| crate::files::failure("remove", mark.display(), &error))?;
        }
        return member.print_next_steps();
    }

    let bump = Bump::new(flags, &own)?;
    let data = add_other_directories(&member, own, invocation)?;
    let backups = read_backups(&member, &data, flags)?;
    let choice = recovery::choose(&data.facts, backups.as_ref().map(|backups| backups.facts))
        .map_err(|refusal| member.refused(&refusal))?;
    let Some(backups) = &backups else { return from_data(&member, &data, None, bump, flags) };
    let cluster = OldCluster { history: backups.history.clone(), ..OldCluster::default() };
    let watch = Watch::begin(&member, &backups.access, cluster, others, flags)?;
    watch.wait(&member, flags)?;
    match choice {
        Choice::Backups => from_backups(&member, &data, (backups, &watch), bump, flags),
        Choice::Data => from_data(&member, &data, Some((backups, &watch)), bump, flags),
    }
}

/// A cluster of one is behind its backups if its disk has gone back to an earlier state. One that was just recovered has no backups to
/// compare with, and starting it changes nothing in them, so a failure is no reason to stop.
fn is_behind_backups(member: &Stopped, data: &Data, flags: &Flags) -> Result<bool, Failure> {
    if flags.bool("skip-backups") {
        return Ok(false);
    }
    let why = match find_backups(member, data, flags) {
        Ok(backups) => match recovery::choose(&data.facts, backups.map(|backups| backups.facts)) {
            Ok(choice) => return Ok(choice == Choice::Backups),
            Err(refusal) => refusal.to_string(),
        },
        Err(why) => why.text.unwrap_or_default(),
    };
    report("Backups", &format!("not compared: {why}")).map(|()| false)
}

/// A member that lists only itself, like kubeadm's first node, bootstraps again on an empty disk. If a leader has then told it that its WAL
/// is outdated, its real cluster is elsewhere, although neither its data nor its settings name a peer.
fn check_not_bootstrapped_again(member: &Stopped, own: &OwnData) -> Outcome {
    if own.facts().is_none_or(|data| data.members.len() != 1) || !member.config().has_log() {
        return Ok(());
    }
    let (data, wal) = own_paths(member);
    let dirs = crate::files::member_dirs(&data.to_string_lossy(), &wal.to_string_lossy())?;
    if wal::lost::index(&dirs.wal_parent, &dirs.wal_name).map_err(Failure::error)? == 0 {
        return Ok(());
    }
    Err(Failure::error(
        "nothing was changed, because this member lost its data and started empty, and other members have more data. If those members \
         have no quorum, run the recovery on one of them first. Then make this member join them:\n  etcdutl reset --peer \
         PEER_URL_OF_ANOTHER_MEMBER",
    ))
}

/// Combines the member's data with the directories in the arguments.
fn add_other_directories(
    member: &Stopped,
    own: OwnData,
    invocation: &Invocation<'_>,
) -> Result<Data, Failure> {
    let flags = &invocation.flags;
    let mut paths = source_paths(invocation)?;
    paths.retain(|(data, _)| resolve(data) != resolve(&member.config().data_dir));
    if paths.is_empty() {
        let why = match own {
            OwnData::Usable(data) => return Ok(*data),
            OwnData::Unusable(why) => why.text.unwrap_or_default(),
            OwnData::Missing => {
                "this member has no data. If its volume is not mounted, mount it".to_owned()
            }
        };
        return Err(Failure::error(format!(
            "{why}.\nRun this command on a member that has its data. Only if no member has its data, restore the backups:\n  etcdutl \
             snapshot restore --in-place"
        )));
    }
    if !matches!(own, OwnData::Missing) && !flags.bool("skip-own-data") {
        paths.insert(0, own_paths(member));
    }
    // It holds the key index of a database.
    drop(own);
    let data = Data::read(member, paths, flags, flags.bool("committed-only"))?;
    data.report()?;
    Ok(data)
}

/// Returns `None` if the cluster has no backups, or the operator has chosen to do without them.
fn read_backups(member: &Stopped, data: &Data, flags: &Flags) -> Result<Option<Backups>, Failure> {
    if flags.bool("skip-backups") {
        report("Backups", "not compared, because of --skip-backups")?;
        return Ok(None);
    }
    let backups = find_backups(member, data, flags).map_err(|why| {
        Failure::error(format!(
            "cannot compare the data with the backups: {}\nNothing was changed. The backups may have writes after revision {}, and those \
             writes cannot be merged in later. To go on without the backups, add --skip-backups.",
            why.text.unwrap_or_default(),
            data.recovery.revision
        ))
    })?;
    match &backups {
        Some(Backups { access, last, .. }) => {
            report("Backups", &format!("{} in {}", last.end(), access.url))?
        }
        None => report("Backups", "none, because the member has no --backup-url")?,
    }
    Ok(backups)
}

fn find_backups(member: &Stopped, data: &Data, flags: &Flags) -> Result<Option<Backups>, Failure> {
    let mut histories = Vec::new();
    for content in data.survey.contents() {
        let history = History::read(&content.path, &data.survey);
        histories.extend(
            history
                .map_err(|error| Failure::error(format!("{}: {error}", content.path.display())))?,
        );
    }
    let access =
        match (Access::of_member(&member.installed), histories.iter().find_map(History::store)) {
            (Some(access), _) => access,
            // The settings may have been written anew, without the store.
            (None, Some(url)) => Access::from_flags(url.as_bytes(), flags)?,
            (None, None) => return Ok(None),
        };
    let mut archive = Archive::open_with(&access, flags, SHORT_RETRY_TIMEOUT)?;
    archive.list_logs(Scope::Restore(Target::Latest))?;
    let catalog = &archive.catalog;

    let ends =
        histories.iter().filter_map(|history| Some((&history.own, history.last_chain(catalog)?)));
    let Some((history, last)) = ends.max_by_key(|(_, chain)| chain.end()) else {
        return Err(match catalog.plan(Target::Latest, None) {
            Err(error) if catalog.chains.is_empty() => archive.explain(&error),
            Ok(_) | Err(_) => Failure::error(format!(
                "none in {} is known to be from this member's cluster. To see them: {}",
                access.url, archive.list_command
            )),
        });
    };
    let is_replaced = catalog.current_timeline().is_some_and(|current| current != last.timeline);
    let facts = recovery::Backups {
        end: data.backup_end(last),
        are_replaced: is_replaced
            && !flags.bool("skip-own-data")
            && !flags.bool("discard-later-cluster"),
    };
    if let Some(copy) = catalog.chains.iter().rfind(|chain| history.is_of_copy(catalog, chain)) {
        let text = format!("chain {}, which is from a copy of this cluster", copy.id());
        report("Ignored", &text)?;
    }
    if !facts.are_replaced {
        if facts.end.has_more_than(data.facts.last_index) && !history.is_on_own_side(catalog, last)
        {
            return Err(Failure::error(format!(
                "a copy of this cluster has written to {} too, and may have written chain {}. Find the last chain of this cluster with \
                 `{}`, and restore it with `etcdutl snapshot restore --in-place --chain CHAIN`.",
                access.url,
                last.id(),
                archive.list_command
            )));
        }
        check_nothing_hidden(catalog, history).map_err(|error| archive.explain(&error))?;
    }
    let last = last.clone();
    Ok(Some(Backups { access, archive, history: history.clone(), last, facts }))
}

/// Fails if a damaged or unreadable chain may reach further than the usable ones of this history.
fn check_nothing_hidden(catalog: &Catalog, history: &OwnHistory) -> Result<(), Box<PlanError>> {
    let mut own = catalog.clone();
    own.retain(|manifest| history.shares_timeline(manifest));
    if !own.problems.is_empty() {
        own.plan(Target::Latest, None)?;
    }
    Ok(())
}

fn from_backups(
    member: &Stopped,
    data: &Data,
    (backups, watch): (&Backups, &Watch<'_>),
    bump: Bump,
    flags: &Flags,
) -> Outcome {
    // The download waits longer for the store than the comparison.
    let mut archive = Archive::open_with(&backups.access, flags, RESTORE_RETRY_TIMEOUT)?;
    archive.chain = Some(backups.last.id());
    // The latest state could be that of a copy which continues this chain.
    let target = Target::Index(backups.facts.end.index);
    let plan = archive.plan(target)?.map_err(|error| archive.explain(&error))?;
    let mut lines = vec![format!(
        "{} becomes a new cluster of one, from the backups, which have more writes than the member's data.",
        member.config().name
    )];
    lines.extend(possible_loss(&data.recovery));
    lines.extend(text::warnings(&data.recovery));
    if !confirm(flags, &lines)? {
        return Ok(());
    }
    from_archive(member, Some(&data.facts), (archive, &plan), bump, || watch.check(member, flags))
}

fn from_data(
    member: &Stopped,
    data: &Data,
    backups: Option<(&Backups, &Watch<'_>)>,
    bump: Bump,
    flags: &Flags,
) -> Outcome {
    let (backups, watch) = backups.unzip();
    let recovery = &data.recovery;
    let reason = if backups.is_some() { ", which has all writes of the backups" } else { "" };
    let mut lines = vec![format!(
        "{} becomes a new cluster of one, from the data{reason}.",
        member.config().name
    )];
    if let Loss::Known(entries) = &recovery.loss {
        lines.push(format!(
            "The raft entries {} to {} cannot be read, so their writes are lost.",
            entries.start(),
            entries.end()
        ));
    }
    if data.options.committed_only && !recovery.uncertain.is_empty() {
        lines.push(format!(
            "--committed-only leaves out {} of the last writes, which may be acknowledged.",
            recovery.uncertain.len()
        ));
    }
    lines.extend(possible_loss(recovery));
    lines.extend(text::warnings(recovery));
    if !confirm(flags, &lines)? {
        return Ok(());
    }

    let in_backups = backups.map_or(0, |backups| backups.archive.highest_revision());
    let options = RecoverOptions {
        revision_bump: bump.amount(recovery.revision, in_backups),
        ..data.options.clone()
    };
    // With this, later restores take the new cluster's backups for the current ones.
    let successor = |_, new_revision| {
        let Backups { archive, last, .. } = backups?;
        Some(MemberState::restored_from(&last.manifest, new_revision, &archive.catalog))
    };
    member.create_cluster(Some(&data.facts), |target| {
        let written = data.survey.write(target, &options, successor).map_err(Failure::error)?;
        assert_eq!(
            written.last_index, recovery.last_index,
            "the result is the one that was compared and confirmed"
        );
        let founding = written.founding.expect("a member that was written has a cluster");
        watch.map_or(Ok(()), |watch| watch.check(member, flags))?;
        Ok(NewCluster {
            id: founding.cluster_id,
            state: format!("revision {}", written.revision),
            source: data.facts.end,
            first_revision: written.revision.saturating_add(options.revision_bump),
            old_members: written.members,
        })
    })
}

/// Refuses a database without its WAL, which has the last writes. A file that stands in for a start script may lack the WAL directory.
fn check_wal(member: &Stopped) -> Outcome {
    let config = member.config();
    if config.has_log() {
        return Ok(());
    }
    Err(Failure::error(format!(
        "nothing was changed, because the member has a database, but no WAL in {}. If the member runs with --wal-dir, add ETCD_WAL_DIR \
         to its settings. If its WAL is gone for good, add --volume-is-lost",
        config.wal_path().display()
    )))
}

/// Names the members that may have further writes.
fn possible_loss(recovery: &Recovery) -> Option<String> {
    if recovery.loss == Loss::None {
        return None;
    }
    let mut names =
        Vec::from_iter(recovery.unread_voters.iter().map(|id| member_name(recovery, *id)));
    names.sort();
    let last = names.pop()?;
    let subject = if names.is_empty() {
        format!("{last} has")
    } else {
        format!("{} and {last} have", names.join(", "))
    };
    Some(format!(
        "Later writes that only {subject} are lost.\nIf you can start such a member again, do that instead of this recovery. If only its \
         disk is readable, pass a copy of its data directory as an argument."
    ))
}
