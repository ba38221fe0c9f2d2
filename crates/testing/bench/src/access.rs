//! How clients reach a server: with or without TLS, with or without a user. Also enables authentication on a server.

use std::path::PathBuf;

use anyhow::{Context, Result};
use bytes::Bytes;
use prost::Message;
use proto::authpb::{Permission, permission::Type};
use proto::etcdserverpb as pb;

use crate::grpc::{Connection, frame};

/// Flags of a run.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Access {
    /// Use TLS, without verifying the server's certificate.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Present the certificate `cert.pem` and its `key.pem` from this folder.
    #[arg(long, requires = "tls")]
    pub(crate) certificate_folder: Option<PathBuf>,
    /// The user, as NAME:PASSWORD.
    #[arg(long)]
    pub(crate) user: Option<String>,
}

impl Access {
    /// Logs in and returns the user's token; `None` if no user is given.
    pub(crate) async fn token(&self, connection: &Connection) -> Result<Option<String>> {
        let Some(user) = &self.user else { return Ok(None) };
        let (name, password) = split_user(user)?;
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        let target = connection.method("/etcdserverpb.Auth/Authenticate");
        let answer = connection.unary(&target, frame(&request)).await.context("authenticate")?;
        let answer = pb::AuthenticateResponse::decode(answer).context("decode the token")?;
        Ok(Some(answer.token))
    }
}

fn split_user(user: &str) -> Result<(&str, &str)> {
    user.split_once(':').context("--user is NAME:PASSWORD")
}

/// Creates root and `user` (NAME:PASSWORD), who may use all keys, and enables authentication.
pub(crate) async fn enable(connection: &Connection, user: &str) -> Result<()> {
    async fn call(connection: &Connection, path: &'static str, request: Bytes) -> Result<()> {
        connection
            .unary(&connection.method(path), request)
            .await
            .with_context(|| path.to_owned())?;
        Ok(())
    }
    let (name, password) = split_user(user)?;
    for (user, password, role) in [("root", "root", "root"), (name, password, "all")] {
        let add = pb::AuthUserAddRequest {
            name: user.into(),
            password: password.into(),
            ..Default::default()
        };
        call(connection, "/etcdserverpb.Auth/UserAdd", frame(&add)).await?;
        let add = pb::AuthRoleAddRequest { name: role.into() };
        call(connection, "/etcdserverpb.Auth/RoleAdd", frame(&add)).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        call(connection, "/etcdserverpb.Auth/UserGrantRole", frame(&grant)).await?;
    }
    let everything = Permission {
        perm_type: Type::Readwrite.into(),
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
    };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "all".into(), perm: Some(everything) };
    call(connection, "/etcdserverpb.Auth/RoleGrantPermission", frame(&grant)).await?;
    let enable = frame(&pb::AuthEnableRequest {});
    call(connection, "/etcdserverpb.Auth/AuthEnable", enable).await
}
