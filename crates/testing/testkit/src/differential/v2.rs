//! Sends the same random requests of the v2 API to two servers, and compares status, index and body of all responses.
//!
//! A run has three phases. Between them, the servers stop (once by SIGTERM, once by SIGKILL) and swap their data directories, so each goes
//! on with the keys and the history of the other and back. Keys with a short TTL have a step of their own, in which nothing else is
//! written: the servers may delete them at different moments.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::run::{start_two, stop};
use crate::cluster::Kind;
use crate::member::Member;
use crate::random::Random;
use crate::v2_api::{Answer, KEYS, Request, has_cluster_version};

/// Longest wait for the cluster version, or for a key to expire.
const TIMEOUT: Duration = Duration::from_secs(20);
const PHASES: usize = 3;

/// Runs this many requests, and returns how many were refused by both servers.
///
/// # Errors
/// The first difference, or a server that does not answer.
pub fn run_v2(left: &Kind, right: &Kind, requests: u64, seed: u64) -> Result<u64> {
    let folder = tempfile::Builder::new().prefix("retcd-v2-").tempdir().context("make a folder")?;
    let folder = folder.path();
    let kinds = [left.clone(), right.clone()];
    let flags = ["--enable-v2".to_owned(), "--snapshot-count=100".to_owned()];
    let mut random = Random::new(seed);
    let mut refusals = 0;
    for phase in 0..PHASES {
        let members = start_two(&kinds, folder, &flags)?;
        let pair = Pair { kinds: &kinds, members: &members };
        pair.wait_for_each("the cluster version", has_cluster_version)?;
        pair.ask("GET", "?recursive=true&sorted=true", "").context("after the start")?;
        for _ in 0..requests / PHASES as u64 {
            refusals += u64::from(pair.step(&mut random)? >= 400);
        }
        pair.expire()?;
        stop(members, phase % 2 == 1)?;
        if phase + 1 < PHASES {
            swap(folder)?;
        }
    }
    Ok(refusals)
}

/// Exchanges the data directories of the two servers.
fn swap(folder: &std::path::Path) -> Result<()> {
    let (left, right) = (folder.join("left"), folder.join("right"));
    let aside = folder.join("aside");
    for (from, to) in [(&left, &aside), (&right, &left), (&aside, &right)] {
        std::fs::rename(from, to).context("swap the data directories")?;
    }
    Ok(())
}

struct Pair<'a> {
    kinds: &'a [Kind; 2],
    members: &'a [Member; 2],
}

impl Pair<'_> {
    /// Sends a random request, or watches a random key. Returns the status.
    fn step(&self, random: &mut Random) -> Result<u16> {
        if random.one_in(20) {
            return self.watch(random);
        }
        let Request { method, target, form } = Request::random(random);
        self.ask(method, &target, &form)
    }

    /// Sends a request to both servers, and compares the responses.
    fn ask(&self, method: &'static str, target: &str, form: &str) -> Result<u16> {
        let request = Request { method, target: target.to_owned(), form: form.to_owned() };
        let [left, right] = self.members;
        let left = Answer::read(request.send(&left.endpoint())?)?;
        let right = Answer::read(request.send(&right.endpoint())?)?;
        self.compare(&format!("{request:?}"), &left, &right)?;
        Ok(left.status)
    }

    fn compare(&self, request: &str, left: &Answer, right: &Answer) -> Result<()> {
        ensure!(
            left.is_same(right),
            "{request}\n{}: {left:?}\n{}: {right:?}",
            self.kinds[0].label,
            self.kinds[1].label
        );
        Ok(())
    }

    /// Watches a key, or all keys from a random index on, while it is written.
    fn watch(&self, random: &mut Random) -> Result<u16> {
        let key = random.pick(&KEYS);
        let since = 1 + random.below(2000);
        let (target, is_recursive) = match random.below(4) {
            0 => (format!("{key}?wait=true"), false),
            1 => (format!("{key}?wait=true&stream=true"), false),
            2 => ("?wait=true&recursive=true".to_owned(), true),
            _ => (format!("?wait=true&recursive=true&waitIndex={since}"), true),
        };
        let request = Request::get(&target);
        let begin = |member: &Member| Answer::head(request.send(&member.endpoint())?);
        let (mut left, mut right) = (begin(&self.members[0])?, begin(&self.members[1])?);
        // If the key is a directory, or below a key, there would be no event.
        self.ask("DELETE", &format!("{key}?recursive=true"), "")?;
        let status = self.ask("PUT", key, "value=seen")?;
        let is_reached = !target.contains("waitIndex") || left.0.index >= Some(since);
        let is_seen = status < 400 && is_reached && !(is_recursive && key.contains("/_"));
        if left.0.status == 200 && !is_seen {
            self.compare(&target, &left.0, &right.0)?;
            return Ok(status);
        }
        left.0.read_line(&mut left.1)?;
        right.0.read_line(&mut right.1)?;
        self.compare(&target, &left.0, &right.0)?;
        Ok(left.0.status)
    }

    fn wait_for_each(&self, what: &str, is_done: impl Fn(&str) -> Result<bool>) -> Result<()> {
        let begun = Instant::now();
        for member in self.members {
            while !is_done(&member.endpoint())? {
                ensure!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    /// Waits until both servers have deleted keys with a short TTL.
    fn expire(&self) -> Result<()> {
        self.ask("PUT", "/ttl", "dir=true&ttl=2")?;
        self.ask("PUT", "/ttl/a", "value=x&ttl=100")?;
        self.ask("PUT", "/ttl-b", "value=y&ttl=2")?;
        self.wait_for_each("the expiry of a key with a TTL of two seconds", |endpoint| {
            Ok(Answer::read(Request::get("/ttl-b").send(endpoint)?)?.status == 404)
        })?;
        self.ask("GET", "?recursive=true&sorted=true", "")?;
        self.ask("GET", "/ttl?wait=true&waitIndex=1", "").map(drop)
    }
}
