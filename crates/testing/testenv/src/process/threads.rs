//! The number of client threads of a server under test.
//!
//! A member chooses it by its cores, and has only one on a small machine. So the tests set it: most to eight, the largest default, and
//! the others to one, where a thread that blocks stops all clients. The test's name decides, so a failure can be repeated.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

const VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// Relaxed: it is set before the first server starts, and guards no other data.
static KEEPS_DEFAULT: AtomicBool = AtomicBool::new(false);

/// Lets all servers of this process choose their own number of threads. For benchmarks.
pub fn keep_default_threads() {
    KEEPS_DEFAULT.store(true, Ordering::Relaxed);
}

/// Sets the number, unless the command or the environment has one.
pub(super) fn choose(command: &mut Command) {
    let is_set = command.get_envs().any(|(name, _)| name == VARIABLE)
        || std::env::var_os(VARIABLE).is_some();
    if !is_set && !KEEPS_DEFAULT.load(Ordering::Relaxed) {
        command.env(VARIABLE, of_test(std::thread::current().name().unwrap_or_default()));
    }
}

/// Returns 1 for about a quarter of the tests. The thread of a test has the test's path as its name; other threads get 8.
fn of_test(thread_name: &str) -> &'static str {
    let sum: usize = thread_name.bytes().map(usize::from).sum();
    if thread_name.contains("::") && sum.is_multiple_of(4) { "1" } else { "8" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_tests_get_one_thread_and_a_command_keeps_its_own_number() {
        let mut numbers = ["m::a", "m::b", "m::c", "m::d"].map(of_test);
        numbers.sort_unstable();
        assert_eq!(numbers, ["1", "8", "8", "8"]);
        assert_eq!(["main", ""].map(of_test), ["8"; 2]);
        let mut command = Command::new("etcd");
        choose(command.env(VARIABLE, "3"));
        assert_eq!(command.get_envs().next().unwrap().1.unwrap(), "3");
    }
}
