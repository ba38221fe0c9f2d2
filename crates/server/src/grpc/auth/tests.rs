use rpc::etcdserverpb::auth_client::AuthClient;

use super::*;
use crate::member::unconnected;

#[tokio::test(flavor = "multi_thread")]
async fn name_that_is_too_long_for_the_database_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut client = AuthClient::new(routes);
    let role = |len| AuthRoleAddRequest { name: "r".repeat(len) };
    let user = |len| AuthUserAddRequest {
        name: "u".repeat(len),
        options: Some(proto::authpb::UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    for (kind, refused) in [
        ("role", client.role_add(role(32_769)).await.unwrap_err()),
        ("user", client.user_add(user(32_769)).await.unwrap_err()),
    ] {
        let text = format!("etcdserver: {kind} name is too long (32769 bytes, the limit is 32768)");
        assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, text.as_str()));
    }
    client.role_add(role(32_768)).await.unwrap();
    client.user_add(user(32_768)).await.unwrap();
    member.stop().await;
}
