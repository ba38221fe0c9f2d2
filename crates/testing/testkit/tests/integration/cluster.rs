//! Short runs with clusters of real processes. `testkit cluster …` is for long runs, and for other programs.

use std::sync::{Mutex, PoisonError};

use testkit::cluster::faults::Fault;
use testkit::cluster::snapshot::Way;
use testkit::cluster::{
    Kind, Setup, deploy, failover, faults, learner, names, pairs, restore, roll, snapshot, tokens,
};
use testkit::{embed, programs};

use crate::common;

/// The programs that these tests mix: those that a cluster starts with, and those that join or replace them.
const KINDS: [&str; 2] = ["real", "ours"];

/// An election timeout that a busy machine does not reach, for tests whose requests must all succeed.
///
/// Our members skip it when they start; a cluster of only etcd members waits for a random part of it. The shortest TTL is 8 s with it.
pub(crate) const NO_ELECTIONS: &str = "--election-timeout=5000";

/// Held by a test that has network namespaces, because their names are the same in the whole process.
static NAMESPACES: Mutex<()> = Mutex::new(());

/// Runs a test in a folder that is kept if it fails. Skips the test if real etcd is missing.
fn with_kinds<F: Future<Output = anyhow::Result<()>>>(
    flags: &[&str],
    run: impl FnOnce(Setup, Kind, Kind) -> F,
) {
    if programs::real_or_skip().is_some() {
        let [first, second] = KINDS.map(|kind| Kind::parse(kind).unwrap());
        with_setup(flags, |setup| run(setup, first, second));
    }
}

fn with_setup<F: Future<Output = anyhow::Result<()>>>(
    flags: &[&str],
    run: impl FnOnce(Setup) -> F,
) {
    if common::skips_clusters() {
        return;
    }
    let folder = tempfile::Builder::new().prefix("retcd-cluster-").tempdir().unwrap();
    let (seed, flags) = (common::seed(), flags.iter().map(ToString::to_string).collect());
    let setup = Setup { seed, flags, folder: folder.path().to_owned() };
    if let Err(error) = common::runtime().block_on(run(setup)) {
        panic!("{error:#}\nkept logs and data directories in {}", folder.keep().display());
    }
}

#[test]
fn rolling_upgrade_keeps_members_equal_under_load() {
    with_kinds(&[], |setup, first, second| async move {
        let config = roll::Config { kinds: vec![first; 3], to: vec![second; 3], operations: 100 };
        let report = roll::run(&setup, &config).await?;
        assert_eq!((report.replaced, report.hashes), (6, 8));
        assert!(report.checked.acknowledged > 100 && report.checked.events > 100, "{report:?}");
        Ok(())
    });
}

#[test]
fn mixed_cluster_members_stay_equal() {
    with_kinds(&[NO_ELECTIONS], |setup, first, second| async move {
        let operations = testenv::count("RETCD_OPERATIONS", 600, 2_000);
        let config =
            pairs::Config { leader: first, follower: second, operations, has_users: false };
        let report = pairs::run(&setup, &config).await?;
        assert!(report.refusals > 0 && report.last.revision > 100, "{report:?}");
        Ok(())
    });
}

/// A leader of ours, with followers of the newest etcd releases.
#[test]
fn mixed_cluster_with_newer_etcd_stays_equal() {
    if !embed::are_there_or_skip() {
        return;
    }
    for version in embed::VERSIONS {
        with_setup(&[NO_ELECTIONS], |setup| async move {
            let leader = Kind::parse("ours")?;
            let follower = Kind::parse(&embed::label(version))?;
            let operations = testenv::count("RETCD_OPERATIONS", 600, 1_000);
            let config = pairs::Config { leader, follower, operations, has_users: false };
            let report = pairs::run(&setup, &config).await?;
            assert!(report.refusals > 0 && report.last.revision > 100, "{report:?}");
            Ok(())
        });
    }
}

#[test]
fn snapshot_brings_a_lagging_member_up_to_date() {
    with_kinds(&[], |setup, first, second| async move {
        let report = snapshot::run(&setup, &first, &second, Way::ALL).await?;
        assert!(report.snapshots >= 3, "{report:?}");
        Ok(())
    });
}

