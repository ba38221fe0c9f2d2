//! The content of `ca/state.json`, and the names of all other files.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

pub(crate) const STATE_FILE: &str = "ca/state.json";
/// The format that is written. Formats 1 and 2 are read too: they only lack fields that have defaults.
pub(crate) const FORMAT: u32 = 3;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) format: u32,
    /// Random. It is in the names of the CAs, and in the cluster token.
    pub(crate) id: String,
    /// The place of a member's folder on its machine.
    pub(crate) install_dir: String,
    pub(crate) ca_days: u32,
    /// Unix time of `init`. Later CAs are valid from then on too, even if a clock that is ahead creates them.
    pub(crate) created: i64,
    /// The further hosts that `init` and `renew` gave to all members.
    pub(crate) hosts: Vec<String>,
    /// Number of the newest pair of CAs, from 1.
    pub(crate) generation: u32,
    /// The last step of a rotation that was taken.
    pub(crate) step: Step,
    pub(crate) holders: BTreeMap<String, Holder>,
    /// The revoked serial numbers, with the Unix time of their revocation.
    pub(crate) revoked: BTreeMap<String, i64>,
    pub(crate) crl_number: u64,
    /// Each member gets a certificate for `root`, and the settings of `--auto-join`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_auto_join: bool,
}

/// A member or a client.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Holder {
    /// Empty for a client.
    pub(crate) peer_urls: Vec<String>,
    pub(crate) hosts: BTreeSet<String>,
    pub(crate) days: u32,
    /// All serial numbers that were issued for its keys.
    pub(crate) serials: BTreeSet<String>,
    pub(crate) is_revoked: bool,
    /// Its certificate has no common name, so it stands for no user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_anonymous: bool,
    /// It is a member that has [`ROOT_CERTIFICATE`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_root_certificate: bool,
}

/// A step of the rotation of the CAs. Every machine needs the files of one step before any machine gets those of the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Creates new CAs, and trusts them beside the old ones.
    Trust,
    /// Signs all certificates with the new CAs.
    Sign,
    /// Stops trusting the old CAs.
    Finish,
}

impl Step {
    /// All steps in order.
    pub const ALL: [Self; 3] = [Self::Trust, Self::Sign, Self::Finish];

    /// Returns its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["trust", "sign", "finish"][self as usize]
    }

    /// Returns the step that may follow.
    #[must_use]
    pub fn next(self) -> Self {
        Self::ALL[(self as usize + 1) % Self::ALL.len()]
    }
}

/// The two CAs.
pub(crate) const CLIENT: &str = "client";
pub(crate) const PEER: &str = "peer";

/// The stem and the CA of a member's client certificate for the user `root`.
pub(crate) const ROOT_CERTIFICATE: (&str, &str) = ("root", CLIENT);

/// Returns the path of a CA without `.pem` or `-key.pem`.
pub(crate) fn ca_stem(ca: &str, generation: u32) -> String {
    format!("ca/{ca}-ca-{generation}")
}

impl State {
    pub(crate) fn signing_generation(&self) -> u32 {
        self.generation.saturating_sub((self.step == Step::Trust).into())
    }

    pub(crate) fn trusted_generations(&self) -> RangeInclusive<u32> {
        self.generation.saturating_sub((self.step != Step::Finish).into())..=self.generation
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = (&String, &Holder)> {
        self.holders.iter().filter(|(_, holder)| !holder.is_revoked)
    }

    pub(crate) fn member_names(&self) -> Vec<String> {
        let members = self.active().filter(|(_, holder)| holder.is_member());
        members.map(|(name, _)| name.clone()).collect()
    }
}

impl Holder {
    pub(crate) fn is_member(&self) -> bool {
        !self.peer_urls.is_empty()
    }

    /// Whether it accepts connections: a member, or a proxy.
    pub(crate) fn is_server(&self) -> bool {
        !self.hosts.is_empty()
    }

    pub(crate) fn folder(&self, name: &str) -> String {
        format!("{}/{name}", if self.is_member() { "members" } else { "clients" })
    }

    /// Returns the stems of its certificates' file names, each with its CA.
    pub(crate) fn certificates(&self) -> &'static [(&'static str, &'static str)] {
        if self.has_root_certificate {
            &[("server", CLIENT), ("peer", PEER), ROOT_CERTIFICATE]
        } else if self.is_member() {
            &[("server", CLIENT), ("peer", PEER)]
        } else {
            &[("client", CLIENT)]
        }
    }
}
