//! Members leave nothing behind in their process. This is the only test in its binary, because it counts the threads and
//! descriptors of the whole process.
#![expect(clippy::unwrap_used, reason = "a failure in a helper is a failure of the test")]

use std::fs;
use std::time::{Duration, Instant};

use retcd::etcdserverpb::WatchCreateRequest;
use retcd::{Member, start_cluster};

/// The resources of this process.
#[derive(Debug, PartialEq, Eq)]
struct Resources {
    threads: usize,
    descriptors: usize,
    mapped_databases: usize,
}

impl Resources {
    fn count() -> Self {
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        Self {
            threads: fs::read_dir("/proc/self/task").unwrap().count(),
            descriptors: fs::read_dir("/proc/self/fd").unwrap().count(),
            mapped_databases: maps.matches("/member/snap/db").count(),
        }
    }
}

/// Runs a cluster that is stopped with a watch open: gracefully, or by a drop. The clients end with the runtime.
fn run_cluster(names: &[&str], is_graceful: bool) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let builders = names.iter().map(|name| Member::builder().name(*name));
        let members = start_cluster(builders).await.unwrap();
        members[0].ready().await.unwrap();
        let client = members[0].client().await.unwrap();
        let request = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
        let _watch = client.watch(request).await.unwrap();
        client.put("key", "value").await.unwrap();
        if is_graceful {
            for member in members {
                member.shutdown().await.unwrap();
            }
        }
    });
}

#[test]
fn hundred_members_leak_no_thread_or_descriptor() {
    // The first runtime of a process creates a socket pair for signals, and keeps it.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let before = Resources::count();
    for round in 0..94 {
        run_cluster(&["a"], round % 2 == 0);
    }
    run_cluster(&["a", "b", "c"], true);
    run_cluster(&["a", "b", "c"], false);

    // The kernel lists a thread for a moment after it was joined.
    let deadline = Instant::now() + Duration::from_secs(30);
    while Resources::count().threads > before.threads && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(Resources::count(), before);
}
