//! `check v2store`: tells whether a member has content of the v2 API, with which etcd from 3.6 on does not start.
//!
//! Upstream: `etcdutl/etcdutl/check_command.go` (3.5.36).

use bootstrap::V2Content;
use cmdline::Failure;

use crate::files::member_dirs;
use crate::{Invocation, Outcome, print};

pub(crate) fn check_v2store(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let dirs = member_dirs(&flags.text("data-dir"), &flags.text("wal-dir"))?;
    let found = bootstrap::find_v2_content(&dirs).map_err(Failure::error)?;
    match found {
        V2Content { in_snapshot: false, in_log: false } => {
            print("No custom content found in both v2store and WAL records.\n")
        }
        V2Content { in_snapshot: true, in_log: false } => {
            Err(Failure::error("detected custom content in v2store"))
        }
        V2Content { in_snapshot: false, in_log: true } => {
            Err(Failure::error("detected custom v2 content in WAL records"))
        }
        V2Content { in_snapshot: true, in_log: true } => {
            Err(Failure::error("detected custom v2 content in both v2store and WAL records"))
        }
    }
}
