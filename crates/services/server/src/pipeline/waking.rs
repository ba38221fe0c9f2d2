//! Waking tasks from a thread outside their executor.

use tokio::runtime::Handle;

/// Up to this many tasks are woken directly.
const DIRECT_WAKES_MAX: usize = 2;

/// Calls `wake`, which wakes this number of tasks: directly if they are few, otherwise in a task on their executor. To wake
/// a task from another thread takes a lock and often a system call. Within the executor it takes neither, and tasks that
/// wake together write their answers with fewer system calls.
pub(crate) fn wake(tasks: usize, executor: &Handle, wake: impl FnOnce() + Send + 'static) {
    if tasks > DIRECT_WAKES_MAX {
        executor.spawn(async move { wake() });
    } else {
        wake();
    }
}
