//! `log` and `db`: print the files of a member of real etcd.

use std::path::Path;
use std::process::Command;

use testenv::CommandExt as _;
use vfs::real::{RealDir, Syncs};
use wal::{Batch, Wal};

use crate::fixtures;

fn etcdutl(folder: &Path, line: &str) -> (i32, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(line.split_whitespace())
        .current_dir(folder)
        .timed_output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

#[test]
fn log_shows_entries_with_keys_users_and_members() {
    let folder = tempfile::tempdir().unwrap();
    fixtures::write_member(&folder.path().join("d"));
    let (code, out, err) = etcdutl(folder.path(), "log d");
    assert_eq!((code, err.as_str()), (0, ""));
    let start = "WAL metadata:\nnodeID=508ed5292be939a9 clusterID=a708b755b0f090d8 term=3 commitIndex=195 vote=508ed5292be939a9\n\
                 WAL entries:\nlastIndex=195\nterm\t     index\ttype\tdata\n";
    assert!(out.starts_with(start), "{out}");
    for line in [
        "   2\t         2\tnorm\tEmpty",
        "   2\t         4\tnorm\tmethod=PUT path=\"/0/version\" val=\"3.5.0\"",
        "   2\t        64\tnorm\tTxn compare=[version(\"k/001\") = 1] success=[Put key=\"txn/a\" value=\"1\"; Put key=\"txn/b\" value=\"2\"; \
         DeleteRange key=\"k/002\"; Put key=\"k/001\" value=\"from-txn\"] failure=[] id=39a9a203d9ce7c3f",
        "   2\t        71\tnorm\tPut key=\"leased/a\" value=\"1\" lease=3e9 id=39a9a203d9ce7c46",
        "   3\t       129\tconf\tmethod=ConfChangeRemoveNode id=71e4d10a30457db5",
        "   3\t       138\tnorm\tAuthRoleGrantPermission role=\"writer\" permission=READWRITE \"\\x00\" \"\\x00\" id=39a9a203d9d4da36",
        "   3\t       154\tnorm\tPut key=\"by-alice\" value=\"1\" user=\"alice\" id=39a9a203d9d4da47",
    ] {
        assert!(out.lines().any(|shown| shown == line), "{line}\n{out}");
    }
    assert!(out.ends_with("\n\nEntry types (Normal,ConfigChange) count is : 195\n"), "{out}");

    let entries = |flags: &str| {
        let (code, out, err) = etcdutl(folder.path(), &format!("log {flags}"));
        assert_eq!((code, err.as_str()), (0, ""), "{flags}");
        let indexes = out.lines().filter_map(|line| line.split('\t').nth(1)?.trim().parse().ok());
        indexes.collect::<Vec<u64>>()
    };
    assert_eq!(entries("d --start-index 60 --end-index 63"), [60, 61, 62]);
    assert_eq!(entries("d --entry-type ConfigChange,IRRTxn"), [1, 64, 127, 128, 129, 130]);
    assert_eq!(entries("d --entry-type Request"), [3, 4, 92]);
    assert_eq!(
        entries("d --start-snap 0000000000000003-00000000000000b7.snap").first(),
        Some(&184)
    );
    assert_eq!(entries("d/member/wal --start-index 194"), [194, 195]);
    assert_eq!(entries("d --wal-dir d/member/wal --start-index 195"), [195]);
    let (code, _, err) = etcdutl(folder.path(), "log d --entry-type Nope");
    assert!(code == 128 && err.starts_with("Error: \"Nope\" is not a valid entry-type"), "{err}");
}

#[test]
fn log_passes_entries_to_the_stream_decoder() {
    let folder = tempfile::tempdir().unwrap();
    fixtures::write_member(&folder.path().join("d"));
    let decoder = folder.path().join("decode.sh");
    std::fs::write(&decoder, "while read -r line; do echo \"OK|${#line}\"; done").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_etcdutl"))
        .args(["log", "d", "--start-index", "195", "--stream-decoder", "sh decode.sh"])
        .current_dir(&folder)
        .timed_output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("\ttype\tdata\tdecoder_status\tdecoded_data\n"), "{text}");
    assert!(
        text.lines().any(|line| line.contains("\t       195\t") && line.ends_with("\tOK\t64")),
        "{text}"
    );
}

#[test]
fn log_shows_entries_before_damage() {
    let folder = tempfile::tempdir().unwrap();
    fixtures::write_member(&folder.path().join("d"));
    let segment = folder.path().join("d/member/wal").join(fixtures::SEGMENT);
    let mut bytes = std::fs::read(&segment).unwrap();
    bytes[20_000] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let (code, out, err) = etcdutl(folder.path(), "log d");
    assert!(code == 1 && err.contains("crc mismatch"), "{err}");
    assert!(out.contains("\t        61\tnorm\tPut key=\"empty-value\""), "{out}");
    let (code, _, err) = etcdutl(folder.path(), "log nope");
    assert_eq!((code, err.as_str()), (1, "Error: open nope/member: no such file or directory\n"));
}

