//! Lets real etcd write data directories and snapshots, and checks that the subject reads them as etcd does.
//!
//! | Fixture | Written by etcd | Expected of the subject |
//! | --- | --- | --- |
//! | rich | keys, leases, compactions, learners, users and an alarm (`rich`) | serves what etcd served before it stopped |
//! | snapshot | `etcdctl snapshot save` of that member | reports the same status, and restores the same state |
//! | restored | `etcdutl snapshot restore` of that file | serves what etcd serves from a copy |
//! | killed | a database far behind its WAL, after SIGKILL | serves what etcd served before |
//! | torn, corrupt | the same with a damaged last entry (`damage`) | repairs or refuses it, as etcd does with a copy |
//! | segments | three WAL segments, and a defragmented database | serves what etcd served before |
//! | cluster | three members, one of which received a snapshot | serves what etcd served before, on all members |
//!
//! Before each start, the subject's `etcdutl check data` must find exactly the damage that the fixture has.
//!
//! Each exchange with a single member has its own runtime. That closes its connections, which would delay etcd's exit.

mod damage;
mod rich;
mod served;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use serde_json::Value;
use testenv::CommandExt as _;

use self::damage::Damage;
use self::served::Served;
use crate::api::{Api, Request};
use crate::cluster::{Cluster, Kind, Setup};
use crate::member::{Member, Options};
use crate::programs::Programs;

/// A single member needs no time for an election.
const QUICK_START: [&str; 2] = ["--heartbeat-interval=10", "--election-timeout=100"];

/// Puts of a megabyte that fill more than two WAL segments of 64 MB.
const LARGE_PUTS: u8 = 135;

/// The two sides of a run, and its directory.
#[derive(Debug)]
struct Site<'a> {
    kind: &'a Kind,
    real: Programs,
    subject: &'a Programs,
    folder: &'a Path,
}

/// Writes all fixtures into a directory with the etcd of this kind, which needs its tools beside it. The first difference is the error.
pub fn check(kind: &Kind, subject: &Programs, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).context("create the directory")?;
    let binaries = kind.etcd.parent().context("etcd has no directory")?;
    let site = Site { kind, real: Programs::in_folder(&kind.label, binaries)?, subject, folder };
    let snapshot = folder.join("snapshot.db");
    site.check_rich(&snapshot).context("rich")?;
    site.check_snapshot(&snapshot).context("snapshot")?;
    site.check_killed().context("killed")?;
    site.check_segments().context("segments")?;
    block_on(site.check_cluster()).context("cluster")
}

