//! `snapshot list URL`: shows the backups, the span that each can restore, the gaps between them, and damage.
//!
//! The catalogue needs only names and manifests. `--verify` also downloads and replays every chain, as a restore would.

use backup_format::{Catalog, Chain, Damage, Encoding, Gap, PlanError, Point, Scope, Target};
use cmdline::join;
use cmdline::{Exit, Failure, Flag, Kind, flag};
use serde_json::{Value, json};

use super::read::ReadError;
use super::{Archive, SHORT_RETRY_TIMEOUT, STORE_FLAGS, temporary};
use crate::output::Format;
use crate::{Invocation, Outcome, print};

const VERIFY: Flag = flag(
    "verify",
    Kind::Bool,
    "false",
    "download and replay everything in $TMPDIR, and fail if anything is damaged or missing",
);

pub(crate) const LIST_FLAGS: &[Flag] = &join::<9>(&[VERIFY], &STORE_FLAGS);

/// The result of the command.
struct Listing<'a> {
    catalog: &'a Catalog,
    chains: Vec<&'a Chain>,
    gaps: Vec<Gap>,
    /// The gaps whose log may still arrive.
    pending: Vec<Gap>,
    problems: Vec<String>,
    /// The chains that were replayed to their ends.
    verified: Vec<&'a Chain>,
}

pub(crate) fn list(invocation: &Invocation<'_>) -> Outcome {
    let url = invocation.only_argument("snapshot list requires exactly one argument")?;
    let format = Format::of(invocation)?;
    if format == Format::Fields {
        return Err(Failure::new(Exit::BadFeature, "fields not supported as output format"));
    }
    let mut archive = Archive::open(url, &invocation.flags, SHORT_RETRY_TIMEOUT)?;
    let verifies = invocation.flags.bool("verify");
    let scope = if verifies { Scope::All } else { Scope::Overview };
    archive.list_logs(archive.chain.map_or(scope, Scope::Chain))?;
    let catalog = &archive.catalog;
    let is_selected =
        |chain: &&Chain| archive.chain.is_none_or(|id| catalog.depends_on(chain.id(), id));
    let problems = catalog
        .problems
        .iter()
        .filter(|problem| archive.chain.is_none_or(|id| catalog.depends_on(problem.chain, id)));
    let mut has_damage =
        problems.clone().any(|problem| !matches!(problem.damage, Damage::Unreadable(_)));
    let gaps = if archive.chain.is_some() { Vec::new() } else { catalog.gaps() };
    let (pending, gaps) = gaps.into_iter().partition(|gap| catalog.is_pending(gap));
    let mut listing = Listing {
        catalog,
        chains: catalog.chains.iter().filter(is_selected).collect(),
        gaps,
        pending,
        problems: problems.map(ToString::to_string).collect(),
        verified: Vec::new(),
    };
    if verifies {
        let mut readable = Vec::new();
        for &chain in &listing.chains {
            match archive.missing_key(chain.id(), ". ") {
                Some(text) => {
                    listing.problems.push(format!("chain {} was not verified: {text}", chain.id()))
                }
                None => readable.push(chain),
            }
        }
        // The replay of a continuation covers the chains before it.
        let bases = Vec::from_iter(readable.iter().filter_map(|chain| chain.manifest.base));
        let is_covered = |chain: &Chain| {
            bases
                .iter()
                .any(|base| base.chain == chain.id() && base.point.index == chain.end().index)
        };
        for chain in readable.into_iter().filter(|chain| !is_covered(chain)) {
            if let Some((problem, is_damage)) = verify(&archive, chain)? {
                listing.problems.push(problem);
                has_damage |= is_damage;
            } else {
                listing.verified.push(chain);
            }
        }
    }
    print(&if format == Format::Json { listing.json() } else { listing.text() })?;
    let location = &archive.location;
    if verifies && has_damage {
        Err(Failure::error(format!("the backups in {location} are damaged or incomplete")))
    } else if verifies && !listing.problems.is_empty() {
        Err(Failure::error(format!(
            "some backups in {location} cannot be read, so they were not verified"
        )))
    } else if verifies && listing.chains.is_empty() {
        Err(Failure::error(format!("{location} has no backups")))
    } else {
        Ok(())
    }
}

/// Replays a chain to its end. Returns the problem that it has, if any, and whether that is damage.
fn verify(archive: &Archive, chain: &Chain) -> Result<Option<(String, bool)>, Failure> {
    let id = chain.manifest.chain;
    let plan = archive.catalog.plan(Target::Index(chain.end().index), Some(id));
    match archive.replay(&plan.map_err(Failure::error)?, &temporary::database_dir()?) {
        Ok(replay) => replay.finish().map(|_| None).map_err(Failure::error),
        Err(ReadError::Backup { reason, is_damage }) => {
            Ok(Some((format!("backup {id} cannot be restored: {reason}"), is_damage)))
        }
        Err(ReadError::Log(error)) => {
            Ok(Some((error.to_string(), matches!(*error, PlanError::Broken { .. }))))
        }
        Err(ReadError::Other(failure)) => Err(failure),
    }
}

