//! Limits the page cache of each member with a memory cgroup, of version 1 or 2. Needs root.
//!
//! A cgroup has one limit for all memory. So a thread keeps it at the member's other memory plus the size of the cache, and servers with
//! different heaps get the same cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup";
const FOLLOW_INTERVAL: Duration = Duration::from_millis(20);

/// The cgroup of one process. Dropping it lifts the limit, and removes the cgroup.
#[derive(Debug)]
pub(super) struct CacheLimit {
    _group: Arc<Group>,
}

#[derive(Debug)]
struct Group {
    path: PathBuf,
    is_v1: bool,
    pid: u32,
}

impl CacheLimit {
    /// Moves a process into a new cgroup. Pages that are cached already do not count against the limit.
    pub(super) fn new(pid: u32, cache_bytes: u64) -> Result<Self> {
        let (parent, is_v1) = parent_group()?;
        let path = parent.join(format!("retcd-bench-{pid}"));
        fs::create_dir(&path).with_context(|| format!("create the cgroup {}", path.display()))?;
        let group = Arc::new(Group { path, is_v1, pid });
        fs::write(group.path.join("cgroup.procs"), pid.to_string())?;
        group.follow(cache_bytes).context("limit the page cache")?;
        let weak = Arc::downgrade(&group);
        std::thread::spawn(move || {
            // Dirty pages can be in the way of a lower limit. The next turn tries again.
            while weak.upgrade().map(|group| group.follow(cache_bytes)).is_some() {
                std::thread::sleep(FOLLOW_INTERVAL);
            }
        });
        Ok(Self { _group: group })
    }
}

impl Group {
    fn follow(&self, cache_bytes: u64) -> Result<()> {
        let (usage, cache, limit) = match self.is_v1 {
            true => ("memory.usage_in_bytes", "cache ", "memory.limit_in_bytes"),
            false => ("memory.current", "file ", "memory.max"),
        };
        let read = |name| fs::read_to_string(self.path.join(name));
        let (usage, stat): (u64, _) = (read(usage)?.trim().parse()?, read("memory.stat")?);
        let cached = stat.lines().find_map(|line| line.strip_prefix(cache));
        let other = usage.saturating_sub(cached.context("memory.stat lacks the cache")?.parse()?);
        Ok(fs::write(self.path.join(limit), (other + cache_bytes).to_string())?)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Only an empty cgroup can be removed.
        if fs::remove_dir(&self.path).is_err() {
            let parent = if self.is_v1 { self.path.with_file_name("") } else { ROOT.into() };
            let moved = fs::write(parent.join("cgroup.procs"), self.pid.to_string());
            if let Err(error) = moved.and_then(|()| fs::remove_dir(&self.path)) {
                eprintln!("cannot remove the cgroup {}: {error}", self.path.display());
            }
        }
    }
}

/// Returns the nearest cgroup of this process whose children can have memory limits, and whether it is of version 1.
fn parent_group() -> Result<(PathBuf, bool)> {
    let groups = fs::read_to_string("/proc/self/cgroup")?;
    if let Some((_, own)) = groups.lines().find_map(|line| line.split_once(":memory:")) {
        return Ok((format!("{ROOT}/memory{own}").into(), true));
    }
    let own = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let delegates = |group: &&Path| {
        fs::read_to_string(group.join("cgroup.subtree_control"))
            .is_ok_and(|on| on.contains("memory"))
    };
    let parent = Path::new(&format!("{ROOT}{own}")).ancestors().find(delegates).map(Path::to_owned);
    Ok((parent.context("no cgroup has the memory controller")?, false))
}
