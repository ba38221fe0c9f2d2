//! The integration tests of `testkit`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod auth;
mod auto_defrag;
mod auto_join;
mod cli;
mod client_faults;
mod cluster;
mod commands;
mod common;
mod differential;
mod discovery;
mod etcdctl;
mod etcdutl;
mod faults_of_etcd;
mod faulty;
mod full_volume;
mod growth;
mod hostile;
mod http;
mod http_proxies;
mod in_place;
mod kill;
mod leader_priority;
mod learner_reads;
mod metrics;
mod operations;
mod planned_operations;
mod point_in_time;
mod raw_responses;
mod recover;
mod released;
mod removal;
mod restored_members;
mod scheduled_backups;
mod scrub;
mod sick_member;
mod tracing;
mod waiting_locks;
mod wal_damage;
