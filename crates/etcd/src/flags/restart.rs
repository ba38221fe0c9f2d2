//! Reads the configuration again as the next start would, so that `etcdctl doctor` finds a broken file while the member still runs.

use std::path::Path;
use std::sync::Arc;

use server::config::{Reloaded, Reloader};

use super::{Notice, Parsed, Stop};
use crate::log;

/// Returns the check; `None` if no file is part of the configuration, or if it comes from a pipe, which cannot be read again.
pub(super) fn check(
    parsed: &Parsed,
    args: &[String],
    environment: &[(String, String)],
) -> Option<Reloader> {
    let file = parsed.notices.iter().find_map(|notice| {
        if let Notice::FileLoaded { path } = notice { Some(Path::new(path)) } else { None }
    });
    if !file.map_or(parsed.config.reloader.is_some(), Path::is_file) {
        return None;
    }
    let (args, environment) = (args.to_vec(), environment.to_vec());
    Some(Reloader(Arc::new(move || match super::read(&args, &environment) {
        Ok(Parsed { config, log, .. }) => {
            check_log_directories(&log).map(|()| Reloaded { config, commit: Box::new(|| {}) })
        }
        Err(Stop::Usage(why) | Stop::Printed(why) | Stop::Refused { why, .. }) => {
            Err(log::without_passwords(&why))
        }
        Err(other @ (Stop::Help | Stop::Version | Stop::Shadowed { .. })) => {
            Err(format!("{other:?}"))
        }
    })))
}

/// Checks that each log file has its directory. With rotation, the start creates it.
fn check_log_directories(settings: &log::Settings) -> Result<(), String> {
    for output in settings.outputs.iter().filter(|_| settings.rotation.is_none()) {
        if let log::Output::File(path) = output
            && let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty())
            && !dir.is_dir()
        {
            return Err(format!("the directory of its log file {} is missing", path.display()));
        }
    }
    Ok(())
}
