//! Discovery over the v2 API: members of ours and of real etcd form new clusters through a real etcd that serves this API.

use std::io::{Read as _, Write as _};
use std::path::Path;

use proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};
use rpc::etcdserverpb::cluster_client::ClusterClient;
use rpc::etcdserverpb::kv_client::KvClient;
use testkit::api::Channel;
use testkit::member::{Member, Options, Ports};
use testkit::programs::{self, Programs};

use crate::common;

/// Sends a request to the v2 API, for which there is no client here.
fn keys(service: &Member, method: &str, path: &str, body: &str) -> String {
    let mut socket = testenv::connect(service.endpoint()).unwrap();
    let length = body.len();
    let request = format!(
        "{method} /v2/keys/{path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {length}\r\n\r\n{body}",
        service.endpoint()
    );
    socket.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    answer
}

/// Starts a real etcd that serves the v2 API.
fn service(real: &Programs, dir: &Path) -> Member {
    let options = Options::new(&real.etcd, &dir.join("service")).with(&["--enable-v2"]);
    Member::start(&options).unwrap()
}

/// Starts a member that finds the others through the discovery service at `url`, without waiting for it. `fallback` says what it does if
/// the cluster is full.
fn founder(program: &Programs, (dir, name): (&Path, &str), url: &str, fallback: &str) -> Member {
    let mut options = Options::new(&program.etcd, &dir.join(name)).with(&[
        "--initial-cluster=",
        // An election on a busy machine would lose the put.
        "--election-timeout=3000",
        &format!("--discovery={url}"),
        &format!("--discovery-fallback={fallback}"),
    ]);
    options.name = name.to_owned();
    Member::spawn_at(&options, &Ports::reserve().unwrap()).unwrap()
}

async fn names(member: &Member) -> Vec<String> {
    let mut client = ClusterClient::new(Channel::new(&member.url()).unwrap());
    let list = client.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    let mut names: Vec<String> = list.members.into_iter().map(|member| member.name).collect();
    names.sort();
    names
}

#[test]
fn discovery_over_v2_api_forms_clusters_of_mixed_members() {
    let Some(real) = programs::real_or_skip() else { return };
    let ours = programs::ours().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let service = service(&real, dir.path());
    for (token, kinds) in [("alone", &[&ours][..]), ("mixed", &[&ours, &real, &ours][..])] {
        let size = kinds.len();
        let url = format!("{}/v2/keys/{token}", service.url());
        keys(&service, "PUT", &format!("{token}/_config/size"), &format!("value={size}"));
        let members: Vec<Member> = (0..size)
            .map(|index| {
                let name = format!("{token}{index}");
                founder(kinds[index], (dir.path(), &name), &url, "exit")
            })
            .collect();
        members.iter().for_each(|member| member.wait_ready().unwrap());
        common::runtime().block_on(async {
            let (first, last) = (&members[0], &members[size - 1]);
            let mut client = KvClient::new(Channel::new(&first.url()).unwrap());
            let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
            client.put(put).await.unwrap();
            let mut client = KvClient::new(Channel::new(&last.url()).unwrap());
            let range = RangeRequest { key: "k".into(), ..RangeRequest::default() };
            let found = client.range(range).await.unwrap().into_inner();
            assert_eq!(found.kvs[0].value, "v");
            let expected: Vec<String> = (0..size).map(|index| format!("{token}{index}")).collect();
            for member in &members {
                assert_eq!(names(member).await, expected);
            }
        });
        // There is an entry for each member; the directory itself has an index too.
        let directory = keys(&service, "GET", token, "");
        assert_eq!(directory.matches("createdIndex").count(), size + 1, "{directory}");

        // Another member is one too many, and becomes a v2 proxy. It still is one when it starts again without the service.
        let silent = format!("http://{}/v2/keys/{token}", testenv::reserve_address().unwrap());
        for url in [url, silent] {
            let late = founder(&ours, (dir.path(), &format!("{token}-late")), &url, "proxy");
            late.process().wait_logged("endpoints found").unwrap();
            late.stop().unwrap();
        }
    }
}
