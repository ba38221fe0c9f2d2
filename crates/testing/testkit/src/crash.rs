//! Crash test on real files: a member is killed (SIGKILL) at a random moment under load, and started again. It must
//! still have every write that it acknowledged, at the revision that it returned, and no revision that no client wrote.
//!
//! Each writer has one operation in progress at a time, on its own keys, with values that are used only once. An
//! operation without a response when the member died is *unknown*: after the restart it may be there once, or not at
//! all. Each revision must belong to a write:
//!
//! ```text
//! revision   verified before   |  7     8     9     10
//! written by                   |  w1 ✓  w2 ✓  w1 ?  w3 ✓        ✓ acknowledged at this revision   ? unknown, found
//! ```
//!
//! The check reads the history through a watch from the last verified revision on, which also shows that the watch has
//! no gap and no duplicate. In some rounds another program (real etcd) gets a copy of the data directory, and must show
//! the same state and hashes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use testenv::CommandExt as _;

use crate::api::{Api, Refusal, Request, Response};
use crate::member::{Member, Options};
use crate::programs::Programs;
use crate::random::Random;
use crate::state::State;

/// Number of keys of a writer. There are few, so that they are overwritten and deleted.
const KEYS_PER_WRITER: u64 = 4;

/// Writers that share a connection.
const WRITERS_PER_CONNECTION: usize = 8;

/// Revisions that stay readable after a compaction.
const HISTORY: i64 = 100;

/// Number of newest revisions that are hashed one by one when real etcd reads a copy. A round writes tens of thousands of them.
const HASHED_EACH: i64 = 300;

/// Longest wait for the next events while the history is read back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Config {
    /// Seed of the writes and of the times of the kills.
    pub seed: u64,
    /// Number of rounds, each with a kill under load.
    pub rounds: u64,
    /// Number of concurrent writers.
    pub writers: usize,
    /// The server that is killed.
    pub program: Programs,
    /// A server that must read the same state from a copy of the data directory, every fourth round.
    pub other: Option<Programs>,
    /// Longest load between a start and a kill.
    pub load_max: Duration,
    /// Additional flags for the server.
    pub flags: Vec<String>,
    /// Folder for the data directory; a temporary one if `None`.
    pub folder: Option<PathBuf>,
}

/// Counts of what was checked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// Kills.
    pub kills: u64,
    /// Kills before the member was ready.
    pub kills_while_starting: u64,
    /// Acknowledged writes, all found.
    pub acknowledged: u64,
    /// Writes without an answer that were found after the restart.
    pub unknown_found: u64,
    /// Writes without an answer that were not found after the restart.
    pub unknown_lost: u64,
    /// Acknowledged compactions.
    pub compactions: u64,
    /// States that the other program has read, all equal.
    pub states_compared: u64,
    /// The last revision.
    pub revision: i64,
}

/// A write operation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Write {
    Put(Bytes, Bytes),
    Delete(Bytes),
    /// Two puts at one revision.
    Pair([(Bytes, Bytes); 2]),
}

impl Write {
    fn request(&self) -> Request {
        let put = |key: &Bytes, value: &Bytes| pb::PutRequest {
            key: key.clone(),
            value: value.clone(),
            ..Default::default()
        };
        match self {
            Self::Put(key, value) => Request::Put(put(key, value)),
            Self::Delete(key) => Request::DeleteRange(pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            }),
            Self::Pair(pairs) => {
                let op = |(key, value): &(Bytes, Bytes)| pb::RequestOp {
                    request: Some(Op::RequestPut(put(key, value))),
                };
                Request::Txn(pb::TxnRequest {
                    success: pairs.iter().map(op).collect(),
                    ..Default::default()
                })
            }
        }
    }

    /// Returns true if these events, all of one revision, are the result of this write.
    fn matches(&self, events: &[Event]) -> bool {
        let is_put = |event: &Event, key: &Bytes, value: &Bytes| {
            event.r#type() == EventType::Put
                && event.kv.as_ref().is_some_and(|kv| kv.key == *key && kv.value == *value)
        };
        match (self, events) {
            (Self::Put(key, value), [event]) => is_put(event, key, value),
            (Self::Delete(key), [event]) => {
                event.r#type() == EventType::Delete
                    && event.kv.as_ref().is_some_and(|kv| kv.key == *key)
            }
            (Self::Pair([a, b]), [first, second]) => {
                is_put(first, &a.0, &a.1) && is_put(second, &b.0, &b.1)
            }
            (_, _) => false,
        }
    }
}

