//! The connection settings that a printed command repeats, so that it reaches the same cluster from any shell and directory.

use diagnosis::Connection;

use super::{Values, variable};
use crate::spec::GLOBAL;

pub(super) fn connection(values: &Values<'_>, user: Option<&str>) -> Connection {
    let mut connection = Connection::default();
    let is_set =
        |flag| values.environment.variables.iter().any(|(name, _)| *name == variable(flag));
    for flag in GLOBAL.iter().filter(|flag| is_set(flag.name)) {
        connection.use_variable(flag.name);
    }
    for flag in GLOBAL.iter().filter(|flag| values.is_given(flag.name)) {
        match flag.name {
            "cacert" | "cert" | "key" => {
                let path = values.text(flag.name);
                let absolute = std::path::absolute(&path);
                connection
                    .set(flag.name, &absolute.map_or(path, |path| path.display().to_string()));
            }
            "insecure-skip-tls-verify" | "insecure-transport" => {
                connection.set(flag.name, &values.bool(flag.name).to_string());
            }
            "auth-jwt-token" => connection.inherit(flag.name, None),
            // It would replace the endpoint of the command.
            "discovery-srv" if is_set(flag.name) => connection.set(flag.name, ""),
            _ => {}
        }
    }
    match user {
        Some(name) if is_set("user") => connection.inherit("user", Some(name)),
        Some(name) => connection.set("user", name),
        None => {}
    }
    for flag in GLOBAL {
        // Commands name the endpoints that discovery has found.
        let is_replaced =
            values.is_given("discovery-srv") && matches!(flag.name, "discovery-srv" | "endpoints");
        if values.environment.get(flag.name).is_some() && !is_replaced {
            connection.imply(flag.name);
        }
    }
    if values.has_default_endpoint() {
        connection.imply("endpoints");
    }
    connection
}
