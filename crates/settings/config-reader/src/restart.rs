//! Reads the configuration again as the next start would, so that `etcdctl doctor` finds a broken file while the member still runs.

use std::path::Path;
use std::sync::Arc;

use config::{Config, Reloaded, Reloader};
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::{Notice, Parsed};
use logging as log;

/// Returns the check.
pub(crate) fn check(
    parsed: &Parsed,
    args: &[String],
    environment: &[(String, String)],
) -> Reloader {
    let file = parsed.notices.iter().find_map(|notice| {
        if let Notice::FileLoaded { path } = notice { Some(Path::new(path)) } else { None }
    });
    if !file.map_or(parsed.config.reloader.is_some(), Path::is_file) {
        // No file is part of the configuration, or it comes from a pipe, which cannot be read again.
        let (config, log) = (parsed.config.clone(), parsed.log.clone());
        return Reloader(Arc::new(move || checked(config.clone(), &log)));
    }
    let (args, environment) = (args.to_vec(), environment.to_vec());
    Reloader(Arc::new(move || match super::read(&args, &environment) {
        Ok(Parsed { config, log, .. }) => checked(config, &log),
        Err(stop) => Err(stop.to_string()),
    }))
}

/// Returns the configuration if the member could open its log files.
fn checked(config: Config, settings: &log::Settings) -> Result<Reloaded, String> {
    let discards = settings.outputs.contains(&log::Output::File("/dev/null".into()));
    for output in settings.outputs.iter().filter(|_| !discards) {
        let log::Output::File(path) = output else { continue };
        let refused = |why: &str| format!("its log file {}: {why}", path.display());
        if path.is_dir() {
            return Err(refused("is a directory"));
        }
        // The start creates the file, and with rotation also its directories.
        let created = if settings.rotation.is_some() { usize::MAX } else { 1 };
        let absolute = std::path::absolute(path).map_err(|error| refused(&error.to_string()))?;
        // Opening a link whose target is missing creates the target.
        let absolute = match absolute.read_link() {
            Ok(target) if !absolute.exists() => absolute.with_file_name("").join(target),
            Ok(_) | Err(_) => absolute,
        };
        let existing =
            absolute.ancestors().take(created.saturating_add(1)).find(|path| path.exists());
        accessat(CWD, existing.unwrap_or(&absolute), Access::WRITE_OK, AtFlags::EACCESS)
            .map_err(|error| refused(&gotext::system_error(&error.into())))?;
    }
    Ok(Reloaded { config, commit: Box::new(|| {}) })
}
