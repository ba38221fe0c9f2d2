//! Stores that are slow, full, unreachable or hostile.

use std::io::{self, Read as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use backup_store::{Options, Store};

use crate::mock::{EMPTY_LISTING, Mock, response, static_env};
use crate::support::{backup, failure, open};

const STARTED: &str =
    "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";

fn store(mock: &Mock) -> Store {
    open("s3://bucket/prefix", &Options::default(), &mock.env()).unwrap()
}

fn short_timeout() -> Options {
    Options { timeout: Duration::from_millis(100), ..Options::default() }
}

fn was_aborted(mock: &Mock) -> bool {
    mock.heads().iter().any(|head| head.starts_with("DELETE") && head.contains("uploadId=u"))
}

#[tokio::test]
async fn silent_or_stalled_server_times_out() {
    let _watchdog = testenv::watchdog();
    let silent = Mock::start(|_| String::new()).await;
    let stalled = Mock::start(|_| "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n<".into()).await;
    for mock in [silent, stalled] {
        let store = open("s3://bucket", &short_timeout(), &mock.env()).unwrap();
        let (manifest, snapshot) = backup(1, 100);
        for error in [
            failure(store.catalog(backup_format::Scope::All).await),
            failure(store.publish(&manifest, snapshot).await),
            failure(store.verify(&manifest).await),
            failure(store.delete("x").await),
        ] {
            assert!(error.contains("timed out after 100ms"), "{error}");
        }
    }
}

#[tokio::test]
async fn unreachable_server_is_named() {
    let address = testenv::reserve_address().unwrap().to_string();
    let env = static_env(&format!("http://{address}"));
    let listed = open("s3://bucket", &Options::default(), &env).unwrap().list().await;
    assert!(listed.as_ref().unwrap_err().is_outage());
    let error = failure(listed);
    assert!(error.contains(&address) && error.contains("connection refused"), "{error}");
}

#[tokio::test]
async fn full_server_gets_no_manifest_and_the_upload_is_aborted() {
    let mock = Mock::start(|head| match head.split_once(' ').unwrap().0 {
        "POST" => response(200, STARTED),
        "PUT" => response(507, "<Error><Code>XMinioStorageFull</Code></Error>"),
        _ => response(204, ""),
    })
    .await;
    let (manifest, snapshot) = backup(1, 100);
    let error = failure(store(&mock).publish(&manifest, snapshot).await);
    let object = format!("s3://bucket/prefix/{}.db", manifest.chain);
    assert_eq!(
        error,
        format!("write {object}: status 507 Insufficient Storage: XMinioStorageFull")
    );
    assert!(was_aborted(&mock) && mock.heads().iter().all(|head| !head.contains(".json")));
}

#[tokio::test]
async fn cancelled_upload_is_aborted() {
    let _watchdog = testenv::watchdog();
    let respond =
        |head: &str| if head.starts_with("POST") { response(200, STARTED) } else { String::new() };
    let mock = Mock::start(respond).await;
    let store = store(&mock);
    let (manifest, snapshot) = backup(1, 100);
    let upload = tokio::spawn(async move { store.publish(&manifest, snapshot).await });
    while !was_aborted(&mock) {
        if mock.heads().len() == 2 {
            upload.abort();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn hung_file_operation_times_out() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path().to_str().unwrap(), &short_timeout(), &[]).unwrap();
    let (manifest, snapshot) = backup(1, 100);
    let (hung, _writer) = io::pipe().unwrap();
    let error = failure(store.publish(&manifest, snapshot.chain(hung)).await);
    assert!(error.contains("timed out after 100ms"), "{error}");
    assert!(!dir.path().join(format!("{}.db", manifest.chain)).exists());
}

#[tokio::test]
async fn error_response_that_echoes_credentials_is_reduced_to_its_code() {
    let echo =
        |head: &str| response(403, &format!("<Error><Code>AccessDenied</Code>{head}</Error>"));
    let mock = Mock::start(echo).await;
    assert_eq!(
        failure(store(&mock).list().await),
        "list s3://bucket/prefix/: status 403 Forbidden: AccessDenied (check the permissions of the access key)"
    );
    assert!(mock.heads()[0].contains("hushkey") && mock.heads()[0].contains("hushtoken"));
    assert!(!format!("{0} {0:?}", store(&mock)).contains("hush"));
}

#[tokio::test]
async fn endless_listing_huge_response_and_wrong_region_are_errors() {
    let endless: fn(&str) -> String = |_| {
        let next = "<NextContinuationToken>more</NextContinuationToken>";
        response(200, &format!("<ListBucketResult>{next}</ListBucketResult>"))
    };
    let moved =
        |_: &str| response(301, "").replace("etag: \"1\"", "x-amz-bucket-region: eu-west-1");
    for (respond, expected) in [
        (endless, "more than 1000000 objects"),
        (|_| response(200, &"x".repeat(17 << 20)), "length limit exceeded"),
        (|_| response(200, "<html></html>"), "not a listing"),
        (
            |_| {
                response(
                    200,
                    "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
                )
            },
            "ListObjectsV2",
        ),
        (moved, "the bucket is in the region \"eu-west-1\""),
    ] {
        let error = failure(store(&Mock::start(respond).await).list().await);
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn listing_continues_on_the_next_page() {
    let mock = Mock::start(|head| {
        let first = ("a", "<NextContinuationToken>more</NextContinuationToken>");
        let (key, next) = if head.contains("continuation-token=more") { ("b", "") } else { first };
        let rest = "<Size>1</Size><LastModified>2026-12-26T03:00:00Z</LastModified>";
        let object = format!("<Contents><Key>prefix/{key}</Key>{rest}</Contents>");
        response(200, &format!("<ListBucketResult>{object}{next}</ListBucketResult>"))
    })
    .await;
    let objects = store(&mock).list().await.unwrap();
    assert!(objects.iter().map(|object| object.name.as_str()).eq(["a", "b"]));
}

#[tokio::test]
async fn https_server_is_trusted_only_with_its_ca() {
    let dir = tempfile::tempdir().unwrap();
    let pair = |name| tls::generate(&dir.path().join(name), &["127.0.0.1".into()], 1).unwrap().pair;
    let settings = tls::Settings { pair: Some(pair("server")), ..tls::Settings::default() };
    let acceptor = tls::Acceptor::new(&settings, &[]).unwrap();
    let mock = Mock::start_with(Some(acceptor), |_| response(200, EMPTY_LISTING)).await;
    let trusting = |endpoint_ca| {
        let options =
            Options { endpoint_ca, region: Some("eu-west-1".into()), ..Options::default() };
        open("s3://bucket", &options, &mock.env())
    };
    for ca in [None, Some(pair("other").certificate)] {
        failure(trusting(ca).unwrap().list().await);
    }
    assert!(failure(trusting(Some(dir.path().join("missing")))).starts_with("invalid CA file"));
    assert!(mock.heads().is_empty());
    trusting(Some(pair("server").certificate)).unwrap().list().await.unwrap();
    assert!(mock.heads()[0].contains("/eu-west-1/s3/aws4_request"));
}

fn listing(keys: &[&str]) -> String {
    let rest = "<Size>1</Size><LastModified>2026-12-26T03:00:00Z</LastModified>";
    let objects: String = keys
        .iter()
        .map(|key| format!("<Contents><Key>prefix/{key}</Key>{rest}</Contents>"))
        .collect();
    response(
        200,
        &format!(
            "<ListBucketResult>{objects}<CommonPrefixes><Prefix>prefix//</Prefix></CommonPrefixes></ListBucketResult>"
        ),
    )
}

#[tokio::test]
async fn keys_that_are_no_paths_are_skipped() {
    let mock = Mock::start(|_| listing(&["..", "a&#x1;", "b\tc", "/d", "it&#39;s", "z"])).await;
    let objects = store(&mock).list().await.unwrap();
    assert!(objects.iter().map(|object| object.name.as_str()).eq(["it's", "z"]));
}

#[tokio::test]
async fn unreadable_manifest_is_a_problem_of_its_chain() {
    let mock = Mock::start(|head| match head {
        _ if head.contains("list-type") => listing(&[
            "20261226T030000Z-0000000000000001.json",
            "20261226T030000Z-0000000000000002.json",
        ]),
        _ if head.contains("1.json") => response(500, ""),
        _ => response(403, ""),
    })
    .await;
    let problems = store(&mock).catalog(backup_format::Scope::All).await.unwrap().problems;
    assert!(
        problems.len() == 2
            && problems
                .iter()
                .all(|problem| matches!(problem.damage, backup_format::Damage::Unreadable(_)))
    );
}

#[tokio::test]
async fn outage_is_outlasted_and_refusal_is_not_repeated() {
    static REQUESTS: AtomicUsize = AtomicUsize::new(0);
    let mock = Mock::start(|_| match REQUESTS.fetch_add(1, Ordering::Relaxed) {
        0..6 => response(503, ""),
        6 => listing(&[]),
        _ => response(403, ""),
    })
    .await;
    let store = store(&mock).with_retries(Duration::from_secs(60), |_| ());
    store.list().await.unwrap();
    assert!(!store.list().await.unwrap_err().is_outage() && mock.heads().len() == 8);
}

#[tokio::test]
async fn locked_bucket_gets_checksums() {
    let mock = Mock::start(|head| match head.split_once(' ').unwrap().0 {
        "POST" => response(200, STARTED),
        "PUT" if !head.contains("x-amz-checksum-sha256:") => {
            response(400, "<Error><Code>InvalidRequest</Code></Error>")
        }
        _ => response(200, ""),
    })
    .await;
    let single = store(&mock);
    for name in ["a", "b"] {
        single.put(name, "x".into()).await.unwrap();
    }
    assert_eq!(mock.heads().len(), 3);
    // The mock keeps no objects, so the backup fails after its upload.
    let (manifest, snapshot) = backup(1, 100);
    assert!(!failure(store(&mock).publish(&manifest, snapshot).await).contains("InvalidRequest"));
    assert!(
        mock.heads()
            .iter()
            .any(|head| head.contains("partNumber=1") && head.contains("x-amz-checksum-sha256:"))
    );
}
