//! `snapshot.sh`: saves a snapshot of the first healthy member, and then deletes old snapshots.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::run;
use super::settings::Settings;
use crate::old_snapshots::{State, keep_if_other};

/// The file name of a snapshot, in UTC. Names sort by time.
const NAME_FORMAT: &str = "db-%Y-%m-%d_%H-%M";

/// Pods that are tried. The CronJob does not know the number of replicas.
const PODS_MAX: u8 = 7;

/// `snapshot.sh`.
pub(crate) fn snapshot() -> Result<()> {
    let settings = Settings::from_environment()?;
    let directory = Path::new(settings.get("ETCD_SNAPSHOTS_DIR").unwrap_or("/snapshots"));
    let limit = settings.get("ETCD_SNAPSHOT_HISTORY_LIMIT").unwrap_or("1");
    let limit = limit
        .parse()
        .with_context(|| format!("ETCD_SNAPSHOT_HISTORY_LIMIT is {limit:?}, not a number"))?;
    fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    delete_partial(directory)?;

    let pods = (0..PODS_MAX).filter_map(|ordinal| settings.pod(ordinal));
    let mut endpoints: Vec<String> = pods.map(|(_, endpoint)| endpoint).collect();
    if endpoints.is_empty() {
        endpoints.push(settings.own_endpoint());
    }
    for endpoint in endpoints {
        let name = jiff::Timestamp::now().strftime(NAME_FORMAT).to_string();
        // A member without a quorum would send old data.
        let saved = run(settings.etcdctl(&endpoint).args(["endpoint", "health"])).and_then(|()| {
            run(settings.etcdctl(&endpoint).args(["snapshot", "save"]).arg(directory.join(&name)))
        });
        match saved {
            Ok(()) => {
                let current = State::of_file(&directory.join(&name))
                    .context("check the new snapshot; the old snapshots are kept")?;
                return delete_old(directory, &name, &current, limit);
            }
            Err(error) => eprintln!("entrypoint: no snapshot from {endpoint}: {error:#}"),
        }
    }
    bail!("no member sent a snapshot; the old snapshots are kept")
}

/// Deletes the files of killed jobs, which would fill the volume. The CronJob runs one job at a time.
fn delete_partial(directory: &Path) -> Result<()> {
    let context = || format!("list {}", directory.display());
    for entry in fs::read_dir(directory).with_context(context)? {
        let path = entry.with_context(context)?.path();
        let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".part"));
        if name.is_some_and(|name| jiff::civil::DateTime::strptime(NAME_FORMAT, name).is_ok()) {
            fs::remove_file(&path).with_context(|| format!("delete {}", path.display()))?;
        }
    }
    Ok(())
}

/// Keeps the new snapshot and the `limit` latest of the others, and those of another state. Files with other names stay, and do not count.
fn delete_old(directory: &Path, new: &str, current: &State, limit: usize) -> Result<()> {
    let context = || format!("list {}", directory.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).with_context(context)? {
        names.extend(entry.with_context(context)?.file_name().into_string());
    }
    names.retain(|name| name != new && jiff::civil::DateTime::strptime(NAME_FORMAT, name).is_ok());
    names.sort_unstable();
    // After a loss of the data, the latest files are ahead. By the time that they expire, the cluster may have passed them.
    while let Some(latest) = names.last()
        && keep_if_other(&directory.join(latest), current)?
    {
        names.pop();
    }
    for name in names.iter().rev().skip(limit) {
        let path = directory.join(name);
        if !keep_if_other(&path, current)? {
            fs::remove_file(&path).with_context(|| format!("delete {}", path.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_history_counts_only_complete_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        // The clock was set back before the new snapshot.
        let kept =
            ["db-2020-01-01_00-00", "db-2025-03-01_10-00", "db-2025-04-01_10-00.part", "db-x"];
        for name in kept.iter().chain(&["db-2025-02-01_10-00", "db-2024-12-31_23-59"]) {
            fs::write(directory.path().join(name), "").unwrap();
        }
        delete_old(directory.path(), kept[0], &State::default(), 1).unwrap();
        let entries = fs::read_dir(directory.path()).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, kept);

        delete_partial(directory.path()).unwrap();
        assert_eq!(
            kept.map(|name| directory.path().join(name).exists()),
            [true, true, false, true]
        );
    }
}
