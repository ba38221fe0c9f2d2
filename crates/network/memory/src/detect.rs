//! Finds the memory that this process may use: the limit of its cgroup, or else the memory of the machine.

use std::fs::read_to_string;
use std::path::Path;

/// Used without `/proc`. At this limit, all queues have their full size.
const FALLBACK_BYTES: u64 = 4 * 1024 * 1024 * 1024;

/// Returns the lowest of the machine's memory and the limits of this process's cgroup and its ancestors.
#[must_use]
pub fn detect() -> u64 {
    detect_below(Path::new("/"))
}

fn detect_below(root: &Path) -> u64 {
    let cgroups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = cgroups.lines().filter_map(|line| cgroup_limit(root, line));
    limits.chain(machine_bytes(root)).min().unwrap_or(FALLBACK_BYTES)
}

fn machine_bytes(root: &Path) -> Option<u64> {
    let text = read_to_string(root.join("proc/meminfo")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the limit for one line of `/proc/self/cgroup`, which has the form `id:controllers:path`.
fn cgroup_limit(root: &Path, line: &str) -> Option<u64> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (mount, files): (_, &[_]) = if controllers.is_empty() {
        // cgroup v2. Above `memory.high`, the kernel throttles the process.
        ("sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|name| name == "memory") {
        ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
    } else {
        return None;
    };
    // A container may see the host's path, but have its own cgroup mounted as the root. The last ancestor covers that case.
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    let paths = groups.flat_map(|group| files.iter().map(move |file| group.join(file)));
    // "max" means no limit, and is no number.
    paths
        .filter_map(|path| read_to_string(root.join(mount).join(path)).ok()?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:  1000 kB\nMemFree: 5 kB\n");

    fn detect_with(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        detect_below(root.path())
    }

    #[test]
    fn cgroup_v2_limit_of_an_ancestor_counts() {
        let own = ("proc/self/cgroup", "0::/pod/etcd\n");
        let unlimited = ("sys/fs/cgroup/pod/etcd/memory.max", "max\n");
        assert_eq!(detect_with(&[MACHINE, own, unlimited]), 1_024_000);
        let pod = ("sys/fs/cgroup/pod/memory.max", "5000\n");
        assert_eq!(detect_with(&[MACHINE, own, unlimited, pod]), 5000);
        let high = ("sys/fs/cgroup/pod/etcd/memory.high", "4000\n");
        assert_eq!(detect_with(&[MACHINE, own, unlimited, pod, high]), 4000);
    }

    #[test]
    fn cgroup_v1_limit_is_found_in_a_container_that_sees_the_hosts_path() {
        let own = ("proc/self/cgroup", "5:cpu:/docker/a\n4:memory:/docker/a\n");
        let file = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(detect_with(&[MACHINE, own, (file, "7000\n")]), 7000);
        assert_eq!(detect_with(&[MACHINE, own, (file, "9223372036854771712\n")]), 1_024_000);
    }

    #[test]
    fn limit_has_a_default_without_proc() {
        assert_eq!(detect_with(&[]), FALLBACK_BYTES);
    }
}
