//! `config show` and `config reload`.

use diagnosis::{Setting, Settings};
use serde::Serialize;

use super::operations::{clients, columns, decode, is_json, print_json, printable};
use super::{Outcome, run, text};
use crate::command_line::Invocation;
use crate::{Exit, Failure, terminal};

#[derive(Serialize)]
struct OfEndpoint {
    endpoint: String,
    #[serde(flatten)]
    settings: Settings,
}

pub(crate) fn show(invocation: &Invocation<'_>) -> Outcome {
    let names: Vec<String> = invocation.arguments.iter().map(|name| text(name)).collect();
    for_each_member(invocation, false, |endpoint, settings| {
        let all = &mut settings.settings;
        if let Some(unknown) =
            names.iter().find(|name| all.iter().all(|setting| setting.name != **name))
        {
            return Err(format!("it has no flag {unknown}"));
        }
        all.retain(|setting| names.is_empty() || names.contains(&setting.name));
        let row = |setting: &Setting| {
            let reloadable = if setting.is_reloadable { "yes" } else { "" };
            [&setting.name, &setting.source, reloadable, &setting.value].map(str::to_owned).into()
        };
        let head = ["FLAG", "SOURCE", "RELOADABLE", "VALUE"].map(str::to_owned).into();
        let table =
            columns(&std::iter::once(head).chain(all.iter().map(row)).collect::<Vec<_>>(), |_| {
                false
            });
        let error =
            settings.reload_error.iter().map(|error| format!("The last reload failed: {error}\n"));
        Ok(format!("{endpoint}\n{table}{}", error.collect::<String>()))
    })
}

pub(crate) fn reload(invocation: &Invocation<'_>) -> Outcome {
    if !invocation.arguments.is_empty() {
        return Err(Failure::arguments("config reload takes no arguments"));
    }
    for_each_member(invocation, true, |endpoint, _| {
        Ok(format!("Reloaded the configuration of {endpoint}\n"))
    })
}

/// Calls one member after the other. `render` may filter the settings, and returns their text.
fn for_each_member(
    invocation: &Invocation<'_>,
    reloads: bool,
    render: impl Fn(&str, &mut Settings) -> Result<String, String>,
) -> Outcome {
    run(invocation, async |globals| {
        let is_json = is_json(&globals)?;
        let (mut all, mut has_failed) = (Vec::new(), false);
        for (endpoint, client) in clients(invocation, &globals).await? {
            let response =
                decode(if reloads { client.reload().await } else { client.settings().await });
            match response
                .and_then(|mut settings| Ok((render(&endpoint, &mut settings)?, settings)))
            {
                Ok((_, settings)) if is_json => all.push(OfEndpoint { endpoint, settings }),
                Ok((text, _)) => terminal::out(printable(&text).as_bytes()),
                Err(error) => {
                    let action = if reloads { "reload" } else { "get" };
                    terminal::error_line(&printable(&format!(
                        "Failed to {action} the configuration of {endpoint}: {error}"
                    )));
                    has_failed = true;
                }
            }
        }
        if is_json {
            print_json(&all)?;
        }
        if has_failed { Err(Failure::silent(Exit::Error)) } else { Ok(()) }
    })
}
