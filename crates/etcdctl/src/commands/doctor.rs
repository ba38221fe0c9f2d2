//! `doctor`: collects the facts of all members, and prints what [`diagnosis::diagnose`] finds.

mod collect;
mod examine;

use std::fmt::Write as _;

use diagnosis::{Cluster, Diagnosis, Member, Severity, Status};
use gotext::escape_controls;
use serde::Serialize;

use super::operations::{is_json, print_json};
use super::{Outcome, run};
use crate::command_line::Invocation;
use crate::{Exit, Failure, terminal};

/// The JSON output.
#[derive(Serialize)]
struct Report<'a> {
    status: Status,
    #[serde(flatten)]
    diagnosis: &'a Diagnosis,
    members: &'a [Member],
}

pub(super) fn doctor(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("doctor takes no arguments"));
    }
    run(invocation, async |globals| {
        let is_json = is_json(&globals)?;
        let (cluster, diagnosis) = collect::diagnose(&globals).await;
        let status = diagnosis.status(&cluster);
        if is_json {
            print_json(&Report { status, diagnosis: &diagnosis, members: &cluster.members })?;
        } else {
            terminal::out(render(&cluster, &diagnosis, status).as_bytes());
        }
        // The codes up to 3 are those of Nagios plugins.
        let code = match status {
            Status::Ok => return Ok(()),
            Status::Warning => 1,
            Status::Critical => 2,
            Status::Unknown => 3,
            Status::Incomplete => 4,
        };
        Err(Failure::silent(Exit::OfCommand(code)))
    })
}

fn render(
    cluster: &Cluster,
    Diagnosis { findings, unchecked }: &Diagnosis,
    status: Status,
) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    for found in findings {
        let severity = if found.severity == Severity::Critical { "CRITICAL" } else { "WARNING" };
        let _ = writeln!(
            text,
            "{severity} {}: {}\n  Evidence: {}",
            found.check.name(),
            found.summary,
            found.evidence
        );
        let _ = writeln!(text, "  Fix: {}:\n    {}\n", found.advice, found.command);
    }
    for (number, entry) in unchecked.iter().enumerate() {
        let members = if entry.members.is_empty() {
            String::new()
        } else {
            format!("on {}: ", escape_controls(&entry.members.join(", ")))
        };
        let _ = writeln!(
            text,
            "{}  {members}{}",
            if number == 0 { "Not checked:\n" } else { "" },
            entry.reason
        );
    }
    let checked = cluster.members.iter().filter(|member| member.facts.is_some()).count();
    let result = match (status, findings.len()) {
        _ if checked == 0 => return text + "No member could be checked.\n",
        (Status::Unknown, _) => {
            return text + "The result is unknown: the member list could not be read.\n";
        }
        (Status::Incomplete, _) => {
            "the result is incomplete, because some checks could not run".to_owned()
        }
        (_, 0) => "no problems found".to_owned(),
        (_, 1) => "1 problem found".to_owned(),
        (_, count) => format!("{count} problems found"),
    };
    text + &format!("Checked {checked} of {} members: {result}.\n", cluster.members.len())
}
