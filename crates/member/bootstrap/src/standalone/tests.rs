use raft::Role;
use raft_driver::Input;
use vfs::sim::{LoseAll, SimDisk};

use super::*;
use crate::Origin;
use crate::testing::{
    carry_out, create_log, dirs, entries, founding, ids, options, put, run_until_leader,
    take_snapshot, write_log,
};

fn forced(member: &crate::Member) -> Forced {
    let Origin::Restart(restart) = &member.origin else { panic!("{:?}", member.origin) };
    restart.forced.unwrap()
}

#[test]
fn force_new_cluster_keeps_committed_entries_only() {
    let disk = SimDisk::new();
    let own = write_log(&disk, "b", 8, 6);
    let member = crate::open(dirs(&disk), &options(true)).unwrap();
    assert_eq!((member.member_id.0, member.cluster_id.0), (own, founding().cluster_id.0));
    assert_eq!(
        forced(&member),
        Forced { commit_before: 6, commit_index: 8, discarded: 2, has_changed_members: true }
    );
    // After a power loss, the next start does not need the flag.
    drop(member);
    disk.crash(&mut LoseAll);
    let member = run_until_leader(crate::open(dirs(&disk), &options(false)).unwrap());
    assert_eq!(ids(&member), [own]);
    assert_eq!(member.machine.conf_state().voters, [own]);
    // The puts at 4, 5 and 6 are applied. Those at 7 and 8 may not have been committed.
    assert_eq!(member.machine.revision(), 4);
}

#[test]
fn force_new_cluster_with_single_member_loses_nothing() {
    let disk = SimDisk::new();
    let own = write_log(&disk, "a", 4, 4);
    drop(run_until_leader(crate::open(dirs(&disk), &options(true)).unwrap()));
    let member = crate::open(dirs(&disk), &options(true)).unwrap();
    // The log has the new leader's own entry, but not its commit index. The entry is committed, since there is only one voter.
    let commit_index = member.wal.last_index();
    assert_eq!(
        forced(&member),
        Forced { commit_before: 6, commit_index, discarded: 0, has_changed_members: false }
    );
    assert_eq!(commit_index, 7);
    assert_eq!(ids(&run_until_leader(member)), [own]);
}

#[test]
fn member_without_force_new_cluster_waits_for_quorum() {
    let disk = SimDisk::new();
    write_log(&disk, "a", 4, 4);
    let mut member = crate::open(dirs(&disk), &options(false)).unwrap();
    let mut effects = Vec::new();
    for _ in 0..100 {
        member.replica.handle(Input::Tick, &mut effects);
        member.replica.flush(&mut effects);
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                carry_out(&mut member, effect, &mut effects);
            }
            member.replica.flush(&mut effects);
        }
    }
    assert_ne!(member.replica.status().role, Role::Leader);
}

#[test]
fn force_new_cluster_promotes_learner_before_removing_others() {
    let state =
        raftpb::ConfState { voters: vec![1, 2], learners: vec![3], ..raftpb::ConfState::default() };
    let kinds = |own| -> Vec<(ConfChangeType, u64)> {
        let changes = Members::of(&state).changes_to_keep_only(own);
        changes.iter().map(|change| (change.r#type(), change.node_id)).collect()
    };
    use ConfChangeType::{ConfChangeAddNode as Add, ConfChangeRemoveNode as Remove};
    assert_eq!(kinds(1), [(Remove, 2), (Remove, 3)]);
    assert_eq!(kinds(3), [(Add, 3), (Remove, 1), (Remove, 2)]);
    assert_eq!(
        kinds(9),
        [
            (Add, 9),
            (Remove, 1),
            (Remove, 2),
            (Remove, 3),
            (ConfChangeType::ConfChangeUpdateNode, 9)
        ]
    );
}

fn conf_change(index: u64, kind: ConfChangeType, member: Member) -> raftpb::Entry {
    let change = ConfChange {
        r#type: kind.into(),
        node_id: member.id,
        context: Some(ConfChangeContext { member, is_promote: false }.encode().into()),
        ..ConfChange::default()
    };
    let data = Some(change.encode_to_vec().into());
    raftpb::Entry { r#type: EntryType::EntryConfChange.into(), data, ..put(index) }
}

/// Writes the WAL of member `own`, which ends with this conf change. With `has_snapshot`, the member has applied it, and has a raft
/// snapshot after it.
fn member_after(own: u64, change: &raftpb::Entry, has_snapshot: bool) -> SimDisk {
    let disk = SimDisk::new();
    let log = [entries(change.index - 1), vec![change.clone()]].concat();
    create_log(&disk, own, &log).close().unwrap();
    if has_snapshot {
        take_snapshot(crate::open(dirs(&disk), &options(false)).unwrap(), log);
    }
    disk
}

#[test]
fn force_new_cluster_refuses_a_removed_member_before_writing() {
    let own = founding().member("a").unwrap().id;
    let member = Member { id: own, ..Member::default() };
    let removal = conf_change(6, ConfChangeType::ConfChangeRemoveNode, member);
    for has_snapshot in [false, true] {
        let disk = member_after(own, &removal, has_snapshot);
        let error = crate::open(dirs(&disk), &options(true)).map(drop).unwrap_err();
        assert!(matches!(error, Error::ForcedRemoved { member_id, .. } if member_id.0 == own));
        assert!(error.to_string().contains("restore /sim/snap/db --skip-hash-check"), "{error}");
        assert_eq!(crate::open(dirs(&disk), &options(false)).unwrap().wal.last_index(), 6);
    }
}

#[test]
fn force_new_cluster_makes_a_learner_the_leader() {
    let peer_urls = vec!["http://d:2380".to_owned()];
    let learner = Member { id: 4, peer_urls, is_learner: true, ..Member::default() };
    let added = conf_change(6, ConfChangeType::ConfChangeAddLearnerNode, learner.clone());
    for has_snapshot in [false, true] {
        let disk = member_after(4, &added, has_snapshot);
        for is_forced in [true, false] {
            let mut member =
                run_until_leader(crate::open(dirs(&disk), &options(is_forced)).unwrap());
            let members: Vec<&Member> = member.machine.membership().members().collect();
            assert_eq!(members, [&Member { is_learner: false, ..learner.clone() }]);
            assert_eq!(member.machine.revision(), 3);
            member.machine.writer().take_commit().unwrap().run().unwrap();
        }
    }
}

#[test]
fn removal_of_the_last_voter_is_ignored() {
    let change = ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode.into(),
        node_id: 1,
        ..ConfChange::default()
    };
    let removal = raftpb::Entry {
        r#type: EntryType::EntryConfChange.into(),
        data: Some(change.encode_to_vec().into()),
        ..put(1)
    };
    for (voters, is_removed) in [(vec![1], false), (vec![1, 2], true)] {
        let state = raftpb::ConfState { voters, learners: vec![3], ..raftpb::ConfState::default() };
        let mut members = Members::of(&state);
        members.apply_conf_change(&removal).unwrap();
        assert_eq!(members.was_removed(1), is_removed);
    }
}
