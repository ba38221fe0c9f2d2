//! `del`, with its dry run, and its question before a large deletion.

use proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use rpc::errors::Error as Etcd;

use super::bulk::cluster::Cluster;
use super::bulk::pages::Pages;
use super::{Outcome, kv, run, show};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::{Answer, Format, shown};
use crate::{Exit, Failure, terminal};

/// A person is asked before a deletion of more keys.
const UNASKED_KEYS_MAX: i64 = 1000;

pub(crate) fn del(invocation: &Invocation<'_>) -> Outcome {
    let request = kv::delete_request(&invocation.flags, &invocation.arguments)?;
    run(invocation, async |mut globals| {
        if invocation.flags.bool("dry-run") {
            return list(&globals, request).await;
        }
        if !request.range_end.is_empty() && terminal::is_run_by_a_person() {
            confirm(&globals, &request).await?;
            globals.restart_deadline();
        }
        let response =
            globals.client().await?.delete_range(request).await.map_err(Failure::error)?;
        show(Answer::Del(&response), globals.style)
    })
}

async fn list(globals: &Globals, request: DeleteRangeRequest) -> Outcome {
    if globals.style.format != Format::Simple {
        return Err(Failure::new(Exit::BadFeature, "del --dry-run prints only simple"));
    }
    let range = (request.key, request.range_end);
    let (cluster, revision, count) =
        Cluster::open(globals.quiet_client().await?, range.clone()).await?;
    let mut pages = Pages::of_range(&cluster, range, revision).keys_only();
    let mut output = terminal::Buffered::default();
    while let Some(kv) = pages.next().await? {
        output.line(shown::key(&kv.key).as_bytes());
    }
    output.line(format!("Dry run: {} would be deleted.", shown::keys(count)).as_bytes());
    Ok(())
}

async fn confirm(globals: &Globals, request: &DeleteRangeRequest) -> Outcome {
    let (key, range_end) = (request.key.clone(), request.range_end.clone());
    let read = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let count = match globals.client().await?.range(read).await {
        Ok(response) => response.count,
        // A user who may only write cannot count the keys.
        Err(error) if error.etcd() == Some(Etcd::PermissionDenied) => return Ok(()),
        Err(error) => return Err(Failure::error(error)),
    };
    if count <= UNASKED_KEYS_MAX {
        return Ok(());
    }
    match etcdutl::terminal::confirm(&format!("Delete {count} keys?")).map_err(Failure::error)? {
        true => Ok(()),
        false => Err(Failure::error("nothing was deleted; to list the keys, add --dry-run")),
    }
}
