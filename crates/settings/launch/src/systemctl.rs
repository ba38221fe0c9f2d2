//! Asks the running systemd which files make up a unit. The settings come from those files.
//!
//! `systemctl show` is written for people: it drops the quotes of a command, and its form of variables and of environment files depends
//! on the version. So this asks only for names and paths, which all versions print alike.

use std::fs;
use std::path::{Path, PathBuf};

use crate::host::Host;
use crate::systemd::split;
use crate::{UNKNOWN, Variables};

/// The response of systemd about a unit's name.
pub(crate) enum Answer {
    Loaded(Loaded),
    /// systemd does not run, or has no such unit.
    NotLoaded,
    /// systemd runs, but `systemctl` has failed.
    Failed,
}

/// A unit that systemd has loaded.
pub(crate) struct Loaded {
    /// Its main name, if the file may be an alias.
    pub(crate) id: Option<String>,
    pub(crate) file: PathBuf,
    pub(crate) drop_ins: Vec<PathBuf>,
    /// Whether those files have changed since. systemd starts the version that it has loaded.
    pub(crate) needs_reload: bool,
    /// The variables that all services inherit.
    pub(crate) inherited: Variables,
}

/// Asks for the unit with this file's name.
pub(crate) fn ask(host: &Host, file: &Path) -> Answer {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // The test of `sd_booted(3)`.
    if !name.ends_with(".service") || !host.path("/run/systemd/system").is_dir() {
        return Answer::NotLoaded;
    }
    let properties = "--property=Id,LoadState,FragmentPath,DropInPaths,NeedDaemonReload";
    let Some(shown) = (host.systemctl)(&["show", properties, "--", &*name]) else {
        return Answer::Failed;
    };
    let value =
        |key: &str| shown.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    if value("LoadState") != Some("loaded") {
        return Answer::NotLoaded;
    }
    let Some(environment) = (host.systemctl)(&["show-environment"]) else {
        return Answer::Failed;
    };
    let mut inherited = Variables::new();
    for (name, text) in environment.lines().filter_map(|line| line.split_once('=')) {
        // Only newer versions quote a value.
        let known = if text.contains(['\'', '"']) { UNKNOWN.to_string() } else { text.to_owned() };
        inherited.insert(name.to_owned(), known);
    }
    Answer::Loaded(Loaded {
        id: value("Id").map(str::to_owned),
        file: value("FragmentPath").unwrap_or_default().into(),
        drop_ins: split(value("DropInPaths").unwrap_or_default())
            .into_iter()
            .map(PathBuf::from)
            .collect(),
        needs_reload: value("NeedDaemonReload") == Some("yes"),
        inherited,
    })
}

impl Loaded {
    pub(crate) fn is_from(&self, file: &Path) -> bool {
        fs::canonicalize(file)
            .is_ok_and(|file| fs::canonicalize(&self.file).is_ok_and(|own| own == file))
    }
}
