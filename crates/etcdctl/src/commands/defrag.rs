//! `defrag`: with `--data-dir` the files of a member that does not run, otherwise members, one endpoint after the other: a member does not serve requests while it defragments, so two at once could cost the
//! quorum. Each member has the time of `--command-timeout`.

use std::path::Path;

use etcdutl::progress::during;
use tokio::time::Instant;

use super::{Outcome, endpoints_of, member_at, run};
use crate::command_line::Invocation;
use crate::terminal;
use crate::{Exit, Failure};

const DATA_DIR_NOTICE: &str =
    "Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n";

pub(crate) fn defrag(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    let data = invocation.flags.text("data-dir");
    if !data.is_empty() {
        terminal::error_line(DATA_DIR_NOTICE);
        return etcdutl::defrag(Path::new(&data)).map_err(Failure::error);
    }
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let mut failures = 0;
        for endpoint in endpoints_of(invocation, &globals).await? {
            let begun = Instant::now();
            let deadline = begun + globals.command_timeout;
            let member = member_at(&client, &endpoint)?.with_deadline(Some(deadline));
            let result = during(&format!("Defragmenting {endpoint}"), member.defragment()).await;
            let took = match etcdutl::version::of_archive().prints_defrag_duration() {
                true => format!(". took {}", gotext::format_duration(begun.elapsed())),
                false => String::new(),
            };
            match result {
                Ok(_) => terminal::out_line(&format!(
                    "Finished defragmenting etcd member[{endpoint}]{took}"
                )),
                Err(error) => {
                    let period = if took.is_empty() { "" } else { "." };
                    terminal::error_line(&format!(
                        "Failed to defragment etcd member[{endpoint}]{took}{period} ({error})"
                    ));
                    failures += 1;
                }
            }
        }
        if failures == 0 { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
    })
}