/// The expected state of the store.
#[derive(Debug, Default)]
struct ExpectedStore {
    /// Acknowledged writes that have not been read back yet, by revision.
    acknowledged: BTreeMap<i64, Write>,
    /// Writes without a response since the last start.
    unknown: Vec<Write>,
    /// The last revision that was read back.
    verified: i64,
    /// The keys at that revision.
    keys: BTreeMap<Bytes, KeyValue>,
    /// Revision of the last acknowledged compaction.
    compacted: i64,
    /// Revision of a compaction without a response.
    compacted_unknown: i64,
    /// Acknowledged leases, with their TTL.
    leases: BTreeMap<i64, i64>,
}

/// Runs the rounds; the first violation is the error.
pub async fn run(config: &Config) -> Result<Report> {
    let temporary =
        tempfile::Builder::new().prefix("retcd-crash-").tempdir().context("make a folder")?;
    let folder = config.folder.clone().unwrap_or_else(|| temporary.path().to_owned());
    let mut options = Options::new(&config.program.etcd, &folder.join("data"));
    options.flags.clone_from(&config.flags);
    let mut random = Random::new(config.seed);
    let mut store = ExpectedStore { verified: 1, ..ExpectedStore::default() };
    let mut report = Report::default();
    let mut sequence = 0;
    for round in 0..config.rounds {
        let at = || format!("seed {} round {round}", config.seed);
        if round % 2 == 1 {
            // Kill the member while it replays or repairs its log, or even earlier.
            let member = Member::spawn(&options).with_context(at)?;
            tokio::time::sleep(Duration::from_millis(random.below(300))).await;
            member.kill()?;
            report.kills_while_starting += 1;
        }
        let member = Member::start(&options).with_context(at)?;
        verify(&member, &mut store, &mut report).await.with_context(at)?;
        let load = Duration::from_millis(
            50 + random.below(u64::try_from(config.load_max.as_millis())?.max(1)),
        );
        load_and_kill(config, member, load, &mut random, &mut sequence, &mut store, &mut report)
            .await
            .with_context(at)?;
        if let Some(other) = &config.other
            && round % 4 == 3
        {
            let copy = folder.join("copy");
            copy_folder(&folder.join("data"), &copy)?;
            compare_on_copy(other, &options, &copy, &mut store, &mut report)
                .await
                .with_context(at)?;
            std::fs::remove_dir_all(&copy).context("remove the copy")?;
        }
    }
    let member = Member::start(&options)?;
    verify(&member, &mut store, &mut report).await.context("after the last round")?;
    member.stop()?;
    report.revision = store.verified;
    Ok(report)
}

/// Starts our program on the data directory and the other one on its copy. Both must show the same state.
async fn compare_on_copy(
    other: &Programs,
    options: &Options,
    copy: &Path,
    store: &mut ExpectedStore,
    report: &mut Report,
) -> Result<()> {
    let mut other_options = options.clone();
    other_options.program.clone_from(&other.etcd);
    other_options.data_dir = copy.to_owned();
    let member = Member::start(options)?;
    verify(&member, store, report).await?;
    let own = State::read(&member.url(), HASHED_EACH).await?;
    member.stop()?;
    let member = Member::start(&other_options)
        .with_context(|| format!("start {} on a copy", other.label))?;
    let theirs = State::read(&member.url(), HASHED_EACH).await?;
    member.stop()?;
    ensure!(own == theirs, "{} shows another state: {}", other.label, own.difference(&theirs));
    report.states_compared += 1;
    Ok(())
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    let copy = Command::new("cp").arg("-a").arg(from).arg(to).timed_output().context("run cp")?;
    ensure!(copy.status.success(), "cp: {}", String::from_utf8_lossy(&copy.stderr));
    Ok(())
}

