//! `--rate-limits`. Limits of one request a second refuse some of a few requests, however slow the machine is.

use proto::etcdserverpb as pb;
use proto::v3lockpb::LockRequest;
use rpc::v3lockpb::lock_client::LockClient;
use testkit::api::{Api, Channel, Refusal, Request};

use super::{ROOT, Single, enable_auth, eventually, for_each, log_in, put, run};
use crate::{common, http};

/// Sends a burst of puts, and returns the refusals.
async fn burst(api: &Api, key: &'static str) -> Vec<Refusal> {
    let api = api.clone();
    let results = for_each(100, move |_| {
        let api = api.clone();
        async move { put(&api, key, 1).await }
    });
    results.await.into_iter().filter_map(Result::err).collect()
}

#[test]
fn rate_limit_refuses_its_user_or_prefix_only_and_names_itself() {
    common::runtime().block_on(async {
        let single =
            Single::start(&["--rate-limits=user:alice=1,prefix:/app/events/=1,prefix:/private/=1"]);
        enable_auth(&single.url).await;
        let (alice, _) = log_in(&single.api, "alice").await;
        let (bob, token) = log_in(&single.api, "bob").await;
        alice.call(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 600 })).await.unwrap();
        for (api, key, limit) in
            [(&alice, "/app/key", "user:alice"), (&bob, "/app/events/1", "prefix:/app/events/")]
        {
            let refusals = burst(api, key).await;
            assert_eq!(refusals[0].code, tonic::Code::ResourceExhausted);
            assert!(
                refusals[0].message.contains(&format!("{limit}=1 requests a second")),
                "{refusals:?}"
            );
            let counted = single.metric(&format!("retcd_rate_limited_total{{limit=\"{limit}\"}}"));
            assert_eq!(counted, Some(refusals.len() as f64));
            assert_eq!(burst(&bob, "/app/key").await, []);
        }
        // Such a watcher is cancelled without a check of its permission, and must not use up the limit either.
        let past = pb::WatchCreateRequest {
            key: "/private/key".into(),
            start_revision: -1,
            ..Default::default()
        };
        for _ in 0..5 {
            single.api.call(Request::Watch(past.clone())).await.unwrap();
        }
        let counted = single.metric("retcd_rate_limited_total{limit=\"prefix:/private/\"}");
        assert_eq!(counted.unwrap_or(0.0), 0.0);
        let denied = burst(&bob, "/private/key").await;
        assert!(
            denied.iter().all(|refusal| refusal.code == tonic::Code::PermissionDenied),
            "{denied:?}"
        );
        for _ in 0..20 {
            alice.call(Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 7 })).await.unwrap();
            alice.status().await.unwrap();
        }
        // `/app/events/1` through the gateway.
        let put = || {
            let header = format!("Authorization: {token}\r\n");
            http::send(
                &single.member.endpoint(),
                "POST /v3/kv/put",
                &header,
                r#"{"key":"L2FwcC9ldmVudHMvMQ=="}"#,
            )
            .0
        };
        assert!((0..100).any(|_| put() == 429));
        eventually(async || {
            super::put(&alice, "/app/key", 1).await.map_err(|refusal| refusal.message)
        })
        .await;
        run(&single.url, &format!("{ROOT} get /app/key")).await;
    });
}

#[test]
fn health_checks_pass_while_a_limit_on_all_keys_is_exceeded() {
    common::runtime().block_on(async {
        let single = Single::start(&["--rate-limits=prefix:=1"]);
        for _ in 0..3 {
            assert!(!burst(&single.api, "key").await.is_empty());
            for path in ["/health", "/livez", "/readyz"] {
                assert_eq!(
                    http::send(&single.member.endpoint(), &format!("GET {path}"), "", "").0,
                    200
                );
            }
            run(&single.url, "endpoint health").await;
            for key in ["/registry/health", "/kubernetes.io/health"] {
                single
                    .api
                    .range(pb::RangeRequest { key: key.into(), ..Default::default() })
                    .await
                    .unwrap();
            }
        }
        let get = pb::RangeRequest { key: "/app/health".into(), ..Default::default() };
        eventually(async || {
            put(&single.api, "/app/health", 1).await.map_err(|refusal| refusal.message)
        })
        .await;
        eventually(async || {
            single.api.range(get.clone()).await.err().ok_or("an existing key is exempt".to_owned())
        })
        .await;
    });
}

#[test]
fn prefix_limit_counts_the_keys_that_locks_write() {
    common::runtime().block_on(async {
        let single = Single::start(&["--rate-limits=prefix:/jobs/=1"]);
        single
            .api
            .call(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 600 }))
            .await
            .unwrap();
        let mut locks = LockClient::new(Channel::new(&single.url).unwrap());
        let refusal = eventually(async || {
            locks
                .lock(LockRequest { name: "/jobs".into(), lease: 7 })
                .await
                .err()
                .ok_or("no refusal".to_owned())
        });
        assert_eq!(refusal.await.code(), tonic::Code::ResourceExhausted);
    });
}

#[test]
fn limits_cover_watches_v2_and_the_proxy_by_prefix_and_by_address() {
    for rule in ["prefix:/jobs/=1", "address:127.0.0.0/8=1", "address:*=1"] {
        common::runtime().block_on(async {
            let limit = format!("--rate-limits={rule}");
            let single = Single::start(&[
                &limit,
                "--rate-limits=user:a=1",
                "--emulated-version=3.5",
                "--enable-v2",
            ]);
            let exceeded = format!("rate limit exceeded: {rule} requests");
            let send = |request| http::send(&single.member.endpoint(), request, "", "").1;
            for request in [
                "POST /v2/keys/jobs?value=v",
                "GET /v2/keys/?recursive=true",
                "PUT /v2/keys/jobs/1?value=v",
            ] {
                assert!((0..100).any(|_| send(request).contains(&exceeded)), "{rule}: {request}");
            }
            let (_proxy, proxy_url) = start_proxy(&single.url);
            for url in [&single.url, &proxy_url] {
                let api = Api::connect_lazily(url).unwrap();
                eventually(async || api.status().await.map_err(|refusal| refusal.message)).await;
                let refusals = burst(&api, "/jobs/1").await;
                assert!(
                    refusals[0].code == tonic::Code::ResourceExhausted
                        && refusals[0].message.contains(&exceeded),
                    "{refusals:?}"
                );
                // The bucket is empty, so these watchers wait. Their keys differ, so the proxy does not coalesce them.
                let start = std::time::Instant::now();
                for number in 0..3 {
                    let key = format!("/jobs/{number}").into();
                    let create = pb::WatchCreateRequest { key, ..Default::default() };
                    let response = format!("{:?}", api.call(Request::Watch(create)).await);
                    assert!(response.contains("created: true, canceled: false"), "{response}");
                }
                assert!(start.elapsed().as_secs() >= 1, "{rule}: {url}");
            }
            let (code, body) =
                http::send(proxy_url.trim_start_matches("http://"), "GET /health", "", "");
            assert_eq!(code, 200, "{body}");
        });
    }
}

/// Starts our gRPC proxy, and returns its URL too.
fn start_proxy(endpoint: &str) -> (testenv::Process, String) {
    let address = testenv::reserve_address().unwrap().to_string();
    let mut command = std::process::Command::new(testkit::programs::ours().unwrap().etcd);
    command.args(["grpc-proxy", "start", "--endpoints", endpoint, "--listen-addr", &address]);
    (testenv::Process::start(command).unwrap(), format!("http://{address}"))
}
