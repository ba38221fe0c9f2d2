//! Completes keys, members, users and roles, by asking the cluster that the command line names.
//!
//! A person waits at the prompt, so any failure gives no candidates. A shell inserts a candidate without quotes, and any client may have
//! chosen a key. So only words without special characters are offered.

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use ids::MemberId;

use crate::Failure;
use crate::command_line::Invocation;
use crate::commands::block_on;
use crate::commands::ls::Level;
use crate::globals::Globals;
use crate::operand::{self, Operand};
use crate::password::Prompt;

const TIMEOUT: Duration = Duration::from_secs(2);

/// With more entries, none is offered. From a part of them, the shell would complete a prefix that the others do not have.
const ENTRIES_MAX: usize = 10_000;

/// Returns the candidates for the next argument of a command, or `None` if that argument is nothing that the cluster knows.
pub(crate) fn operands(invocation: &Invocation<'_>, typed: &str) -> Option<Vec<String>> {
    let operand = *operand::of(invocation).get(invocation.arguments.len())?;
    if operand == Operand::Permission {
        return Some(["read", "readwrite", "write"].map(str::to_owned).into());
    }
    let mut words = Vec::new();
    // Outside the runtime, because a look-up of SRV records starts its own.
    let globals = Globals::read(invocation, Prompt::Never);
    let ask = async {
        let asking = async { ask(&globals?.quiet_client().await?, operand, typed).await };
        words = tokio::time::timeout(TIMEOUT, asking).await.map_err(Failure::error)??;
        Ok(())
    };
    // Without a response, there are no candidates.
    let _ = block_on(Box::pin(ask));
    let hides_a_word = words.iter().any(|word| word.starts_with(typed) && !is_safe(word));
    words.retain(|word| is_safe(word));
    if hides_a_word && !typed.is_empty() && is_safe(typed) {
        // Otherwise the shell would complete another word as if it were the only one.
        words.push(typed.to_owned());
    }
    Some(words)
}

async fn ask(client: &Client, operand: Operand, typed: &str) -> Result<Vec<String>, Failure> {
    let words = match operand {
        Operand::Key => keys(client, typed).await,
        Operand::Member => client.member_list(false).await.map(|list| {
            let name = |member: proto::etcdserverpb::Member| match member.name.is_empty() {
                true => MemberId(member.id).to_string(),
                false => member.name,
            };
            list.members.into_iter().map(name).collect()
        }),
        Operand::User => client.user_list(Default::default()).await.map(|list| list.users),
        Operand::Role => client.role_list(Default::default()).await.map(|list| list.roles),
        Operand::Permission => Ok(Vec::new()),
    };
    words.map_err(Failure::error)
}

async fn keys(client: &Client, typed: &str) -> client::Result<Vec<String>> {
    let mut level = Level::new(Bytes::from(typed.to_owned()));
    let mut words = Vec::new();
    while let Some(request) = level.request() {
        let entries = level.accept(client.range(request).await?);
        words.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()));
        if words.len() > ENTRIES_MAX {
            return Ok(Vec::new());
        }
    }
    Ok(words)
}

/// A line that begins with `:` ends the list of candidates, and one with `-` would be a flag.
fn is_safe(word: &str) -> bool {
    let is_plain = |character: char| character.is_alphanumeric() || "/_-.:+,".contains(character);
    !word.starts_with([':', '-']) && word.chars().all(is_plain)
}