impl Site<'_> {
    fn check_rich(&self, snapshot: &Path) -> Result<()> {
        let data = self.folder.join("rich");
        let expected = rich::write(&self.real, &data, snapshot)?;
        self.check_data(&data, None)?;
        let member = start(self.subject, &data, &[])?;
        rich::check_access(&member)?;
        expected.compare(&Served::read(&member)?)
    }

    fn check_snapshot(&self, snapshot: &Path) -> Result<()> {
        self.check_data(snapshot, None)?;
        let status = |programs: &Programs| -> Result<Vec<Value>> {
            let output =
                run(etcdutl(programs)?.args(["snapshot", "status", "-w", "json"]).arg(snapshot))?;
            let status: Value = serde_json::from_str(&output).context("parse the status")?;
            // `totalKey` depends on the version of the tool.
            let field = |name| status.get(name).cloned().with_context(|| format!("no {name}"));
            ["hash", "revision", "totalSize"].into_iter().map(field).collect()
        };
        let (expected, found) = (status(&self.real)?, status(self.subject)?);
        ensure!(expected == found, "the status is {found:?} instead of {expected:?}");

        let restore = |programs: &Programs, name: &str| -> Result<PathBuf> {
            let data = self.folder.join(name);
            let mut command = etcdutl(programs)?;
            run(command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(&data))?;
            Ok(data)
        };
        let by_etcd = restore(&self.real, "restored")?;
        let expected = Served::read(&start(&self.real, &copy(&by_etcd, "reference")?, &[])?)?;
        self.check_serves(&by_etcd, None, &expected).context("restored by etcd")?;
        let by_subject = restore(self.subject, "restored-by-subject")?;
        self.check_serves(&by_subject, None, &expected).context("restored by the subject")
    }

    fn check_killed(&self) -> Result<()> {
        let data = self.folder.join("killed");
        start(&self.real, &data, &[])?.stop()?;
        let database = data.join("member/snap/db");
        let before_puts = fs::read(&database)?;
        let member = start(&self.real, &data, &[])?;
        with_api(&member, async |api| {
            for number in 0..30 {
                put(api, format!("key/{number}"), vec![b'x'; 700]).await?;
            }
            put(api, "last", damage::LAST_VALUE.to_vec()).await
        })?;
        let expected = Served::read(&member)?;
        member.kill()?;
        // As if etcd had been killed before its first commit. No flag keeps etcd 3.6 from committing.
        fs::write(database, before_puts)?;

        for damage in Damage::ALL {
            self.check_damaged(&data, damage).with_context(|| format!("{damage:?}"))?;
        }
        self.check_serves(&data, None, &expected)
    }

    fn check_damaged(&self, intact: &Path, damage: Damage) -> Result<()> {
        let data = copy(intact, &format!("{damage:?}"))?;
        damage.apply(&data)?;
        let reference = copy(&data, "reference")?;
        if damage != Damage::FlippedByte {
            let expected = Served::read(&start(&self.real, &reference, &[])?)?;
            return self.check_serves(&data, Some(damage.problem()), &expected);
        }
        self.check_data(&data, Some(damage.problem()))?;
        for (programs, data) in [(&self.real, &reference), (self.subject, &data)] {
            let error = start(programs, data, &[]).err();
            let error = error.with_context(|| format!("{} starts", programs.label))?;
            ensure!(format!("{error:#}").contains("crc mismatch"), error);
        }
        Ok(())
    }

    fn check_segments(&self) -> Result<()> {
        let data = self.folder.join("segments");
        let member = start(&self.real, &data, &["--snapshot-count=70"])?;
        with_api(&member, async |api| {
            for number in 0..LARGE_PUTS {
                let revision = put(api, format!("key/{}", number % 4), vec![number; 1_000_000]);
                let revision = revision.await?;
                // Frequent compactions keep the database small.
                if number % 15 == 14 {
                    compact(api, revision).await?;
                }
            }
            put(api, "last", "small").await?;
            api.defragment().await.map_err(|refusal| anyhow!("defragment: {refusal:?}"))
        })?;
        let expected = Served::read(&member)?;
        member.stop()?;
        let segments = damage::segments(&data)?;
        ensure!(segments.len() >= 3, "too few segments: {segments:?}");
        self.check_serves(&data, None, &expected)
    }

    async fn check_cluster(&self) -> Result<()> {
        const LAGGING: usize = 2;
        let flags = ["--snapshot-count=30", "--experimental-snapshot-catchup-entries=5"];
        let flags = flags.map(str::to_owned).to_vec();
        let setup = Setup { seed: 0, flags, folder: self.folder.join("cluster") };
        let mut cluster = Cluster::start(setup.members(vec![self.kind.clone(); 3])).await?;
        cluster.move_leader(0).await?;
        let api = cluster.nodes()[0].api().clone();
        for number in 0..200 {
            match number {
                40 => cluster.stop_node(LAGGING).await?,
                160 => {
                    cluster.start_node(LAGGING)?;
                    cluster.wait_healthy(testenv::TIMEOUT).await?;
                    cluster.wait_logged(LAGGING, "applied snapshot").await?;
                }
                _ => {}
            }
            put(&api, format!("key/{}", number % 150), number.to_string()).await?;
        }
        let expected = Served::read_through(&api).await?;
        cluster.equal_hashes().await?;

        // The leader stops last, so that it need not transfer leadership.
        for index in (0..3).rev() {
            cluster.stop_node(index).await?;
            self.check_data(cluster.nodes()[index].data_dir(), None)?;
        }
        let Programs { label, etcd, .. } = self.subject.clone();
        let subject = Kind { label, etcd, emulated: None };
        cluster.set_flags(Vec::new());
        for index in 0..3 {
            cluster.replace_program(index, &subject).await?;
        }
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        for node in cluster.nodes() {
            let found = Served::read_through(node.api()).await?;
            expected.compare(&found).with_context(|| node.name.clone())?;
        }
        Ok(())
    }

    /// Checks a directory offline, and then starts the subject on it.
    fn check_serves(&self, data: &Path, problem: Option<&str>, expected: &Served) -> Result<()> {
        self.check_data(data, problem)?;
        let member = start(self.subject, data, &[])?;
        expected.compare(&Served::read(&member)?)?;
        member.stop()?;
        Ok(())
    }

    /// Checks that `etcdutl check data` finds only a problem of this kind, or none.
    fn check_data(&self, path: &Path, problem: Option<&str>) -> Result<()> {
        let mut command = etcdutl(self.subject)?;
        let output = command.args(["check", "data", "-w", "json"]).arg(path).timed_output()?;
        let report: Value = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("parse the report of `check data`: {output:?}"))?;
        let problems = report["problems"].as_array().context("no list of problems")?;
        let kinds: Vec<&str> = problems.iter().filter_map(|found| found["kind"].as_str()).collect();
        ensure!(
            kinds == problem.as_slice() && output.status.success() == problem.is_none(),
            "`check data` should find {problem:?} in {}: {}: {report}",
            path.display(),
            output.status
        );
        Ok(())
    }
}

fn start(programs: &Programs, data: &Path, flags: &[&str]) -> Result<Member> {
    Member::start(&Options::new(&programs.etcd, data).with(&QUICK_START).with(flags))
}

fn etcdutl(programs: &Programs) -> Result<Command> {
    let path = programs.etcdutl.as_ref();
    Ok(Command::new(path.with_context(|| format!("{} has no etcdutl", programs.label))?))
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.timed_output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Copies a data directory to `DIRECTORY-SUFFIX`, without the preallocated space of its WAL.
fn copy(data: &Path, suffix: &str) -> Result<PathBuf> {
    let target = PathBuf::from(format!("{}-{suffix}", data.display()));
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(data).arg(&target))?;
    Ok(target)
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}

fn with_api<T>(member: &Member, exchange: impl AsyncFnOnce(&Api) -> Result<T>) -> Result<T> {
    block_on(async { exchange(&Api::connect(&member.url()).await?).await })
}

/// Sends a request that must succeed, and returns the revision of its response.
async fn call(api: &Api, request: Request) -> Result<i64> {
    let mut response = api.call(request).await.map_err(|refusal| anyhow!("{refusal:?}"))?;
    Ok(response.header_mut().context("a response has no header")?.revision)
}

async fn put(api: &Api, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<i64> {
    let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    call(api, Request::Put(put)).await
}

async fn compact(api: &Api, revision: i64) -> Result<i64> {
    call(api, Request::Compact(pb::CompactionRequest { revision, physical: true })).await
}
