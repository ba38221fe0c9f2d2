//! Debian's etcdctl gets the same outputs from our server as from real etcd, and our etcdctl prints what Debian's prints.
//!
//! `cargo run --release -p testkit -- cli` runs the same, and shows the transcripts with `--show`.

use testkit::cli::{self, Side};
use testkit::programs::{self, Programs};

fn check(left: Side<'_>, right: Side<'_>, reference: &Programs) {
    let scripts = cli::scripts("").unwrap();
    let report = cli::compare(&scripts, left, right, reference.etcdutl.as_deref()).unwrap();
    assert!(report.steps > 200, "only {} steps ran", report.steps);
    assert!(report.differences.is_empty(), "{}", report.differences.join("\n"));
}

#[test]
fn etcdctl_3_5_sees_no_difference_between_our_server_and_real_etcd() {
    let Some(real) = programs::real_or_skip() else { return };
    let ours = programs::ours().unwrap();
    let left = Side { label: &real.label, etcd: &real.etcd, etcdctl: &real.etcdctl };
    check(left, Side { label: &ours.label, etcd: &ours.etcd, ..left }, &real);
}

#[test]
fn etcdctl_prints_the_same_as_etcdctl_3_5() {
    let Some(real) = programs::real_or_skip() else {
        return;
    };
    let ours = programs::ours().unwrap();
    let left = Side { label: &real.label, etcd: &real.etcd, etcdctl: &real.etcdctl };
    check(left, Side { label: "our etcdctl", etcdctl: &ours.etcdctl, ..left }, &real);
}
