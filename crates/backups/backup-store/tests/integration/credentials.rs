//! The sources of credentials. The cloud's services are mocks on loopback, and every test points the metadata address to one.

use std::fs;

use backup_store::{Error, Options, Store};

use crate::mock::{EMPTY_LISTING, Mock, response};
use crate::support::{failure, open};

/// Responds as S3, as the metadata services, and as STS.
fn cloud(head: &str) -> String {
    let expiry = "2999-01-01T00:00:00Z";
    let json = |key: &str| {
        format!(
            r#"{{"AccessKeyId":"{key}","SecretAccessKey":"hush","Token":"hush","Expiration":"{expiry}"}}"#
        )
    };
    let body = match head.split([' ', '?']).nth(1).unwrap() {
        "/latest/api/token" => "session==".to_owned(),
        "/latest/meta-data/iam/security-credentials/" => "role".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" => json("instance"),
        "/container" => json("container"),
        "/invalid" => json(r"hush\nhush"),
        "/sts" => format!(
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId>\
             <SecretAccessKey>hush</SecretAccessKey><SessionToken>hush</SessionToken>\
             <Expiration>{expiry}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
        ),
        "/denied" => return response(403, head),
        _ => EMPTY_LISTING.to_owned(),
    };
    response(200, &body)
}

fn open_at(
    mock: &Mock,
    instance_credentials: bool,
    env: &[(&str, String)],
) -> Result<Store, Error> {
    let services =
        ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL_STS"];
    let env = [env, &services.map(|name| (name, mock.url.clone()))].concat();
    open("s3://bucket", &Options { instance_credentials, ..Options::default() }, &env)
}

/// Returns the access key that signs a request.
async fn key_used(mock: &Mock, store: &Store) -> String {
    store.list().await.unwrap();
    let head = mock.heads().pop().unwrap();
    head.split_once("Credential=").unwrap().1.split_once('/').unwrap().0.to_owned()
}

#[tokio::test]
async fn services_of_the_cloud_are_used_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token").display().to_string();
    fs::write(&token, "hush").unwrap();
    let mock = Mock::start(cloud).await;
    let web = |path| {
        let sts = ("AWS_ENDPOINT_URL_STS", format!("{}{path}", mock.url));
        vec![sts, ("AWS_WEB_IDENTITY_TOKEN_FILE", token.clone()), ("AWS_ROLE_ARN", "arn".into())]
    };
    let container = |path| {
        let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{}{path}", mock.url));
        vec![uri, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.clone())]
    };
    let sources =
        [("instance", vec![]), ("web", web("/sts")), ("container", container("/container"))];
    for (_, env) in &sources {
        assert!(failure(open_at(&mock, false, env)).starts_with("no S3 credentials: set AWS_"));
    }
    assert!(mock.heads().is_empty());
    for (key, env) in &sources {
        assert_eq!(key_used(&mock, &open_at(&mock, true, env).unwrap()).await, *key);
    }
    assert_eq!(key_used(&mock, &open_at(&mock, true, &mock.env()).unwrap()).await, "hushkey");

    for (env, expected) in [
        (web("/denied"), "get instance credentials: status 403"),
        (container("/invalid"), "invalid character"),
    ] {
        let error = failure(open_at(&mock, true, &env).unwrap().list().await);
        assert!(error.contains(expected), "{error}");
    }
    assert!(failure(open_at(&mock, true, &container("/container")[..1])).contains("set too"));
    fs::write(&token, "hush\n").unwrap();
    assert!(failure(open_at(&mock, true, &container("/container"))).contains("line break"));
}

#[tokio::test]
async fn web_page_at_the_metadata_endpoint_is_an_error() {
    let mock = Mock::start(|_| response(200, "<html>\n")).await;
    let error = failure(open_at(&mock, true, &[]).unwrap().list().await);
    assert!(error.ends_with("not from a metadata service"), "{error}");
}

#[tokio::test]
async fn credentials_file_has_profiles_and_can_be_rotated() {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    let write = |key| {
        let keys = |key| format!("aws_access_key_id = {key}\r\naws_secret_access_key=hush\n");
        let text = format!("[other]\n{}\n[default]\n# comment\n{}", keys("other"), keys(key));
        fs::write(home.path().join(".aws/credentials"), text).unwrap();
    };
    let mock = Mock::start(cloud).await;
    let with_profile = |profile: &str| {
        let home = ("HOME", home.path().display().to_string());
        open_at(&mock, false, &[home, ("AWS_PROFILE", profile.to_owned())])
    };
    assert!(matches!(with_profile(""), Err(Error::NoCredentials)));
    write("old");
    let store = with_profile("").unwrap();
    assert_eq!(key_used(&mock, &store).await, "old");
    write("new");
    assert_eq!(key_used(&mock, &store).await, "new");
    assert_eq!(key_used(&mock, &with_profile("other").unwrap()).await, "other");
    assert!(failure(with_profile("missing")).contains("no section [missing]"));
}

#[tokio::test]
async fn invalid_settings_are_refused_without_quoting_them() {
    let mock = Mock::start(cloud).await;
    for (variable, value) in [
        ("AWS_ENDPOINT_URL", "http://key:hush@127.0.0.1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999/hush"),
        ("AWS_ENDPOINT_URL", "ftp://127.0.0.1/hush"),
        ("AWS_REGION", "hush/"),
        ("AWS_SESSION_TOKEN", "hush\nhush"),
        ("AWS_SECRET_ACCESS_KEY", ""),
    ] {
        let env = [vec![(variable, value.to_owned())], mock.env()].concat();
        failure(open_at(&mock, false, &env));
    }
    let options = Options { endpoint: Some("key:hush@127.0.0.1".into()), ..Options::default() };
    assert!(failure(options.check()).starts_with("invalid S3 endpoint"));
    assert!(!format!("{options:?}").contains("hush") && mock.heads().is_empty());
}
