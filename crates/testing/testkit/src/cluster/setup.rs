//! Settings that all runs share.

use std::path::PathBuf;

use anyhow::Result;

use super::kind::Kind;
use super::members::{self, Cluster};
use super::trial::Trial;
use super::workload;

/// Settings of all runs with members of chosen programs.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seed of the operations, and of all other random choices.
    pub seed: u64,
    /// Additional flags for all members.
    pub flags: Vec<String>,
    /// Folder for data directories and logs.
    pub folder: PathBuf,
}

impl Setup {
    /// The same settings with a subfolder.
    #[must_use]
    pub fn below(&self, name: &str) -> Self {
        Self { folder: self.folder.join(name), ..self.clone() }
    }

    /// Settings of a cluster of these programs, without proxies and disks.
    pub(crate) fn members(&self, kinds: Vec<Kind>) -> members::Config {
        members::Config {
            kinds,
            flags: self.flags.clone(),
            folder: self.folder.clone(),
            is_proxied: false,
            has_disks: false,
        }
    }

    /// Starts a cluster of these programs for a run with a checked workload.
    pub(crate) async fn trial(&self, kinds: Vec<Kind>) -> Result<Trial> {
        Ok(self.trial_on(Cluster::start(self.members(kinds)).await?))
    }

    /// Prepares a run with a checked workload on a running cluster.
    pub(crate) fn trial_on(&self, cluster: Cluster) -> Trial {
        Trial::new(cluster, workload::Config { seed: self.seed, ..workload::Config::default() })
    }
}