/// Writes for a while, then kills the member while writes are in progress.
async fn load_and_kill(
    config: &Config,
    member: Member,
    load: Duration,
    random: &mut Random,
    sequence: &mut u64,
    store: &mut ExpectedStore,
    report: &mut Report,
) -> Result<()> {
    let connections = config.writers.div_ceil(WRITERS_PER_CONNECTION).max(1);
    let mut apis = Vec::new();
    for _ in 0..connections {
        apis.push(Api::connect(&member.url()).await?);
    }
    let lease = i64::try_from(random.below(1 << 40))? + 1;
    if let Ok(Response::LeaseGrant(granted)) =
        apis[0].call(Request::LeaseGrant(pb::LeaseGrantRequest { id: lease, ttl: 100_000 })).await
    {
        store.leases.insert(granted.id, granted.ttl);
    }
    let writers: Vec<_> = (0..config.writers)
        .map(|writer| {
            let api = apis[writer % connections].clone();
            *sequence += 1_000_000;
            tokio::spawn(write_until_it_fails(api, writer, *sequence, Random::new(random.number())))
        })
        .collect();
    // In half of the rounds a compaction is in progress as well.
    let target = store.verified - HISTORY;
    let compaction = (target > store.compacted && random.one_in(2)).then(|| {
        let api = apis[0].clone();
        tokio::spawn(async move {
            api.call(Request::Compact(pb::CompactionRequest { revision: target, physical: false }))
                .await
        })
    });
    tokio::time::sleep(load).await;
    member.kill()?;
    report.kills += 1;
    for writer in writers {
        let (acknowledged, unknown) = writer.await.context("join a writer")??;
        for (revision, write) in acknowledged {
            let old = store.acknowledged.insert(revision, write);
            ensure!(
                old.is_none(),
                "two writes were acknowledged at revision {revision}: {old:?} is one"
            );
            report.acknowledged += 1;
        }
        store.unknown.extend(unknown);
    }
    if let Some(compaction) = compaction {
        match compaction.await.context("join the compaction")? {
            Ok(_) => {
                store.compacted = target;
                report.compactions += 1;
            }
            Err(_) => store.compacted_unknown = target,
        }
    }
    Ok(())
}

/// Acknowledged writes with their revisions, and the write without a response.
type Written = (Vec<(i64, Write)>, Option<Write>);

async fn write_until_it_fails(
    api: Api,
    writer: usize,
    first: u64,
    mut random: Random,
) -> Result<Written> {
    let mut acknowledged = Vec::new();
    for sequence in first.. {
        let key = |n: u64| Bytes::from(format!("w{writer}/{n}"));
        let value = |part: u64| {
            // Lengths around the size of a sector, so that records end anywhere.
            let len = usize::try_from((sequence * 37 + part) % 700).unwrap_or(0);
            Bytes::from(format!("{sequence}.{part}.{}", "x".repeat(len)))
        };
        let n = random.below(KEYS_PER_WRITER);
        let write = match random.below(8) {
            0 => Write::Delete(key(n)),
            1 | 2 => Write::Pair([(key(n), value(0)), (key((n + 1) % KEYS_PER_WRITER), value(1))]),
            _ => Write::Put(key(n), value(0)),
        };
        match api.call(write.request()).await {
            // Nothing was deleted, so there is no new revision.
            Ok(Response::DeleteRange(answer)) if answer.deleted == 0 => {}
            Ok(mut answer) => {
                let revision = answer.header_mut().map(|header| header.revision);
                acknowledged.push((revision.context("an answer without header")?, write));
            }
            Err(refusal) if is_refused(&refusal) => bail!("{write:?} was refused: {refusal:?}"),
            Err(_) => return Ok((acknowledged, Some(write))),
        }
    }
    Ok((acknowledged, None))
}

/// Returns true if the server itself refused the request. Under this load it has no reason to.
fn is_refused(refusal: &Refusal) -> bool {
    refusal.message.starts_with("etcdserver:") && !refusal.message.contains("stopped")
}

/// Reads the history since the last verified revision, and checks that each revision belongs to a write.
async fn verify(member: &Member, store: &mut ExpectedStore, report: &mut Report) -> Result<()> {
    let api = Api::connect(&member.url()).await?;
    let refused = |what: &'static str| move |refusal: Refusal| anyhow!("{what}: {refusal:?}");
    let all = Bytes::from_static(b"\0");
    let range = pb::RangeRequest { key: all.clone(), range_end: all, ..Default::default() };
    let now = api.range(range.clone()).await.map_err(refused("range"))?;
    let current = now.header.as_ref().map_or(0, |header| header.revision);
    if let Some((last, write)) = store.acknowledged.last_key_value() {
        ensure!(
            current >= *last,
            "revision {current} after the restart; {write:?} was acknowledged at {last}"
        );
    }
    let history = read_history(&api, store.verified + 1, current).await?;
    for (revision, events) in &history {
        ensure!(*revision == store.verified + 1, "revision {} has no event", store.verified + 1);
        if let Some(write) = store.acknowledged.remove(revision) {
            ensure!(
                write.matches(events),
                "acknowledged at {revision}: {write:?}; found {events:?}"
            );
        } else {
            let found = store.unknown.iter().position(|write| write.matches(events));
            let found =
                found.with_context(|| format!("nobody wrote revision {revision}: {events:?}"))?;
            store.unknown.swap_remove(found);
            report.unknown_found += 1;
        }
        for event in events {
            store.apply(event)?;
        }
        store.verified = *revision;
    }
    ensure!(
        store.verified == current,
        "the watch ended at {}, the store is at {current}",
        store.verified
    );
    // Every acknowledged revision is at most `current`, so all of them have been found and removed.
    ensure!(store.acknowledged.is_empty(), "not found: {:?}", store.acknowledged);
    report.unknown_lost += u64::try_from(store.unknown.len())?;
    store.unknown.clear();
    let expected: Vec<KeyValue> = store.keys.values().cloned().collect();
    ensure!(
        now.kvs == expected,
        "the keys are not what their history says: {:?} and {expected:?}",
        now.kvs
    );
    check_compaction(&api, store, range).await?;
    for (id, ttl) in &store.leases {
        let request = pb::LeaseTimeToLiveRequest { id: *id, keys: false };
        let answer =
            api.call(Request::LeaseTimeToLive(request)).await.map_err(refused("time to live"))?;
        let Response::LeaseTimeToLive(answer) = answer else {
            bail!("another kind of answer: {answer:?}")
        };
        ensure!(answer.granted_ttl == *ttl, "lease {id} was granted for {ttl} s; found {answer:?}");
    }
    Ok(())
}

