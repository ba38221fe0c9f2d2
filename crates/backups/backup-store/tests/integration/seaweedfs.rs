//! Stores on a real S3 server. There is only one test, because the server takes seconds to start.

use backup_store::Options;
use testkit::s3::S3Server;

use crate::support::{backup, check_life_cycle, check_read_only, failure, open, publish_chain};

#[test]
fn real_s3_server_stores_verifies_prunes_and_checks_permissions() {
    let Some(server) = S3Server::start() else { return };
    let store = |url: &str, env: &[_]| open(url, &Options::default(), env).unwrap();
    let (odd, similar) = (server.url("my cluster+ü/1"), server.url("my cluster+ü/10"));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        publish_chain(&store(&similar, &server.env()), 1, 100).await;
        check_life_cycle(&store(&odd, &server.env())).await;
        let top = store(&server.url(""), &server.env());
        publish_chain(&top, 1, 100).await;
        assert_eq!(top.list().await.unwrap().len(), 3);

        for (variable, hint) in
            [("AWS_SECRET_ACCESS_KEY", "check the secret key"), ("AWS_ACCESS_KEY_ID", "access key")]
        {
            let env = [vec![(variable, "hush".to_owned())], server.env()].concat();
            let (manifest, snapshot) = backup(2, 100);
            let error = failure(store(&similar, &env).publish(&manifest, snapshot).await);
            assert!(error.contains("403") && error.contains(hint), "{error}");
        }
    });
    let error = check_read_only(store(&similar, &server.read_only_env()));
    assert!(error.contains("AccessDenied"), "{error}");
}
