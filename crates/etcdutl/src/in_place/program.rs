//! Finds out whether the member's program joins by itself after a reset. etcd ignores the file that says so, and a release
//! that is too old may do the same.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use automation::recovery::Program;
use automation::releases;
use launch::Runs;

use super::swap::Owner;

/// Where systemd searches for a program without a path.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The group `nogroup`.
const NO_GROUP: u32 = 65_534;

/// `user` is the member's.
pub(super) fn identify(runs: &Runs, user: Owner) -> Program {
    match runs {
        Runs::Binary(path) => match find(path).and_then(|path| ask_version(&path, user)) {
            Some(output) if output.starts_with("etcd Version") => {
                // The second label is that of 0.5.0.
                let labels = ["retcd release: ", "retcd Version: "];
                let version = output
                    .lines()
                    .find_map(|line| labels.iter().find_map(|label| line.strip_prefix(label)));
                version.and_then(of_release).unwrap_or(Program::IgnoresGuard)
            }
            Some(_) | None => Program::Unknown,
        },
        Runs::Image(image) => of_image(image),
        Runs::Unknown => Program::Unknown,
    }
}

/// retcd's tags have its release, as in `3.6.18-retcd0.5-root`.
fn of_image(image: &str) -> Program {
    match image.rsplit_once("retcd") {
        Some((_, rest)) => of_release(rest).unwrap_or(Program::Unknown),
        None if image.contains('@') => Program::Unknown,
        None => Program::IgnoresGuard,
    }
}

/// Reads a text that begins with a version such as `0.5`.
fn of_release(text: &str) -> Option<Program> {
    Some(if releases::is_supported(text)? { Program::Retcd } else { Program::IgnoresGuard })
}

fn find(program: &Path) -> Option<PathBuf> {
    // An absolute path replaces the directory.
    std::env::split_paths(SEARCH_PATH).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Runs only a binary, because a script may ignore its arguments and start the member. It runs as the member's user, who may be able to
/// replace it.
fn ask_version(path: &Path, user: Owner) -> Option<String> {
    let mut magic = [0; 4];
    File::open(path).ok()?.read_exact(&mut magic).ok()?;
    if magic != *b"\x7fELF" {
        return None;
    }
    let mut command = Command::new(path);
    command.arg("--version").env_clear().current_dir("/").stdin(Stdio::null());
    if rustix::process::geteuid().is_root() {
        command.uid(user.uid).gid(user.gid.unwrap_or(NO_GROUP));
    }
    Some(String::from_utf8_lossy(&command.output().ok()?.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_that_does_not_report_an_etcd_version_is_unknown() {
        let user = Owner { uid: rustix::process::geteuid().as_raw(), gid: None };
        assert_eq!(identify(&Runs::Binary("true".into()), user), Program::Unknown);
    }

    #[test]
    fn image_tag_tells_the_program() {
        for (image, expected) in [
            ("localhost/etcd:3.6.18-retcd0.5-root", Program::Retcd),
            ("docker.io/library/retcd:3.5.37-retcd0.10", Program::Retcd),
            ("docker.io/library/retcd:3.5.37-retcd0.3", Program::IgnoresGuard),
            ("registry.k8s.io/etcd:3.6.5-0", Program::IgnoresGuard),
            ("example.org/retcd:3.5.37", Program::Unknown),
            ("example.org/etcd@sha256:00", Program::Unknown),
        ] {
            assert_eq!(of_image(image), expected, "{image}");
        }
    }
}
