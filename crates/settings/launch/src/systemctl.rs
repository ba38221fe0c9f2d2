//! Asks the running systemd for a unit. It has merged the drop-ins and replaced the specifiers, and it starts the version that it has
//! loaded, whatever the files say by now.

use std::fs;
use std::path::Path;

use crate::host::Host;

/// The properties that have the name and the syntax of their directive.
pub(crate) const PLAIN: [&str; 11] = [
    "UnsetEnvironment",
    "User",
    "DynamicUser",
    "PrivateTmp",
    "RootDirectory",
    "RootImage",
    "BindPaths",
    "BindReadOnlyPaths",
    "PassEnvironment",
    "TemporaryFileSystem",
    "Type",
];

const OTHERS: [&str; 7] = [
    "LoadState",
    "FragmentPath",
    "NeedDaemonReload",
    "ExecStart",
    "Environment",
    "EnvironmentFiles",
    "WorkingDirectory",
];

/// A unit that systemd has loaded.
#[derive(Debug)]
pub(crate) struct Loaded {
    /// The output of `systemctl show` for the service manager, and then for the unit.
    text: String,
}

impl Loaded {
    /// Returns the unit with this file's name. `None` means that systemd does not run, cannot be asked, or has no such unit.
    pub(crate) fn ask(host: &Host, file: &Path) -> Option<Self> {
        let name = file.file_name()?.to_str().filter(|name| name.ends_with(".service"))?;
        // The test of `sd_booted(3)`.
        if !host.path("/run/systemd/system").is_dir() {
            return None;
        }
        let properties = [&PLAIN[..], &OTHERS].concat().join(",");
        let show = &host.systemctl_show;
        let unit = show(&["--property", &properties, "--", name])?;
        // Services inherit the manager's environment.
        let loaded = Self { text: show(&["--property", "Environment"])? + &unit };
        (loaded.value("LoadState") == Some("loaded")).then_some(loaded)
    }

    /// Returns the file from which it was loaded.
    pub(crate) fn file(&self) -> &Path {
        Path::new(self.value("FragmentPath").unwrap_or_default())
    }

    pub(crate) fn is_from(&self, file: &Path) -> bool {
        fs::canonicalize(file)
            .is_ok_and(|file| fs::canonicalize(self.file()).is_ok_and(|own| own == file))
    }

    pub(crate) fn needs_reload(&self) -> bool {
        self.value("NeedDaemonReload") == Some("yes")
    }

    pub(crate) fn values<'a>(&'a self, key: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
        let all =
            self.text.lines().filter_map(move |line| line.strip_prefix(key)?.strip_prefix('='));
        all.filter(|value| !value.is_empty())
    }

    fn value<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.values(key).next_back()
    }

    /// Returns the values of `EnvironmentFile=`.
    pub(crate) fn environment_files(&self) -> impl Iterator<Item = String> {
        self.values("EnvironmentFiles").map(|value| {
            match value.strip_suffix(" (ignore_errors=yes)") {
                Some(path) => format!("-{path}"),
                None => value.trim_end_matches(" (ignore_errors=no)").to_owned(),
            }
        })
    }

    pub(crate) fn working_directory(&self) -> Option<&str> {
        Some(self.value("WorkingDirectory")?.trim_start_matches('!'))
    }

    /// Returns the program of `ExecStart=`, and its arguments. systemd joins those with spaces, and does not quote them.
    pub(crate) fn command(&self) -> Option<(&str, &str)> {
        let (program, rest) =
            self.value("ExecStart")?.strip_prefix("{ path=")?.split_once(" ; argv[]=")?;
        let (words, _) = rest.rsplit_once(" ; ignore_errors=")?;
        let arguments = words.strip_prefix(program).or_else(|| Some(words.split_once(' ')?.1));
        Some((program, arguments.unwrap_or_default().trim_start_matches(' ')))
    }
}
