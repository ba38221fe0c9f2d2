//! The `etcdutl` program. All code is in the library, since `etcdctl` has some of its commands too.

fn main() {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    std::process::exit(etcdutl::run(&arguments, buildinfo::commit!()).code());
}
