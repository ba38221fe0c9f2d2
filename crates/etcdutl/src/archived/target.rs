//! The flags that choose a point in the archive, and the plan for it.

use backup_format::{Encoding, Plan, PlanError, Target};
use cmdline::join;
use cmdline::{Failure, Flag, Flags, Kind, flag};
use serde_json::json;

use super::list::point_json;
use super::{Access, Archive, CALLER, RESTORE_RETRY_TIMEOUT, STORE_FLAGS, time};
use crate::log::{self, text};
use crate::output::Format;

const TARGET_FLAGS: [Flag; 3] = [
    flag(
        "to-index",
        Kind::Uint,
        "0",
        "restore up to this raft index, as an earlier restore printed it; needs --chain",
    ),
    flag("to-revision", Kind::Uint, "0", "restore the state at this revision"),
    flag(
        "to-time",
        Kind::Text,
        "",
        "restore the state at this time, such as '2026-01-31 14:05 UTC' or '10 minutes ago'",
    ),
];

const PLAN_FLAGS: [Flag; 2] = [
    flag(
        "allow-earlier",
        Kind::Bool,
        "false",
        "if the backups do not cover --to-time, take the last state before it",
    ),
    flag("dry-run", Kind::Bool, "false", "print the plan, and write nothing"),
];

/// The flags of [`open_and_plan`].
pub(super) const POINT_FLAGS: [Flag; 13] =
    join(&join::<5>(&TARGET_FLAGS, &PLAN_FLAGS), &STORE_FLAGS);

/// Lists the store, and plans the restore of the point that the flags choose.
pub(super) fn open_and_plan(url: &[u8], flags: &Flags) -> Result<(Archive, Plan), Failure> {
    let (archive, plan) = plan_for_flags(&Access::from_flags(url, flags)?, flags)?;
    archive.check_key(&plan)?;
    Ok((archive, plan))
}

/// Like [`open_and_plan`], but needs no private key.
///
/// `--allow-earlier` replaces a time that no chain covers with the last state before it, if only one timeline can be meant. For example, it
/// restores 10:00 for 10:05 if the log ends at 10:00. It overrides no other refusal, such as damage or a conflict of clocks.
pub(crate) fn plan_for_flags(access: &Access, flags: &Flags) -> Result<(Archive, Plan), Failure> {
    let target = target(flags)?;
    let allows_earlier = flags.bool("allow-earlier");
    if allows_earlier && !matches!(target, Target::Time(_)) {
        return Err(Failure::arguments("--allow-earlier needs --to-time"));
    }
    let mut archive = Archive::open_with(access, flags, RESTORE_RETRY_TIMEOUT)?;
    let mut planned = archive.plan(target)?;
    if let Err(PlanError::NotCovered { earlier, .. }) = &planned
        && let [nearest] = earlier[..]
        && allows_earlier
        && (archive.chain.is_some() || archive.catalog.timeline_count() == 1)
    {
        let message = "the archive does not contain the requested time; taking the last state before it, without later changes of keys, users and roles";
        log::warn(CALLER, message, &[("state", text(&nearest.point.to_string()))]);
        archive.chain = Some(nearest.chain);
        planned = archive.plan(Target::Index(nearest.point.index))?;
    }
    let plan = planned.map_err(|error| archive.explain(&error))?;
    Ok((archive, plan))
}

/// Returns the output of `--dry-run`.
pub(super) fn describe(archive: &Archive, plan: &Plan, format: Format) -> String {
    let Plan { manifest, segments, target, .. } = plan;
    let timeline = archive.catalog.chain(manifest.chain).map_or(0, |chain| chain.timeline);
    let end = plan.end();
    if format == Format::Json {
        let document = json!({
            "target": target.to_string(),
            "chain": manifest.chain.to_string(),
            "timeline": timeline,
            "sourceClusterId": manifest.cluster_id.to_string(),
            "from": point_json(manifest.point),
            "logEnd": point_json(end),
            "segments": segments.len(),
            "size": manifest.size_bytes,
            "storedSize": manifest.stored_bytes(),
            "encrypted": plan.manifests().any(|manifest| manifest.encoding() == Encoding::ZstdAge),
        });
        return format!("{document}\n");
    }
    let log = match segments.len() + plan.continuations.len() {
        0 => "none needed".to_owned(),
        1 => format!("1 segment, which reaches {end}"),
        count => format!("{count} segments, which reach {end}"),
    };
    format!(
        "Target: {target}\nChain:  {}, of timeline {timeline} and cluster {}\nBackup: {}, {} to download, {} on disk\nLog:    {log}\n\
         Dry run: nothing was downloaded or written.\n",
        manifest.chain,
        manifest.cluster_id,
        manifest.point,
        gotext::format_bytes(manifest.stored_bytes()),
        gotext::format_bytes(manifest.size_bytes)
    )
}

/// Reads the flags that choose the point.
fn target(flags: &Flags) -> Result<Target, Failure> {
    let given: Vec<&str> =
        TARGET_FLAGS.iter().map(|flag| flag.name).filter(|name| flags.is_given(name)).collect();
    match given[..] {
        [] => Ok(Target::Latest),
        ["to-revision"] => Ok(Target::Revision(flags.int("to-revision"))),
        ["to-index"] if flags.text("chain").is_empty() => {
            Err(Failure::arguments("--to-index needs --chain"))
        }
        ["to-index"] => Ok(Target::Index(flags.int("to-index").unsigned_abs())),
        [_] => time::to_time(flags).map(Target::Time),
        [first, second, ..] => {
            Err(Failure::arguments(format!("--{first} and --{second} exclude each other")))
        }
    }
}