impl Listing<'_> {
    fn text(&self) -> String {
        let columns =
            ["chain", "timeline", "cluster", "member", "revisions", "from", "to", "size", "log"];
        let rows: Vec<Vec<String>> = self.chains.iter().map(|chain| row(chain)).collect();
        let mut text = match rows.is_empty() {
            true if self.problems.is_empty() => "No backups.\n".to_owned(),
            true => "No backup can be read.\n".to_owned(),
            false => gotext::format_table(&columns, &rows),
        };
        for Gap { timeline, after, before } in &self.gaps {
            text.push_str(&format!(
                "Gap in timeline {timeline}: nothing can be restored between {after} and {before}.\n"
            ));
        }
        for Gap { timeline, after, before } in &self.pending {
            text.push_str(&format!(
                "Not uploaded yet in timeline {timeline}: the log between {after} and {before}. Look again in a minute.\n"
            ));
        }
        if self.chains.windows(2).any(|pair| pair[0].timeline != pair[1].timeline) {
            text.push_str("The timelines are different histories, as after a restore. ");
            text.push_str(&match self.catalog.current_timeline() {
                Some(current) => {
                    format!("A restore of the latest state takes timeline {current}.\n")
                }
                None => "Choose one with 'snapshot restore --chain ID'.\n".to_owned(),
            });
        }
        for timeline in 1..=self.catalog.timeline_count() {
            if let Some(parent) = self.catalog.parent(timeline) {
                text.push_str(&format!(
                    "Timeline {timeline} was restored from chain {}.\n",
                    parent.chain
                ));
            }
        }
        let (encrypted, plain): (Vec<&Chain>, _) =
            self.chains.iter().partition(|chain| is_encrypted(chain));
        if !encrypted.is_empty() {
            let exceptions: String = plain.iter().map(|chain| format!(" {}", chain.id())).collect();
            let except = if plain.is_empty() { "" } else { ", except" };
            text.push_str(&format!("All of these are encrypted{except}{exceptions}.\n"));
        }
        for problem in &self.problems {
            text.push_str(&format!("Problem: {problem}\n"));
        }
        if !self.problems.is_empty() {
            for chain in &self.verified {
                text.push_str(&format!(
                    "Chain {} can be restored up to {}.\n",
                    chain.id(),
                    chain.end()
                ));
            }
        } else if !self.verified.is_empty() {
            text.push_str("Verified: all of these can be restored.\n");
        }
        text
    }

    fn json(&self) -> String {
        let chain = |chain: &&Chain| {
            let manifest = &chain.manifest;
            // Each item is a full backup, with all of its log.
            let logs =
                || self.chains.iter().filter(|log| self.catalog.depends_on(log.id(), chain.id()));
            let continuations = logs().filter(|log| log.id() != chain.id()).map(|log| log.id());
            json!({
                "chain": manifest.chain.to_string(),
                "timeline": chain.timeline,
                "clusterId": manifest.cluster_id.to_string(),
                "member": manifest.member_name,
                "version": manifest.version,
                "from": point_json(chain.start()),
                "to": point_json(logs().map(|log| log.end()).fold(chain.end(), Point::max)),
                "size": manifest.size_bytes,
                "segments": logs().map(|log| log.log.segments).fold(0, u64::saturating_add),
                "storedSize": manifest.stored_bytes(),
                "encrypted": logs().all(|log| is_encrypted(log)),
                "recipients": manifest.recipients(),
                "restoredFrom": manifest.origin.as_ref().and_then(|origin| Some(origin.lineage.parent.as_ref()?.chain)),
                "logSize": logs().map(|log| log_bytes(log)).fold(0, u64::saturating_add),
                "continuations": Vec::from_iter(continuations),
            })
        };
        let gap = |gap: &Gap| {
            json!({
                "timeline": gap.timeline,
                "after": point_json(gap.after),
                "before": point_json(gap.before),
            })
        };
        let is_first = |chain: &&&Chain| {
            chain
                .manifest
                .base
                .is_none_or(|base| self.chains.iter().all(|other| other.id() != base.chain))
        };
        let document = json!({
            "chains": self.chains.iter().filter(is_first).map(chain).collect::<Vec<_>>(),
            "gaps": self.gaps.iter().map(gap).collect::<Vec<_>>(),
            "pending": self.pending.iter().map(gap).collect::<Vec<_>>(),
            "problems": self.problems,
        });
        format!("{document}\n")
    }
}

fn log_bytes(chain: &Chain) -> u64 {
    chain.log.bytes.saturating_add(if chain.is_full_backup() {
        0
    } else {
        chain.manifest.stored_bytes()
    })
}

fn is_encrypted(chain: &Chain) -> bool {
    chain.manifest.encoding() == Encoding::ZstdAge
}

fn row(chain: &Chain) -> Vec<String> {
    let (manifest, start, end) = (&chain.manifest, chain.manifest.first(), chain.end());
    let revisions = match start.revision == end.revision {
        true => start.revision.to_string(),
        false => format!("{}-{}", start.revision, end.revision),
    };
    vec![
        manifest.chain.to_string(),
        chain.timeline.to_string(),
        manifest.cluster_id.to_string(),
        // The name comes from the store, and must not control the terminal.
        manifest.member_name.escape_debug().to_string(),
        revisions,
        chain.start().time.to_string(),
        end.time.to_string(),
        if chain.is_full_backup() {
            gotext::format_bytes(manifest.stored_bytes())
        } else {
            "continued".to_owned()
        },
        gotext::format_bytes(log_bytes(chain)),
    ]
}

pub(super) fn point_json(point: Point) -> Value {
    json!({ "revision": point.revision, "index": point.index, "time": point.time.to_string() })
}