#[test]
fn db_shows_buckets_and_rows() {
    let folder = tempfile::tempdir().unwrap();
    fixtures::write_member(&folder.path().join("d"));
    std::fs::write(folder.path().join("copy"), fixtures::DATABASE).unwrap();
    let run = |line: &str| {
        let (code, out, err) = etcdutl(folder.path(), line);
        assert_eq!((code, err.as_str()), (0, ""), "{line}");
        out
    };
    let all = run("db d");
    assert_eq!(run("db copy"), all);
    for line in [
        "alarm=NOSPACE member=508ed5292be939a9",
        "authRevision=22",
        "role=\"reader\" permission=READ \"big\" permission=READ \"k/\" \"k0\"",
        "user=\"alice\" roles=[\"reader\" \"writer\"]",
        "clusterVersion=3.5.0",
        "rev=97_0 key=\"second/06\" value=\"v6b\" created=81 mod=97 ver=2",
        "lease=00000000000003e9 ttl=100000s remaining_ttl=0s",
        "80e38af385ec8a68={\"id\":9287419635096652392,\"peerURLs\":[\"http://127.0.0.1:41053\"],\"isLearner\":true}",
        "71e4d10a30457db5=removed",
        "consistent_index=195",
        "finishedCompactRev=98_0",
    ] {
        assert!(all.lines().any(|shown| shown == line), "{line}\n{all}");
    }
    let buckets = "alarm auth authRoles authUsers cluster key lease members members_removed meta";
    assert_eq!(run("db d --list-bucket").split_whitespace().collect::<Vec<_>>().join(" "), buckets);
    assert_eq!(
        run("db d --bucket key --start-revision 99 --limit 2"),
        "rev=99_0 key=\"compact-here\" value=\"2\" created=98 mod=99 ver=2\n\
         rev=100_0 key=\"by-alice\" value=\"1\" created=100 mod=100 ver=1\n"
    );
    assert_eq!(run("db d --hash"), "db path: d/member/snap/db\nHash: 3453039645\n");
    let (code, _, err) = etcdutl(folder.path(), "db d --bucket nope");
    assert!(
        code == 1 && err.starts_with("Error: there is no bucket \"nope\", only alarm, "),
        "{err}"
    );
}

#[test]
fn log_and_db_show_password_hashes_only_if_asked() {
    let folder = tempfile::tempdir().unwrap();
    fixtures::write_member(&folder.path().join("d"));
    // In the log, the hash is encoded with base64: `$2a$`.
    for (line, hash) in [("log d", "hashed_password=\"JDJhJ"), ("db d", "password=\"$2a$")] {
        let (_, without, _) = etcdutl(folder.path(), line);
        assert!(!without.contains("$2a$") && !without.contains("JDJhJ"), "{without}");
        let (_, with, _) = etcdutl(folder.path(), &format!("{line} --password-hashes"));
        assert!(with.contains(hash), "{with}");
    }
}

/// 96 MB of requests, printed in an address space that cannot hold them.
#[test]
fn log_of_any_length_takes_little_memory() {
    use prost::Message as _;
    use proto::etcdserverpb::{InternalRaftRequest, PutRequest, internal_raft_request::Request};

    let folder = tempfile::tempdir().unwrap();
    let dir = RealDir::open_with(folder.path(), Syncs::LeftOut).unwrap();
    let options = wal::Options { segment_bytes: 24 << 20 };
    let mut log = Wal::create(&dir, "wal", b"\x08\x01\x10\x02".to_vec().into(), &options).unwrap();
    let value = vec![b'v'; 1 << 20].into();
    let put = PutRequest { key: b"k".to_vec().into(), value, ..PutRequest::default() };
    let request = InternalRaftRequest { request: Some(Request::Put(put)), ..Default::default() };
    let data = Some(request.encode_to_vec().into());
    for index in 1..=96 {
        let entry = proto::raftpb::Entry { term: 1, index, data: data.clone(), r#type: 0 };
        log.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
    }
    drop(log);
    let output = Command::new("sh")
        .args(["-c", "ulimit -v 65536 && exec \"$0\" log wal", env!("CARGO_BIN_EXE_etcdutl")])
        .current_dir(&folder)
        .timed_output()
        .unwrap();
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{err}");
    assert!(out.ends_with("\nEntry types (Normal,ConfigChange) count is : 96\n"), "{err}");
}
