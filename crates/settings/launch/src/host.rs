//! The machine on which a member is installed. Tests replace it with a directory.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Runs `systemctl` with these arguments, and returns its output if it succeeds.
type Systemctl = Box<dyn Fn(&[&str]) -> Option<String>>;

pub(crate) struct Host {
    /// The directory with `etc` and `run`.
    pub(crate) root: PathBuf,
    /// Whether this process runs in a pod of Kubernetes.
    pub(crate) is_in_pod: bool,
    pub(crate) systemctl: Systemctl,
}

impl Host {
    pub(crate) fn this() -> Self {
        Self {
            root: "/".into(),
            is_in_pod: std::env::var_os("KUBERNETES_SERVICE_HOST").is_some(),
            systemctl: Box::new(systemctl),
        }
    }

    /// Returns the place of one of the system's absolute paths.
    pub(crate) fn path(&self, absolute: &str) -> PathBuf {
        self.root.join(absolute.trim_start_matches('/'))
    }

    /// Returns whether the unit with this file's name starts at boot.
    pub(crate) fn is_enabled(&self, unit: &Path) -> bool {
        self.enabled_dir().join(unit.file_name().unwrap_or_default()).exists()
    }

    /// Returns the directory that has a link for each enabled unit.
    pub(crate) fn enabled_dir(&self) -> PathBuf {
        self.path("/etc/systemd/system/multi-user.target.wants")
    }
}

fn systemctl(arguments: &[&str]) -> Option<String> {
    let mut systemctl = Command::new("systemctl");
    let output = systemctl.args(arguments).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