#[test]
fn learner_is_promoted_and_replaces_a_member() {
    // The run waits for an election and for leases, so the timeout cannot be longer.
    with_kinds(&["--election-timeout=2000"], |setup, first, second| async move {
        assert_eq!(learner::run(&setup, &first, &second).await?.replaced, 2);
        Ok(())
    });
}

#[test]
fn auth_tokens_and_permissions_hold_at_all_members() {
    with_kinds(&[NO_ELECTIONS, "--bcrypt-cost=4"], |setup, first, second| async move {
        let kinds = vec![first, second.clone(), second];
        let report = tokens::run(&setup, kinds).await?;
        assert_eq!((report.allowed, report.refused), (15, 27));
        Ok(())
    });
}

/// The durations depend on the machine's load, so they are only printed. `testkit cluster failover` measures them.
#[test]
fn killed_or_frozen_leader_fails_no_write() {
    for fault in [failover::Fault::Kill, failover::Fault::Freeze] {
        with_setup(&[], |setup| async move {
            let kinds = vec![Kind::parse("ours")?; 3];
            let report = failover::run(&setup, &kinds, fault, 1).await?;
            eprintln!("{report:?}");
            assert_eq!((report.deaths.len(), report.failed()), (1, 0));
            Ok(())
        });
    }
}

#[test]
fn faults_lose_no_acknowledged_write() {
    with_kinds(&[], |setup, first, second| async move {
        let config = faults::Config {
            cycles: common::number("RETCD_CYCLES", 4),
            kinds: vec![second.clone(), first, second],
            faults: faults::possible_or_skip(Fault::ALL).await,
            is_verbose: true,
        };
        let report = faults::run(&setup, &config).await?;
        assert!(report.checked.acknowledged > 0, "{report:?}");
        Ok(())
    });
}

#[test]
fn lock_has_one_holder_although_its_clients_repeat_their_calls() {
    with_setup(&[], |setup| async move {
        let config = faults::Config {
            cycles: common::number("RETCD_CYCLES", 4),
            kinds: vec![Kind::parse("ours")?; 3],
            faults: [&[Fault::StallLeader; 3][..], &[Fault::PauseFollower]].concat(),
            is_verbose: true,
        };
        let report = faults::run(&setup, &config).await?;
        assert!(report.checked.lock_turns > 0, "{report:?}");
        Ok(())
    });
}

/// Needs root, for network namespaces.
#[test]
fn deployment_of_the_documentation_works() {
    let Some(real) = programs::real_or_skip() else { return };
    if !deploy::is_available() {
        return testenv::skip("root", "network namespaces need root and iproute2");
    }
    if common::skips_clusters() {
        return;
    }
    let _namespaces = NAMESPACES.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = tempfile::Builder::new().prefix("retcd-deploy-").tempdir().unwrap();
    let [_, ours] = KINDS.map(|kind| Kind::parse(kind).unwrap());
    for scheme in [deploy::Scheme::Http, deploy::Scheme::Https] {
        let config = deploy::Config {
            kinds: vec![ours.clone(); 3],
            scheme,
            etcdctl: real.etcdctl.clone(),
            folder: folder.path().join(scheme.name()),
        };
        if let Err(error) = deploy::run(&config) {
            panic!("{}: {error:#}\nkept logs in {}", scheme.name(), folder.keep().display());
        }
    }
}

/// Needs root, for network namespaces.
#[test]
fn dial_and_sigterm_do_not_wait_for_hosts_that_are_silent() {
    if !names::is_available() {
        return testenv::skip("root", "network namespaces need root and iproute2");
    }
    let _namespaces = NAMESPACES.lock().unwrap_or_else(PoisonError::into_inner);
    with_setup(&[], async |setup| names::run(&Kind::parse("ours")?, &setup.folder).map(drop));
}

#[test]
fn snapshot_restore_after_all_data_is_lost() {
    with_kinds(&[NO_ELECTIONS, "--bcrypt-cost=4"], |setup, real, ours| async move {
        let (real, ours) = (restore::Tools::beside(real)?, restore::Tools::beside(ours)?);
        for (number, (saver, restorer)) in
            [(&ours, &ours), (&ours, &real), (&real, &ours)].into_iter().enumerate()
        {
            let report = restore::run(&setup.below(&number.to_string()), saver, restorer).await?;
            assert!(report.writes > 100 && report.keys > 50, "{report:?}");
        }
        Ok(())
    });
}
