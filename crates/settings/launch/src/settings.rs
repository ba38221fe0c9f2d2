//! Turns the arguments and variables of a launch into the settings of a member.

use std::path::{Path, PathBuf};

use config_reader::{Parsed, Stop};

use crate::{Launch, Outcome, UNCERTAIN, UNKNOWN};

impl Launch {
    /// Reads the settings as the member's start does. That opens some of their files, so `locate` first says where this process finds
    /// each path in a flag or a variable. The paths inside a configuration file are left to the caller.
    pub fn read_settings(&self, locate: impl Fn(&Path) -> PathBuf) -> Result<Parsed, Stop> {
        let located = |name: &str, value: &str| {
            let is_path = config_reader::find(&flag_name(name)).is_some_and(|flag| flag.is_path);
            match is_path && !value.is_empty() {
                true => locate(Path::new(value)).display().to_string(),
                false => value.to_owned(),
            }
        };
        let mut arguments = Vec::new();
        for word in &self.arguments {
            arguments.push(match word.split_once('=') {
                Some((name, value)) => format!("{name}={}", located(name, value)),
                None => word.clone(),
            });
        }
        let variables =
            self.variables.iter().map(|(name, value)| (name.clone(), located(name, value)));
        config_reader::read(&arguments, &Vec::from_iter(variables))
    }

    /// Removes the settings whose values are unknown, and those that need them. URLs are valid only together. Returns the unknown flags.
    pub fn drop_unknown(&mut self) -> Vec<String> {
        let Self { arguments, variables, notes, .. } = self;
        variables.retain(|name, _| name.starts_with("ETCD"));
        let of_variables =
            variables.iter().filter(|(_, value)| value.contains(UNKNOWN)).map(|(name, _)| name);
        let unknown: Vec<String> = arguments
            .iter()
            .filter(|word| word.contains(UNKNOWN))
            .chain(of_variables)
            .map(|setting| flag_name(setting))
            .collect();
        let is_urls = |name: &String| name.ends_with("-urls");
        let is_unknown = |name: &str| unknown.iter().any(|other| other == name);
        let is_kept = |name: String| {
            let needed = config_reader::find(&name).and_then(|flag| flag.needs);
            !(is_unknown(&name)
                || needed.is_some_and(is_unknown)
                || (is_urls(&name) && unknown.iter().any(is_urls)))
        };
        arguments.retain(|word| is_kept(flag_name(word)));
        variables.retain(|name, _| is_kept(flag_name(name)));
        for name in &unknown {
            // Without one of its files, the result would be that of other settings.
            let outcome =
                if name.ends_with("-file") { Outcome::Failed } else { Outcome::Unchecked };
            notes.push((outcome, format!("the value of {name:?} {UNCERTAIN}")));
        }
        unknown
    }
}

/// Replaces each path by the one at which this process finds the file.
pub fn locate_tls_files(settings: &mut tls::Settings, locate: impl Fn(&Path) -> PathBuf) {
    let pairs = settings.pair.iter_mut().chain(&mut settings.client_pair);
    let files = pairs.flat_map(|pair| [&mut pair.certificate, &mut pair.key]);
    for path in files.chain(&mut settings.trusted_ca).chain(&mut settings.revoked) {
        *path = locate(path);
    }
}

/// Returns the flag of an argument or a variable.
pub(crate) fn flag_name(setting: &str) -> String {
    let name = setting.split('=').next().unwrap_or_default();
    name.trim_start_matches('-').trim_start_matches("ETCD_").to_lowercase().replace('_', "-")
}
