//! Runs etcd's own tests against our programs.
//!
//! The tests are built from etcd's repository. A *suite* is a checkout at the tag of the version to emulate, with the
//! test programs and the Go tools in its `bin` folder (`suite` has the names). Suites are not part of this project, and
//! are only read: each test runs in a folder of its own that links to the suite.
//!
//! ```text
//!  suite ──► tests (by name) ──► run: one process for each, in its own network and process namespace ──► outcome
//!  (checkout, bin/*.test)          │  bin/etcd = ours, ETCD_EMULATED_VERSION = the suite's                  │
//!                                  ▼                                                                        ▼
//!                               logs/VERSION/PACKAGE/TEST.log                       reasons ──► report (Markdown)
//! ```
//!
//! The tests use fixed ports, and leave processes behind when they fail. Because of the namespaces, several tests can
//! run at the same time, and the processes of a test end with it. This needs root, `unshare` and `ip`.
//!
//! A test that fails needs a line in the file of reasons, and a line there needs a test that does not pass. Otherwise
//! the run fails. For tests that skip themselves, the report shows the reason that the test prints.
//!
//! Tests with deadlines also measure the machine. For those, `control` compares a failure with etcd's results in the same run.

mod control;
mod outcome;
mod reasons;
mod report;
mod run;
mod suite;

pub use outcome::{Outcome, Verdict};
pub use reasons::Reasons;
pub use report::Report;
pub use run::{Options, Server, run};
pub use suite::{Package, Suite};
