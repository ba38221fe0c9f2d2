//! The values that `etcdctl doctor` compares between members. Peers read them without authentication, so they have no secrets.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::flag::{Agreement, Flag, Kind, Secret};
use crate::table::{FLAGS, find};
use crate::value::{Value, list};
use crate::{AutoCompaction, Config, Url, go};

/// The value of a flag that is empty.
pub const NONE: &str = "none";

/// Returns the settings with this kind of agreement, by flag. A setting without effect is left out.
#[must_use]
pub fn settings(config: &Config, agreement: Agreement) -> BTreeMap<String, String> {
    let is_on = |name| {
        find(name)
            .and_then(|flag| value(flag, config))
            .is_some_and(|value| value != NONE && value != "false")
    };
    let flags =
        FLAGS.iter().filter(|flag| flag.agreement == agreement && flag.needs.is_none_or(is_on));
    flags.filter_map(|flag| Some((flag.name.to_owned(), value(flag, config)?))).collect()
}

/// Returns `None` for a secret, and for a value that is unknown because the member is embedded.
fn value(flag: &Flag, config: &Config) -> Option<String> {
    let value = match flag.compared {
        Some(compared) => compared(config),
        None => normalize(
            flag,
            &config.settings.iter().find(|setting| setting.name == flag.name)?.value,
        )?,
    };
    match flag.secret {
        Some(Secret::Password | Secret::Login | Secret::Token) => None,
        _ if value.is_empty() => Some(NONE.to_owned()),
        Some(Secret::Names) => Some(format!("a value with the hash {}", tls::fingerprint([value]))),
        Some(Secret::StoreUrl) | None => Some(value),
    }
}

fn normalize(flag: &Flag, text: &str) -> Option<String> {
    Some(match flag.kind {
        Kind::Bool => go::boolean(text)?.show(),
        Kind::Unsigned(_) | Kind::Signed => go::integer(text)?.to_string(),
        Kind::Duration => Duration::read(flag.name, text).ok()?.show(),
        Kind::List | Kind::Urls => list(text).show(),
        Kind::Text | Kind::OneOf(_) if text.is_empty() => flag.default.to_owned(),
        Kind::Text | Kind::OneOf(_) => text.trim_end_matches('/').to_owned(),
    })
}

pub(crate) fn retention(config: &Config) -> String {
    match config.auto_compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Periodic(period) => period.show(),
        AutoCompaction::Revision(count) => format!("{count} revisions"),
    }
}

pub(crate) fn store(config: &Config) -> String {
    // An invalid URL may have credentials.
    let url = config
        .backup
        .as_ref()
        .filter(|backup| backup.check().is_ok())
        .map_or("", |backup| &backup.url);
    url.trim_start_matches("file://").trim_end_matches('/').to_owned()
}

pub(crate) fn recipients(config: &Config) -> String {
    config.backup_options.codec().map(|codec| codec.recipients().show()).unwrap_or_default()
}

pub(crate) fn gates(config: &Config) -> String {
    Vec::from_iter(
        config
            .features
            .iter()
            .filter(|gate| gate.is_on && !gate.name.starts_with("LeaseCheckpoint"))
            .map(|gate| gate.name.to_owned()),
    )
    .show()
}

/// Each member has its own addresses, but one listener without TLS opens the whole cluster.
pub(crate) fn exposure<'u>(mut urls: impl Iterator<Item = &'u Url>) -> String {
    if !urls.any(crate::listeners::is_exposed) {
        "only https or local URLs"
    } else {
        "an http URL that other machines reach"
    }
    .to_owned()
}

/// Each member lists its own names.
pub(crate) fn hosts(config: &Config) -> String {
    let is_open =
        config.host_whitelist.is_empty() || config.host_whitelist.iter().any(|host| host == "*");
    if is_open { "*" } else { "a list of names" }.to_owned()
}

pub(crate) fn repair(config: &Config) -> String {
    if config.repairs_on_checksum && !config.auto_repair {
        "the default".to_owned()
    } else {
        config.auto_repair.show()
    }
}

/// Unlike the other feature gates, these two change when a lease ends.
pub(crate) fn lease_checkpoints(config: &Config) -> String {
    format!(
        "LeaseCheckpoint={},LeaseCheckpointPersist={}",
        config.lease_checkpoint_interval.is_some(),
        config.lease_checkpoint_persist
    )
}

pub(crate) fn tls_max_version(config: &Config) -> String {
    let is_limited = tls::Versions::parse("TLS1.2", "TLS1.2")
        .is_ok_and(|limited| limited == config.client_tls.versions);
    if is_limited { "TLS1.2" } else { "TLS1.3" }.to_owned()
}
