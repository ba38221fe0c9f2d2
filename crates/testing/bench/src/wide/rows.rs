//! The kinds of work.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;
use proto::{authpb, v3electionpb, v3lockpb};
use serde_json::json;

use super::requests::{
    BATCH, Call, HttpCall, Input, all_keys, call, get, key, one_key, post, ranges, txn,
};
use crate::gateway::base64;
use crate::grpc;

/// The process whose cost counts.
#[derive(Clone, Copy)]
pub(super) enum Counted {
    Member,
    /// The member that stops, and the one that starts.
    Restart,
    Proxy,
    Gateway,
    Tool,
}

#[derive(Clone, Copy)]
pub(super) enum Step {
    Calls(fn(&mut Input) -> Vec<Call>),
    Http(fn(&mut Input) -> Vec<HttpCall>),
    KeepAlives,
    Watch(fn(&mut Input) -> Vec<pb::WatchCreateRequest>),
    /// Waits until the watches have got this many events, for a size.
    Events(fn(usize) -> usize),
    Tool(&'static str),
    /// A command that only retcd has, and the nearest command of etcd.
    ToolInstead {
        ours: &'static str,
        etcd: &'static str,
    },
    Stop,
    Start,
}

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) counted: Counted,
    pub(super) version: &'static str,
    pub(super) flags: &'static [&'static str],
    pub(super) prepare: Vec<Step>,
    pub(super) work: Vec<Step>,
}

fn row(name: &'static str, prepare: &[Step], work: &[Step]) -> Row {
    let (prepare, work) = (prepare.to_vec(), work.to_vec());
    Row { name, counted: Counted::Member, version: "3.7", flags: &[], prepare, work }
}

fn calls(name: &'static str, prepare: &[Step], work: fn(&mut Input) -> Vec<Call>) -> Row {
    row(name, prepare, &[Step::Calls(work)])
}

fn counting(counted: Counted, rows: Vec<Row>) -> Vec<Row> {
    rows.into_iter().map(|row| Row { counted, ..row }).collect()
}

pub(super) fn all() -> Vec<Row> {
    let groups = [
        reads(),
        writes(),
        leases(),
        watches(),
        maintenance(),
        access(),
        http(),
        proxies(),
        tools(),
    ];
    groups.into_iter().flatten().collect()
}

const FILL: Step = Step::Calls(Input::fill);
const PUTS: Step = Step::Calls(|input| input.each(|input, n| call(grpc::PUT, &input.put(n))));
const GETS: Step = Step::Calls(|input| input.each(|_, n| call(grpc::RANGE, &one_key(n))));
const LISTS: Step = Step::Calls(|_| ranges(&all_keys()));
const LONG_KEYS: Step = Step::Calls(|input| {
    input.in_batches(|_, n| {
        let key = [&key(n)[..], &[b'x'; 4000]].concat().into();
        Op::RequestPut(pb::PutRequest { key, ..Default::default() })
    })
});
const VERSIONS_OF_ONE_KEY: Step = Step::Calls(|input| {
    vec![call(grpc::PUT, &pb::PutRequest { key: key(0), ..Default::default() }); input.size]
});
const GRANTS: Step = Step::Calls(|input| {
    input
        .ids()
        .map(|id| call(grpc::LEASE_GRANT, &pb::LeaseGrantRequest { id, ttl: 3600 }))
        .collect()
});
const ONE_LEASE: Step =
    Step::Calls(|_| vec![call(grpc::LEASE_GRANT, &pb::LeaseGrantRequest { id: 1, ttl: 3600 })]);
const KEYS_OF_ONE_LEASE: Step = Step::Calls(|input| {
    input.in_batches(|input, n| Op::RequestPut(pb::PutRequest { lease: 1, ..input.put(n) }))
});
const WATCH_EACH: Step = Step::Watch(|input| {
    input.each(|_, n| pb::WatchCreateRequest { key: key(n), ..Default::default() })
});
const WATCH_ALL_TEN_TIMES: Step = Step::Watch(|_| vec![watch_all(0); 10]);
const SNAPSHOT: Step = Step::Calls(|_| vec![call(grpc::SNAPSHOT, &pb::SnapshotRequest {}); 4]);
const SAVE: Step = Step::Tool("etcdctl snapshot save saved.db");

