//! Checks that `etcdctl doctor` names the members at fault in a condition, and `etcdctl top` its misbehaving clients.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The source address of the misbehaving clients.
pub(super) const BAD_CLIENTS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
/// An operator should get an answer within a minute.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Who is at fault.
#[derive(Debug)]
pub(super) struct Blame {
    pub(super) etcdctl: PathBuf,
    /// The client URLs of all members, comma-separated.
    pub(super) endpoints: String,
    /// Names of the members that doctor must name.
    pub(super) members: Vec<String>,
    pub(super) has_bad_clients: bool,
}

impl Blame {
    /// Repeats the commands until they name all that are at fault. Returns what they said. Blocks.
    pub(super) fn wait(&self) -> Result<String> {
        let begun = Instant::now();
        loop {
            match self.check() {
                Ok(said) => return Ok(format!("after {:.0?}: {said}", begun.elapsed())),
                Err(error) if begun.elapsed() > TIMEOUT => return Err(error),
                Err(_) => {}
            }
        }
    }

    fn check(&self) -> Result<String> {
        let report = self.run(&["doctor"])?;
        let findings = report["findings"].as_array().context("doctor printed no findings")?;
        let mut said: Vec<String> = findings
            .iter()
            .map(|found| format!("{} {}", found["check"], found["member"]))
            .collect();
        for name in &self.members {
            let is_named = findings.iter().any(|found| found["member"] == **name);
            ensure!(is_named, "doctor does not name {name}: {said:?}");
        }
        if self.has_bad_clients {
            let clients = &self.run(&["top", "--no-space"])?["traffic"]["clients"];
            ensure!(
                clients[0]["client"] == BAD_CLIENTS.to_string(),
                "top does not name {BAD_CLIENTS} first: {clients}"
            );
            said.push(format!("top client {}", clients[0]));
        } else if self.members.is_empty() {
            ensure!(
                report["status"] == "ok",
                "doctor finds problems in a healthy cluster: {said:?}"
            );
        }
        Ok(said.join(", "))
    }

    fn run(&self, arguments: &[&str]) -> Result<Value> {
        let mut command = Command::new(&self.etcdctl);
        let output =
            command.args(["--endpoints", &self.endpoints, "-w", "json"]).args(arguments).output();
        let output = output.with_context(|| format!("run {}", self.etcdctl.display()))?;
        serde_json::from_slice(&output.stdout).with_context(|| format!("{arguments:?}: {output:?}"))
    }
}
