//! `ETCD_*` variables: each flag has one. As in etcd, it is an error to set a flag on the command line and in the environment,
//! even to the same value.
//!
//! etcd only warns about a variable that it does not know. So a variable of another version than the emulated one never stops
//! the member: it takes effect if it can, and is otherwise treated as unknown ([`without_other_versions`]).

use std::collections::BTreeMap;

use config::flag::{Flag, Kind, Secret};
use config::version::Version;

use super::parse::{Given, Source, Values, check, insert};
use super::table::{ALIASES, find, names};
use super::{Notice, Parsed, Stop, suggest};

/// The variable with the version to emulate, which etcd does not have. It also works next to a configuration file: etcd may
/// read the same file, so the version cannot always be there.
pub(crate) const VERSION: &str = "ETCD_EMULATED_VERSION";

/// Adds the version to emulate to the values of a file, unless the file has one.
pub(crate) fn merge_version(
    environment: &[(String, String)],
    values: &mut Values,
) -> Option<Notice> {
    let (_, value) = environment.iter().find(|(key, value)| key == VERSION && !value.is_empty())?;
    let flag = find("emulated-version").filter(|flag| !values.contains_key(flag.name))?;
    insert(values, flag, Given::new(flag.name, value.clone(), Source::Environment));
    Some(Notice::EnvironmentUsed { name: VERSION.to_owned(), value: value.clone() })
}

/// The variable that sets a flag.
#[must_use]
pub fn variable(flag_name: &str) -> String {
    cmdline::variable("ETCD_", flag_name)
}

/// Adds the flags that the environment sets to those of the command line.
pub(crate) fn merge(
    environment: &[(String, String)],
    values: &mut Values,
) -> Result<Vec<Notice>, Stop> {
    let mut notices = Vec::new();
    if let Some((key, value)) =
        environment.iter().find(|(key, value)| key == "ETCD_VERSION" && !value.is_empty())
    {
        notices.push(Notice::EnvironmentSpecial { key: key.clone(), value: value.clone() });
    }
    for name in names().filter(|name| *name != "version") {
        let variable = variable(name);
        let Some((_, value)) = environment.iter().find(|(key, _)| *key == variable) else {
            continue;
        };
        let Some(flag) = find(name) else { continue };
        let is_on_command_line = |given: &Given| {
            given.source == Source::CommandLine
                && (given.as_name == name || given.other.as_deref() == Some(name))
        };
        if values.get(flag.name).is_some_and(is_on_command_line) {
            return Err(Stop::Shadowed { variable });
        }
        if value.is_empty() {
            continue;
        }
        // etcd ignores this variable, so a deployment may have it for another purpose.
        if flag.is_retcd_only
            && !(flag.is_safeguard && has_effect(flag, values))
            && let Err(why) = check(flag, value)
        {
            let meant = suggest::in_place_of(flag, value);
            notices.push(Notice::Warning(format!("{variable} is ignored: {why}{meant}")));
            continue;
        }
        check(flag, value).map_err(|why| {
            let meant = suggest::in_place_of(flag, value);
            Stop::refused(format!("invalid value {value:?} for {variable}: {why}{meant}"))
        })?;
        insert(values, flag, Given::new(name, value.clone(), Source::Environment));
        let value = redacted(flag.name, value);
        notices.push(Notice::EnvironmentUsed { name: variable, value });
    }
    // With only a warning, the backups would not be encrypted.
    if find("backup-recipient").is_some_and(|flag| has_effect(flag, values))
        && !values.contains_key("backup-recipient")
        && environment
            .iter()
            .any(|(key, value)| key == "ETCD_BACKUP_RECIPIENTS" && !value.is_empty())
    {
        return Err(Stop::refused(
            "ETCD_BACKUP_RECIPIENTS is unknown; write ETCD_BACKUP_RECIPIENT".to_owned(),
        ));
    }
    notices.extend(unknown(environment));
    Ok(notices)
}

/// Whether the flag that this one needs is on. It comes earlier in the table, so its variable was read already.
fn has_effect(flag: &Flag, values: &Values) -> bool {
    flag.needs.and_then(find).is_none_or(|needed| {
        values.get(needed.name).is_some_and(|given| match needed.kind == Kind::Bool {
            true => super::go::boolean(&given.value) == Some(true),
            false => !given.value.is_empty(),
        })
    })
}

/// Calls `read` without those variables that the emulated version does not have and that cause an error. Returns `None` if the
/// error has another cause.
pub(crate) fn without_other_versions(
    environment: &[(String, String)],
    version: Version,
    read: impl Fn(&[(String, String)]) -> Result<Parsed, Stop>,
) -> Option<Parsed> {
    let mut kept = Vec::new();
    let mut groups: BTreeMap<&str, Vec<(String, String)>> = BTreeMap::new();
    for entry in environment {
        match names().find(|name| variable(name) == entry.0).filter(|name| !has_flag(version, name))
        {
            // The settings of discovery work only together.
            Some(name) if name.starts_with("discovery") => {
                groups.entry("discovery").or_default().push(entry.clone())
            }
            Some(name) => groups.entry(name).or_default().push(entry.clone()),
            None => kept.push(entry.clone()),
        }
    }
    if groups.is_empty() {
        return None;
    }
    let mut parsed = read(&kept).ok()?;
    let mut notices = Vec::new();
    for group in groups.into_values() {
        let more = [kept.as_slice(), group.as_slice()].concat();
        match read(&more) {
            Ok(with_group) => (kept, parsed) = (more, with_group),
            Err(_) => {
                notices
                    .extend(group.into_iter().map(|(name, _)| Notice::EnvironmentUnknown { name }));
            }
        }
    }
    parsed.notices.extend(notices);
    Some(parsed)
}

/// Whether this version of etcd has a flag of this name, which may be an old one.
pub(crate) fn has_flag(version: Version, name: &str) -> bool {
    match ALIASES.iter().find(|alias| alias.old == name) {
        Some(alias) => alias.versions.contains(version),
        None => find(name).is_some_and(|flag| flag.versions.contains(version)),
    }
}

/// Variables with etcd's prefix that set nothing: most likely a misspelling.
fn unknown(environment: &[(String, String)]) -> impl Iterator<Item = Notice> {
    /// Variables that are read elsewhere, or by the tests of etcd.
    const KNOWN: &[&str] = &["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_VERSION"];
    environment
        .iter()
        .filter(|(key, _)| key.starts_with("ETCD_") && !KNOWN.contains(&key.as_str()))
        .filter(|(key, _)| !is_known(key))
        .map(|(key, _)| Notice::EnvironmentUnknown { name: key.clone() })
}

/// Whether a variable sets a flag.
pub(crate) fn is_known(key: &str) -> bool {
    key.strip_prefix("ETCD_")
        .is_some_and(|name| find(&name.to_lowercase().replace('_', "-")).is_some())
}

/// Returns a value without passwords, for the log.
pub(crate) fn redacted(name: &str, value: &str) -> String {
    match find(name).and_then(|flag| flag.secret) {
        Some(Secret::Password) => "***".to_owned(),
        Some(Secret::Login) => match value.split_once(':') {
            Some((user, _)) => format!("{user}:***"),
            None => value.to_owned(),
        },
        _ => logging::without_passwords(super::without_store_credentials(name, value)),
    }
}

/// Whether the value of this flag is a password, or may be written as `user:password`.
#[must_use]
pub fn may_have_password(name: &str) -> bool {
    matches!(find(name).and_then(|flag| flag.secret), Some(Secret::Password | Secret::Login))
}