fn watch_all(start_revision: i64) -> pb::WatchCreateRequest {
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

fn sorted(target: SortTarget) -> Vec<Call> {
    let (sort_target, sort_order) = (target.into(), SortOrder::Descend.into());
    ranges(&pb::RangeRequest { sort_target, sort_order, ..all_keys() })
}

fn compact(revision: usize) -> Vec<Call> {
    let revision = i64::try_from(revision).unwrap_or(i64::MAX);
    vec![call(grpc::COMPACT, &pb::CompactionRequest { revision, physical: true })]
}

fn reads() -> Vec<Row> {
    let keys_only = |_: &mut Input| ranges(&pb::RangeRequest { keys_only: true, ..all_keys() });
    vec![
        row("get", &[FILL], &[GETS]),
        row("range", &[FILL], &[LISTS]),
        calls("range, keys only", &[FILL], keys_only),
        calls("range, keys only, keys of 4 kB", &[LONG_KEYS], keys_only),
        calls("range, count only", &[FILL], |_| {
            ranges(&pb::RangeRequest { count_only: true, ..all_keys() })
        }),
        calls("range with a limit", &[FILL], |_| {
            ranges(&pb::RangeRequest { limit: 100, ..all_keys() })
        }),
        calls("range at an old revision", &[FILL, FILL], |input| {
            let revision = i64::try_from(input.filled_revision()).unwrap_or(i64::MAX);
            ranges(&pb::RangeRequest { revision, ..all_keys() })
        }),
        calls("range with a filter", &[FILL], |_| {
            ranges(&pb::RangeRequest { max_mod_revision: 5, ..all_keys() })
        }),
        calls("range sorted by key", &[FILL], |_| sorted(SortTarget::Key)),
        calls("range sorted by revision", &[FILL], |_| sorted(SortTarget::Mod)),
        calls("range sorted by value", &[FILL], |_| sorted(SortTarget::Value)),
        calls("range as a stream", &[FILL], |_| vec![call(grpc::RANGE_STREAM, &all_keys()); 16]),
        calls("txn of gets", &[FILL], |input| {
            input.in_batches(|_, n| Op::RequestRange(one_key(n)))
        }),
    ]
}

fn writes() -> Vec<Row> {
    vec![
        row("put", &[], &[PUTS]),
        calls("put with the previous value", &[FILL], |input| {
            input
                .each(|input, n| call(grpc::PUT, &pb::PutRequest { prev_kv: true, ..input.put(n) }))
        }),
        calls("put of 1 MB", &[], |input| {
            let value = bytes::Bytes::from(vec![7; 1_000_000]);
            let put =
                |n| pb::PutRequest { key: key(n), value: value.clone(), ..Default::default() };
            (0..input.size / BATCH).map(|n| call(grpc::PUT, &put(n))).collect()
        }),
        row("txn of puts", &[], &[FILL]),
        row("txn of puts, keys of 4 kB", &[], &[LONG_KEYS]),
        calls("txn that compares and puts", &[], |input| {
            let is_new = |n| pb::Compare { key: key(n), ..Default::default() };
            input.each(|input, n| txn(vec![is_new(n)], vec![Op::RequestPut(input.put(n))]))
        }),
        calls("delete", &[FILL], |input| {
            input.each(|_, n| {
                call(
                    grpc::DELETE_RANGE,
                    &pb::DeleteRangeRequest { key: key(n), ..Default::default() },
                )
            })
        }),
        calls("delete a range with the previous values", &[FILL], |_| {
            let pb::RangeRequest { key, range_end, .. } = all_keys();
            vec![call(
                grpc::DELETE_RANGE,
                &pb::DeleteRangeRequest { key, range_end, prev_kv: true },
            )]
        }),
    ]
}

fn leases() -> Vec<Row> {
    const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    vec![
        row("lease grant", &[], &[GRANTS]),
        row("lease keep-alive", &[GRANTS], &[Step::KeepAlives]),
        calls("lease revoke", &[GRANTS], |input| {
            input.ids().map(|id| call(REVOKE, &pb::LeaseRevokeRequest { id })).collect()
        }),
        calls("lease list", &[GRANTS], |_| {
            vec![call("/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}); 16]
        }),
        calls("lease with its keys", &[ONE_LEASE, KEYS_OF_ONE_LEASE], |_| {
            vec![
                call(grpc::LEASE_TIME_TO_LIVE, &pb::LeaseTimeToLiveRequest { id: 1, keys: true });
                16
            ]
        }),
        calls("lease revoke with many keys", &[ONE_LEASE, KEYS_OF_ONE_LEASE], |_| {
            vec![call(REVOKE, &pb::LeaseRevokeRequest { id: 1 })]
        }),
        calls("lock", &[ONE_LEASE], |input| {
            input.each(|_, n| {
                call("/v3lockpb.Lock/Lock", &v3lockpb::LockRequest { name: key(n), lease: 1 })
            })
        }),
        calls("campaign", &[ONE_LEASE], |input| {
            input.each(|input, n| {
                let request =
                    v3electionpb::CampaignRequest { name: key(n), lease: 1, value: input.value() };
                call("/v3electionpb.Election/Campaign", &request)
            })
        }),
    ]
}

fn watches() -> Vec<Row> {
    vec![
        row("a watch for each key", &[], &[WATCH_EACH, FILL, Step::Events(|size| size)]),
        row(
            "ten watches of a prefix",
            &[WATCH_ALL_TEN_TIMES],
            &[FILL, Step::Events(|size| 10 * size)],
        ),
        row(
            "watch from the first revision",
            &[FILL],
            &[Step::Watch(|_| vec![watch_all(1)]), Step::Events(|size| size)],
        ),
        row(
            "watch with the previous values",
            &[
                FILL,
                Step::Watch(|_| vec![pb::WatchCreateRequest { prev_kv: true, ..watch_all(0) }]),
            ],
            &[FILL, Step::Events(|size| size)],
        ),
    ]
}

fn maintenance() -> Vec<Row> {
    let restart = |name, prepare| Row {
        counted: Counted::Restart,
        ..row(name, prepare, &[Step::Stop, Step::Start])
    };
    vec![
        calls("compaction", &[FILL, FILL], |input| compact(2 * input.filled_revision() - 1)),
        calls("compaction of one key's versions", &[VERSIONS_OF_ONE_KEY], |input| {
            compact(input.size + 1)
        }),
        calls("defragmentation", &[FILL], |_| {
            vec![call(grpc::DEFRAGMENT, &pb::DefragmentRequest {})]
        }),
        calls("Hash", &[FILL], |_| {
            vec![call("/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}); 8]
        }),
        calls("HashKV", &[FILL], |_| vec![call(grpc::HASH_KV, &pb::HashKvRequest::default()); 8]),
        row("snapshot", &[FILL], &[SNAPSHOT]),
        calls("status", &[], |input| vec![call(grpc::STATUS, &pb::StatusRequest {}); input.size]),
        calls("alarm list", &[], |input| {
            vec![call("/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default()); input.size]
        }),
        calls("member list", &[], |input| {
            vec![
                call(
                    "/etcdserverpb.Cluster/MemberList",
                    &pb::MemberListRequest { linearizable: true }
                );
                input.size
            ]
        }),
        restart("restart", &[FILL]),
        restart("restart with many leases", &[GRANTS]),
    ]
}

/// These rows have a tenth of the size.
fn access() -> Vec<Row> {
    fn names(input: &Input) -> impl Iterator<Item = String> + use<> {
        (0..input.size / 10).map(|number| format!("name-{number}"))
    }
    const USERS: Step = Step::Calls(|input| {
        let options = Some(authpb::UserAddOptions { no_password: true });
        let add = |name| pb::AuthUserAddRequest { name, options, ..Default::default() };
        names(input).map(|name| call("/etcdserverpb.Auth/UserAdd", &add(name))).collect()
    });
    const ROLES: Step = Step::Calls(|input| {
        names(input)
            .map(|name| call("/etcdserverpb.Auth/RoleAdd", &pb::AuthRoleAddRequest { name }))
            .collect()
    });
    vec![
        row("user add", &[], &[USERS]),
        row("role add", &[], &[ROLES]),
        calls("user list", &[USERS], |_| {
            vec![call("/etcdserverpb.Auth/UserList", &pb::AuthUserListRequest {}); 16]
        }),
        calls("role grant-permission", &[ROLES], |input| {
            let perm = Some(authpb::Permission { key: key(0), ..Default::default() });
            let grant = |name| pb::AuthRoleGrantPermissionRequest { name, perm: perm.clone() };
            names(input)
                .map(|name| call("/etcdserverpb.Auth/RoleGrantPermission", &grant(name)))
                .collect()
        }),
    ]
}

fn http() -> Vec<Row> {
    const V2_WRITES: Step = Step::Http(|input| {
        input.each(|_, n| HttpCall {
            method: http::Method::PUT,
            ..get(&format!("/v2/keys/k/{n}?value=value-{n}"))
        })
    });
    let http = |name, prepare, work| row(name, prepare, &[Step::Http(work)]);
    let v2 = |row| Row { version: "3.5", flags: &["--enable-v2"], ..row };
    vec![
        http("JSON put", &[], |input| {
            input.each(|input, n| {
                post(
                    "/v3/kv/put",
                    &json!({ "key": base64(&key(n)), "value": base64(&input.value()) }),
                )
            })
        }),
        http("JSON range", &[FILL], |_| {
            let range = all_keys();
            vec![
                post(
                    "/v3/kv/range",
                    &json!({ "key": base64(&range.key), "range_end": base64(&range.range_end) })
                );
                8
            ]
        }),
        http("/health", &[], |input| vec![get("/health"); input.size]),
        http("/metrics", &[], |input| vec![get("/metrics"); input.size / BATCH]),
        v2(row("v2 write", &[], &[V2_WRITES])),
        v2(http("v2 read", &[V2_WRITES], |input| {
            input.each(|_, n| get(&format!("/v2/keys/k/{n}")))
        })),
        v2(http("v2 quorum read", &[V2_WRITES], |input| {
            input.each(|_, n| get(&format!("/v2/keys/k/{n}?quorum=true")))
        })),
        v2(http("v2 directory", &[V2_WRITES], |_| {
            vec![get("/v2/keys/k?recursive=true&sorted=true"); 16]
        })),
    ]
}

fn proxies() -> Vec<Row> {
    const CACHED_GETS: Step = Step::Calls(|input| {
        input.each(|_, n| {
            call(grpc::RANGE, &pb::RangeRequest { serializable: true, ..one_key(n % BATCH) })
        })
    });
    let of_proxy = vec![
        row("proxy: put", &[], &[PUTS]),
        row("proxy: get", &[FILL], &[GETS]),
        row("proxy: cached get", &[FILL, CACHED_GETS], &[CACHED_GETS]),
        row("proxy: range", &[FILL], &[LISTS]),
        row("proxy: txn with a full cache", &[FILL, GETS], &[LONG_KEYS]),
        row("proxy: keep-alive", &[GRANTS], &[Step::KeepAlives]),
        row("proxy: a watch for each key", &[], &[WATCH_EACH, PUTS, Step::Events(|size| size)]),
        row(
            "proxy: ten watches of a prefix",
            &[WATCH_ALL_TEN_TIMES],
            &[PUTS, Step::Events(|size| 10 * size)],
        ),
        row("proxy: snapshot", &[FILL], &[SNAPSHOT]),
    ];
    let of_gateway =
        vec![row("gateway: get", &[FILL], &[GETS]), row("gateway: range", &[FILL], &[LISTS])];
    counting(Counted::Proxy, of_proxy)
        .into_iter()
        .chain(counting(Counted::Gateway, of_gateway))
        .collect()
}

fn tools() -> Vec<Row> {
    const GET_JSON: &str = "etcdctl get /k/ --prefix -w json";
    let tool = |line, prepare| row(line, prepare, &[Step::Tool(line)]);
    let instead = |ours, etcd, prepare| row(ours, prepare, &[Step::ToolInstead { ours, etcd }]);
    const EXPORT: Step =
        Step::ToolInstead { ours: "etcdctl export /k/ >keys", etcd: "etcdctl version" };
    let rows = vec![
        tool("etcdctl put key value", &[]),
        tool("etcdctl get /k/ --prefix", &[FILL]),
        tool("etcdctl get /k/ --prefix --hex", &[FILL]),
        tool("etcdctl get /k/ --prefix -w fields", &[FILL]),
        tool(GET_JSON, &[FILL]),
        tool("etcdctl get /k/ --prefix -w protobuf", &[FILL]),
        tool("etcdctl lease list", &[GRANTS]),
        tool("etcdctl endpoint status -w table", &[]),
        tool("etcdctl snapshot save saved.db", &[FILL]),
        instead("etcdctl get /k/ --prefix -w table", "etcdctl get /k/ --prefix -w fields", &[FILL]),
        instead("etcdctl ls /k/", "etcdctl get /k/ --prefix --keys-only", &[FILL]),
        instead("etcdctl export /k/", GET_JSON, &[FILL]),
        instead("etcdctl diff keys --prefix /k/", GET_JSON, &[FILL, EXPORT]),
        instead(
            "etcdctl import keys --prefix /k/ --dest-prefix /{run}/",
            GET_JSON,
            &[FILL, EXPORT],
        ),
        instead("etcdctl changes --prefix /k/", GET_JSON, &[PUTS]),
        instead(
            "etcdctl revert --prefix /k/ --to-revision {filled} --dry-run",
            GET_JSON,
            &[FILL, FILL],
        ),
        tool("etcdutl snapshot status saved.db", &[FILL, SAVE]),
        tool("etcdutl snapshot restore saved.db --data-dir {run}", &[FILL, SAVE]),
        tool("etcdutl hashkv data/member/snap/db", &[FILL, Step::Stop]),
        tool("etcdutl defrag --data-dir data", &[FILL, Step::Stop]),
        instead(
            "etcdutl db saved.db --bucket key",
            "etcdctl get /k/ --prefix -w fields",
            &[FILL, SAVE],
        ),
        instead("etcdutl log data", "etcdctl get /k/ --prefix -w fields", &[FILL]),
    ];
    counting(Counted::Tool, rows)
}
