//! `snapshot create`: makes a member take a backup into its `--backup-url`. It tries the endpoints until one succeeds.

use diagnosis::SavedBackup;

use super::operations::{clients, decode, is_json, print_json, printable};
use super::{Outcome, run};
use crate::command_line::Invocation;
use crate::{Exit, Failure, terminal};

pub(crate) fn create(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments(
            "snapshot create takes no arguments; 'snapshot save' writes a file",
        ));
    }
    run(invocation, async |globals| {
        let is_json = is_json(&globals)?;
        for (endpoint, client) in clients(invocation, &globals).await? {
            let backup = async {
                // The backup may take long, so a short call finds a member that hangs.
                client.settings().await?;
                let client =
                    if globals.has_command_timeout { client } else { client.with_timeout(None) };
                client.backup(invocation.flags.bool("new-store")).await
            };
            match decode::<SavedBackup>(backup.await) {
                Ok(saved) if is_json => return print_json(&saved),
                Ok(SavedBackup { chain, revision, bytes, is_encrypted }) => {
                    let (size, not) =
                        (gotext::format_bytes(bytes), if is_encrypted { "" } else { "not " });
                    terminal::out_line(&printable(&format!(
                        "Saved and verified backup {chain}: revision {revision}, {size}, {not}encrypted"
                    )));
                    return Ok(());
                }
                Err(error) => terminal::error_line(&printable(&format!(
                    "Failed to take a backup on {endpoint}: {error}"
                ))),
            }
        }
        Err(Failure::silent(Exit::Error))
    })
}
