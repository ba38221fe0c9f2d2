//! `downgrade validate`, `enable` and `cancel`, which etcd has since 3.6.

use proto::etcdserverpb::DowngradeRequest;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::{Outcome, run, show, text};
use crate::Failure;
use crate::command_line::Invocation;
use crate::output::Answer;

pub(crate) fn downgrade(invocation: &Invocation<'_>, action: DowngradeAction) -> Outcome {
    let version = match (action, invocation.arguments.as_slice()) {
        (DowngradeAction::Cancel, arguments) => {
            cmdline::refuse_surplus(arguments, 0)?;
            String::new()
        }
        (_, []) => return Err(Failure::arguments("TARGET_VERSION not provided")),
        (_, [version]) if version.is_empty() => {
            return Err(Failure::arguments("target version not provided"));
        }
        (_, [version]) => text(version),
        (_, _) => return Err(Failure::arguments("too many arguments")),
    };
    run(invocation, async |globals| {
        let request = DowngradeRequest { action: action.into(), version };
        let response = globals.client().await?.downgrade(request).await.map_err(Failure::error)?;
        show(Answer::Downgrade { action, response: &response }, globals.style)
    })
}
