use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::Request;
use proto::raftpb;
use vfs::sim::SimDisk;
use wal::Batch;

use super::*;
use crate::testing::{dirs, ids, options, run_until_leader, write_log};
use crate::{FoundingOptions, RestoreOptions, RestoreTarget, restore};

/// Seconds from 1970 to the beginning of these tests. The store takes times before 2000 for none.
const BEGIN: i64 = 1_700_000_000;
const NOW: Duration = Duration::from_secs(1_700_000_100);

fn request(method: &str, path: &str, val: &str) -> Request {
    let (method, path, val) = (method.to_owned(), path.to_owned(), val.to_owned());
    Request { method, path, val, ..Request::default() }
}

fn expiring(path: &str, seconds: i64, dir: bool) -> Request {
    Request { expiration: (BEGIN + seconds) * 1_000_000_000, dir, ..request("PUT", path, "") }
}

/// Makes the directories of a stopped member with these v2 requests at the end of its log, as etcd 3.5 writes them.
fn stopped_member(requests: &[Request]) -> SimDisk {
    stopped_member_after(None, requests)
}

/// Like [`stopped_member`], with a membership change before the requests.
fn stopped_member_after(change: Option<raftpb::ConfChange>, requests: &[Request]) -> SimDisk {
    let disk = SimDisk::new();
    write_log(&disk, "a", 8, 8);
    let mut member = run_until_leader(crate::open(dirs(&disk), &options(true)).unwrap());
    member.machine.writer().take_commit().unwrap().run().unwrap();
    if let Some(change) = change {
        let entry = raftpb::Entry {
            r#type: raftpb::EntryType::EntryConfChange.into(),
            term: 9,
            index: member.wal.last_index() + 1,
            data: Some(change.encode_to_vec().into()),
        };
        member.wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
    }
    let first = member.wal.last_index() + 1;
    let entries: Vec<raftpb::Entry> = (first..)
        .zip(requests)
        .map(|(index, request)| raftpb::Entry {
            term: 9,
            index,
            data: Some(Bytes::from(request.encode_to_vec())),
            ..raftpb::Entry::default()
        })
        .collect();
    member.wal.append(&Batch { entries: &entries, hard_state: None }).unwrap();
    disk
}

#[test]
fn v2_keys_of_a_stopped_member_are_in_the_backup() {
    let disk = stopped_member(&[
        request("PUT", "/1/a/b", "1"),
        request("PUT", "/1/a/b", "2"),
        request("PUT", "/1/_hidden", "h"),
        request("PUT", "/1/gone", "x"),
        request("DELETE", "/1/gone", ""),
        expiring("/1/soon", 130, false),
        expiring("/1/late", 90, false),
        expiring("/1/dir", 160, true),
        request("PUT", "/1/dir/c", "3"),
        Request { dir: true, ..request("PUT", "/1/empty/below", "") },
        request("PUT", "/2/users/root", "{}"),
    ]);
    let found = read_v2_keys(&dirs(&disk), NOW).unwrap();
    let keys: Vec<_> =
        found.keys.iter().map(|key| (key.key.as_str(), key.value.as_str(), key.expires)).collect();
    let at = |seconds| Some(Duration::from_secs(seconds));
    assert_eq!(
        keys,
        [
            ("/_hidden", "h", None),
            ("/a/b", "2", None),
            ("/dir/c", "3", at(1_700_000_160)),
            ("/soon", "", at(1_700_000_130)),
        ]
    );
    assert!(found.keys[0].is_hidden() && !found.keys[1].is_hidden());
    assert_eq!(found.empty_directories, ["/empty/below"]);
    assert_eq!(found.expired, ["/late"]);
    assert_eq!(found.accounts, ["/users/root"]);

    let out: Arc<dyn Dir> = disk.dir().create_subdir("out").unwrap();
    let planned = save_with_v2_keys(&dirs(&disk), &found, None, NOW).unwrap();
    assert_eq!(out.list().unwrap().len(), 0);
    let moved = save_with_v2_keys(&dirs(&disk), &found, Some((&out, "v3.db")), NOW).unwrap();
    assert_eq!((moved.leases, &moved), (2, &planned));

    let backup = out.open("v3.db", OpenMode::Read).unwrap();
    let data = disk.dir().create_subdir("new").unwrap();
    let target = RestoreTarget { data, wal_parent: None, wal_name: "wal".to_owned() };
    let members = vec![("n".to_owned(), vec!["http://n:2380".to_owned()])];
    let founding = FoundingOptions { name: "n".to_owned(), members, cluster_token: String::new() };
    restore(&*backup, &target, &RestoreOptions::new(founding)).unwrap();
    let member = target.data.subdir("member").unwrap();
    let snap = member.subdir("snap").unwrap();
    let new = Dirs { snap, wal_parent: member, wal_name: "wal".to_owned() };
    let member = run_until_leader(crate::open(new, &options(false)).unwrap());
    assert_eq!((ids(&member).len(), member.machine.revision()), (1, moved.revision));

    // A second move finds the keys in v3.
    let entry = V2Key { key: "k".to_owned(), value: String::new(), expires: None };
    let found = V2Keys { keys: vec![entry], ..V2Keys::default() };
    let refused = save_with_v2_keys(&dirs(&disk), &found, None, NOW).unwrap_err();
    assert_eq!(refused.to_string(), "v3 already has 1 of the keys: k");
}

#[test]
fn compare_and_swap_by_index_counts_only_the_accepted_membership_changes() {
    let add = |url: &str| {
        let member =
            machine::Member { id: 9, peer_urls: vec![url.to_owned()], ..Default::default() };
        let context = machine::ConfChangeContext { member, is_promote: false }.encode();
        raftpb::ConfChange { node_id: 9, context: Some(context.into()), ..Default::default() }
    };
    // Before, three additions have taken one index each, and two removals two each. Member a has the last URL already.
    for (url, index) in [(None, 8), (Some("http://new:2380"), 9), (Some("http://a:2380"), 8)] {
        for prev_index in [8, 9] {
            let swap = Request { prev_index, ..request("PUT", "/1/a", "new") };
            let disk = stopped_member_after(url.map(add), &[request("PUT", "/1/a", "old"), swap]);
            let found = read_v2_keys(&dirs(&disk), NOW).unwrap();
            assert_eq!(found.keys[0].value == "new", prev_index == index, "{url:?} {prev_index}");
        }
    }
}
