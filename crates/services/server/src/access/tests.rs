use proto::etcdserverpb::{AuthRoleAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest};
use rpc::etcdserverpb::auth_client::AuthClient;

use crate::member::unconnected::{self, by};

/// Such a read may have found rows that were written after authentication was turned on.
#[tokio::test(flavor = "multi_thread")]
async fn auth_enable_refuses_a_read_that_began_before() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let reading = async { unconnected::guard(&routes, &[]).await };
    let read = server.access.read(&Default::default(), |_, _| Ok(()), reading).await;
    assert_eq!(read, Err(auth::Error::UserEmpty));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_of_root_administers_until_root_gets_a_new_password() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("secret");
    std::fs::write(&key, "secret").unwrap();
    let mut config = unconnected::config(&dir.path().join("data"));
    config.auth_token = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let (member, routes) = unconnected::start(config).await;
    let [old, _] = unconnected::guard(&routes, &[]).await;
    let mut users = AuthClient::new(routes.clone());
    // The first change makes the token outdated, but it stays valid for the second.
    for name in ["u1", "root"].map(str::to_owned) {
        let password = "new".to_owned();
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        users.user_change_password(by(&old, change)).await.unwrap();
    }
    let role = AuthRoleAddRequest { name: "r2".to_owned() };
    let refused = users.role_add(by(&old, role.clone())).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: revision of auth store is old");
    let login = AuthenticateRequest { name: "root".to_owned(), password: "new".to_owned() };
    let new = users.authenticate(login).await.unwrap().into_inner().token;
    users.role_add(by(&new, role)).await.unwrap();
    member.stop().await;
}