/// Checks that the last acknowledged compaction is still in effect. A compaction without a response may have happened
/// too. No other revisions may be missing.
async fn check_compaction(
    api: &Api,
    store: &mut ExpectedStore,
    range: pb::RangeRequest,
) -> Result<()> {
    let is_readable = |revision: i64| {
        let (api, range) = (api.clone(), range.clone());
        async move {
            match api.range(pb::RangeRequest { revision, count_only: true, ..range }).await {
                Ok(_) => Ok(true),
                Err(refusal)
                    if refusal.message.ends_with("required revision has been compacted") =>
                {
                    Ok(false)
                }
                Err(refusal) => Err(anyhow!("range at {revision}: {refusal:?}")),
            }
        }
    };
    if store.compacted_unknown > store.compacted
        && !is_readable(store.compacted_unknown - 1).await?
    {
        store.compacted = store.compacted_unknown;
    }
    store.compacted_unknown = 0;
    if store.compacted > 1 {
        ensure!(is_readable(store.compacted).await?, "revision {} is gone", store.compacted);
        ensure!(
            !is_readable(store.compacted - 1).await?,
            "the compaction at {} is lost",
            store.compacted
        );
    }
    Ok(())
}

/// Reads the events from one revision to another through a watch, grouped by revision.
async fn read_history(api: &Api, first: i64, last: i64) -> Result<Vec<(i64, Vec<Event>)>> {
    let mut history: Vec<(i64, Vec<Event>)> = Vec::new();
    if first > last {
        return Ok(history);
    }
    let refused = |refusal: Refusal| anyhow!("watch from {first}: {refusal:?}");
    let mut watch = api.watch_all(first).await.map_err(refused)?;
    while history.last().is_none_or(|(revision, _)| *revision < last) {
        let message = tokio::time::timeout(READ_BACK_TIMEOUT, watch.next()).await;
        let message = message
            .with_context(|| format!("the watch stopped at {:?} of {last}", history.last()))?;
        let message = message.map_err(refused)?.context("the watch ended")?;
        ensure!(!message.canceled, "the watch was cancelled: {message:?}");
        for event in message.events {
            let revision = event.kv.as_ref().context("an event without key")?.mod_revision;
            match history.last_mut() {
                Some((current, events)) if *current == revision => events.push(event),
                Some((current, _)) if *current > revision => {
                    bail!("event of {revision} after {current}")
                }
                Some(_) | None => history.push((revision, vec![event])),
            }
        }
    }
    Ok(history)
}

impl ExpectedStore {
    /// Applies an event to the keys, and checks that it fits the previous state.
    fn apply(&mut self, event: &Event) -> Result<()> {
        let kv = event.kv.as_ref().context("an event without key")?;
        let before = self.keys.get(&kv.key);
        ensure!(
            event.prev_kv.as_ref() == before,
            "previous key {:?}; history says {before:?}",
            event.prev_kv
        );
        match event.r#type() {
            EventType::Put => {
                let (create, version) = before.map_or((kv.mod_revision, 1), |before| {
                    (before.create_revision, before.version + 1)
                });
                ensure!(
                    kv.create_revision == create && kv.version == version,
                    "{kv:?} does not follow {before:?}"
                );
                self.keys.insert(kv.key.clone(), kv.clone());
            }
            EventType::Delete => {
                ensure!(before.is_some(), "{kv:?} deletes nothing");
                self.keys.remove(&kv.key);
            }
        }
        Ok(())
    }
}
