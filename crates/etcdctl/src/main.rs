//! The `etcdctl` program. All code is in the library, so that tests can use it.

fn main() {
    let arguments = std::env::args_os().skip(1).collect();
    std::process::exit(etcdctl::run(arguments, buildinfo::commit!()));
}
