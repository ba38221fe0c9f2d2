//! Short runs with clusters of real processes. `testkit cluster …` is for long runs, and for other programs.

use testkit::cluster::faults::Fault;
use testkit::cluster::snapshot::Way;
use testkit::cluster::{
    Kind, Setup, deploy, failover, faults, learner, names, pairs, restore, roll, snapshot, tokens,
};
use testkit::{embed, programs};

use crate::common;

/// The programs that these tests mix: those that a cluster starts with, and those that join or replace them.
const KINDS: [&str; 2] = ["real", "ours"];

/// Runs a test in a folder that is kept if it fails. Skips the test if real etcd is missing.
fn with_kinds<F: Future<Output = anyhow::Result<()>>>(run: impl FnOnce(Setup, Kind, Kind) -> F) {
    if programs::real_or_skip().is_some() {
        let [first, second] = KINDS.map(|kind| Kind::parse(kind).unwrap());
        with_setup(|setup| run(setup, first, second));
    }
}

fn with_setup<F: Future<Output = anyhow::Result<()>>>(run: impl FnOnce(Setup) -> F) {
    if common::skips_clusters() {
        return;
    }
    let _lock = common::cluster_lock();
    let folder = tempfile::Builder::new().prefix("retcd-cluster-").tempdir().unwrap();
    let (seed, flags) = (common::seed(), Vec::new());
    let setup = Setup { seed, flags, folder: folder.path().to_owned() };
    if let Err(error) = common::runtime().block_on(run(setup)) {
        panic!("{error:#}\nkept logs and data directories in {}", folder.keep().display());
    }
}

#[test]
fn rolling_upgrade_keeps_members_equal_under_load() {
    with_kinds(|setup, first, second| async move {
        let config = roll::Config { kinds: vec![first; 3], to: vec![second; 3], operations: 100 };
        let report = roll::run(&setup, &config).await?;
        assert_eq!((report.replaced, report.hashes), (6, 8));
        assert!(report.checked.acknowledged > 100 && report.checked.events > 100, "{report:?}");
        Ok(())
    });
}

#[test]
fn mixed_cluster_members_stay_equal() {
    with_kinds(|setup, first, second| async move {
        let operations = common::number("RETCD_OPERATIONS", 2_000);
        let config = pairs::Config { leader: first, follower: second, operations };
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
        with_setup(|setup| async move {
            let leader = Kind::parse("ours")?;
            let follower = Kind::parse(&embed::label(version))?;
            let config = pairs::Config { leader, follower, operations: 1_000 };
            let report = pairs::run(&setup, &config).await?;
            assert!(report.refusals > 0 && report.last.revision > 100, "{report:?}");
            Ok(())
        });
    }
}

#[test]
fn snapshot_brings_a_lagging_member_up_to_date() {
    with_kinds(|setup, first, second| async move {
        let report = snapshot::run(&setup, &first, &second, Way::ALL).await?;
        assert!(report.snapshots >= 3, "{report:?}");
        Ok(())
    });
}

#[test]
fn learner_is_promoted_and_replaces_a_member() {
    with_kinds(|setup, first, second| async move {
        assert_eq!(learner::run(&setup, &first, &second).await?.replaced, 2);
        Ok(())
    });
}

#[test]
fn auth_tokens_and_permissions_hold_at_all_members() {
    with_kinds(|setup, first, second| async move {
        let kinds = vec![first, second.clone(), second];
        let report = tokens::run(&setup, kinds).await?;
        assert_eq!((report.allowed, report.refused), (15, 27));
        Ok(())
    });
}

#[test]
fn leader_failover_is_within_two_election_timeouts() {
    with_setup(|setup| async move {
        let kinds = vec![Kind::parse("ours")?; 3];
        let report = failover::run(&setup, &kinds, 3).await?;
        eprintln!("{report:?}");
        report.check()
    });
}

#[test]
fn faults_lose_no_acknowledged_write() {
    with_kinds(|setup, first, second| async move {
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
    let _lock = common::cluster_lock();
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
    with_setup(async |setup| names::run(&Kind::parse("ours")?, &setup.folder).map(drop));
}

#[test]
fn snapshot_restore_after_all_data_is_lost() {
    with_kinds(|setup, real, ours| async move {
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
