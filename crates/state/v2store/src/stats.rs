//! Counters of requests.

use serde::{Deserialize, Serialize};

use crate::{Code, Error};

/// Numbers of requests since the member was created, by kind and success. Serializes to the body of etcd's response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Stats {
    pub gets_success: u64,
    pub gets_fail: u64,
    pub sets_success: u64,
    pub sets_fail: u64,
    pub delete_success: u64,
    pub delete_fail: u64,
    pub update_success: u64,
    pub update_fail: u64,
    pub create_success: u64,
    pub create_fail: u64,
    pub compare_and_swap_success: u64,
    pub compare_and_swap_fail: u64,
    pub compare_and_delete_success: u64,
    pub compare_and_delete_fail: u64,
    pub expire_count: u64,
    /// Watchers at this time.
    pub watchers: u64,
}

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Get,
    Set,
    Delete,
    Update,
    Create,
    CompareAndSwap,
    CompareAndDelete,
}

impl Stats {
    pub(crate) fn count<T>(&mut self, kind: Kind, result: &Result<T, Error>) {
        let (success, fail) = match kind {
            Kind::Get => (&mut self.gets_success, &mut self.gets_fail),
            Kind::Set => (&mut self.sets_success, &mut self.sets_fail),
            Kind::Delete => (&mut self.delete_success, &mut self.delete_fail),
            Kind::Update => (&mut self.update_success, &mut self.update_fail),
            Kind::Create => (&mut self.create_success, &mut self.create_fail),
            Kind::CompareAndSwap => {
                (&mut self.compare_and_swap_success, &mut self.compare_and_swap_fail)
            }
            Kind::CompareAndDelete => {
                (&mut self.compare_and_delete_success, &mut self.compare_and_delete_fail)
            }
        };
        let is_failure = result.as_ref().is_err_and(|error| !counts_as_success(kind, error.code));
        *(if is_failure { fail } else { success }) += 1;
    }
}

/// Whether etcd counts this refusal as a success.
fn counts_as_success(kind: Kind, code: Code) -> bool {
    match kind {
        Kind::Get | Kind::Set | Kind::Create => false,
        Kind::Delete | Kind::CompareAndSwap => code == Code::ReadOnly,
        Kind::Update => matches!(code, Code::ReadOnly | Code::NotFile | Code::RaftInternal),
        Kind::CompareAndDelete => matches!(code, Code::NotFile | Code::CompareFailed),
    }
}
