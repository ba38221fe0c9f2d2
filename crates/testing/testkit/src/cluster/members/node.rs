//! A member's slot in the cluster.

use std::path::{Path, PathBuf};

use anyhow::Result;
use testenv::Process;

use super::super::disk::Disk;
use super::super::kind::Kind;
use super::super::sync_delay::SyncDelayer;
use crate::api::Api;

/// A member's slot in the cluster. Name, URLs and data directory stay the same; program and process can change.
#[derive(Debug)]
pub struct Node {
    /// `--name`.
    pub name: String,
    /// The program.
    pub kind: Kind,
    /// `http://host:port` for clients.
    pub client_url: String,
    /// The member's id; 0 while it is unknown.
    pub id: u64,
    /// Whether it was added as a learner and not promoted.
    pub is_learner: bool,
    /// Whether it was removed from the cluster.
    pub is_removed: bool,
    /// Environment variables of its next process.
    pub(super) variables: Vec<(String, String)>,
    pub(super) data_dir: PathBuf,
    pub(super) log_path: PathBuf,
    pub(super) listen_peer_url: String,
    pub(super) peer_url: String,
    /// `--initial-cluster`, and whether that cluster is new.
    pub(super) initial_cluster: String,
    pub(super) is_initial: bool,
    /// Dropped before the process, because a process that waits for a frozen disk cannot be killed.
    pub(super) disk: Option<Disk>,
    pub(super) process: Option<Process>,
    pub(super) sync_delayer: Option<SyncDelayer>,
    pub(super) is_paused: bool,
    pub(super) api: Api,
}

impl Node {
    /// Returns true if the process exists and is not paused.
    pub fn is_running(&self) -> bool {
        self.process.is_some() && !self.is_paused
    }

    /// Fails if the process has exited by itself.
    pub(super) fn check_running(&self) -> Result<()> {
        Ok(self.process.as_ref().map_or(Ok(()), Process::check_running)?)
    }

    /// The process id, if there is a process.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// The client for this member.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        self.process.as_ref().map_or_else(|| "(not running)".to_owned(), Process::log_tail)
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    /// `--data-dir`.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The file that holds its log.
    pub fn log_path(&self) -> &Path {
        &self.log_path
    }
}
