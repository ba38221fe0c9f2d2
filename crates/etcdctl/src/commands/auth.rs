//! `auth`, `user` and `role`.

use std::future::Future;

use client::Client;
use cmdline::refuse_surplus;
use proto::authpb::UserAddOptions;
use proto::authpb::permission::Type;
use proto::etcdserverpb as pb;
use rpc::errors::Error;

use super::{Outcome, run, text};
use crate::Failure;
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::output::Style;
use crate::output::auth::{Answer, render};
use crate::{password, terminal};

/// The range end that stands for "all keys from the first one on".
const OPEN_END: &[u8] = &[0];

pub(crate) fn enable(invocation: &Invocation<'_>) -> Outcome {
    no_arguments(invocation, "auth enable command does not accept any arguments")?;
    run(invocation, async |globals| {
        let client = globals.client_expecting(Error::RootRoleNotExist).await?;
        loop {
            match client.auth_enable(pb::AuthEnableRequest {}).await {
                Ok(_) => break,
                Err(error) if error.etcd() == Some(Error::RootRoleNotExist) => {
                    grant_root_role(&client).await?;
                }
                Err(error) => return Err(Failure::error(error)),
            }
        }
        terminal::out_line("Authentication Enabled");
        Ok(())
    })
}

async fn grant_root_role(client: &Client) -> Outcome {
    match client.role_add(pb::AuthRoleAddRequest { name: "root".to_owned() }).await {
        Ok(_) => {}
        Err(error) if error.etcd() == Some(Error::RoleAlreadyExist) => {}
        Err(error) => return Err(Failure::error(error)),
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    client.user_grant_role(grant).await.map(drop).map_err(Failure::error)
}

pub(crate) fn disable(invocation: &Invocation<'_>) -> Outcome {
    no_arguments(invocation, "auth disable command does not accept any arguments")?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        client.auth_disable(pb::AuthDisableRequest {}).await.map_err(Failure::error)?;
        terminal::out_line("Authentication Disabled");
        Ok(())
    })
}

pub(crate) fn status(invocation: &Invocation<'_>) -> Outcome {
    no_arguments(invocation, "auth status command does not accept any arguments")?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = client.auth_status(pb::AuthStatusRequest {}).await;
        show(Answer::Status(&response.map_err(Failure::error)?), globals.style)
    })
}

pub(crate) fn user_add(invocation: &Invocation<'_>) -> Outcome {
    let argument =
        text(invocation.only_argument("user add command requires user name as its argument")?);
    let given = invocation.flags.text("new-user-password").to_owned();
    let no_password = invocation.flags.bool("no-password");
    let mut is_single_line = false;
    let (name, password) = if no_password {
        if !given.is_empty() {
            return Err(Failure::arguments("give either --no-password or --new-user-password"));
        }
        (argument, String::new())
    } else if !given.is_empty() {
        (argument, given)
    } else if let Some((name, password)) = argument.split_once(':') {
        if name.is_empty() {
            return Err(Failure::arguments("empty user name is not allowed"));
        }
        (name.to_owned(), password.to_owned())
    } else {
        is_single_line = !invocation.flags.bool("interactive");
        let password = password::read_new(&argument, !is_single_line)?;
        (argument, password)
    };
    if !no_password {
        if password.is_empty() {
            return Err(Failure::arguments(
                "empty password: for a user who only has a certificate, use --no-password",
            ));
        }
        password::check_new(&password)?;
    }
    let request = pb::AuthUserAddRequest {
        name: name.clone(),
        password: password.clone(),
        options: Some(UserAddOptions { no_password }),
        hashed_password: String::new(),
    };
    set_password(
        invocation,
        format!("User {name} created"),
        is_single_line,
        async move |client| client.user_add(request).await.map(|response| response.header),
    )?;
    password::warn_of_marks(&name, &password);
    Ok(())
}

pub(crate) fn user_delete(invocation: &Invocation<'_>) -> Outcome {
    let name =
        text(invocation.only_argument("user delete command requires user name as its argument")?);
    change(invocation, format!("User {name} deleted"), async move |client| {
        client.user_delete(pb::AuthUserDeleteRequest { name }).await.map(|response| response.header)
    })
}

pub(crate) fn user_get(invocation: &Invocation<'_>) -> Outcome {
    let name =
        text(invocation.only_argument("user get command requires user name as its argument")?);
    let in_detail = invocation.flags.bool("detail");
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = client.user_get(pb::AuthUserGetRequest { name: name.clone() }).await;
        let response = response.map_err(Failure::error)?;
        if !in_detail {
            return show(Answer::UserGet { name: &name, response: &response }, globals.style);
        }
        terminal::out_line(&format!("User: {name}"));
        for role in response.roles {
            terminal::out_line("");
            show_role(&client, &role, globals.style).await?;
        }
        Ok(())
    })
}

pub(crate) fn user_list(invocation: &Invocation<'_>) -> Outcome {
    no_arguments(invocation, "user list command requires no arguments")?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = client.user_list(pb::AuthUserListRequest {}).await;
        show(Answer::UserList(&response.map_err(Failure::error)?), globals.style)
    })
}

pub(crate) fn user_passwd(invocation: &Invocation<'_>) -> Outcome {
    let name =
        text(invocation.only_argument("user passwd command requires user name as its argument")?);
    let is_single_line = !invocation.flags.bool("interactive");
    let password = password::read_new(&name, !is_single_line)?;
    password::check_new(&password)?;
    set_password(invocation, "Password updated".to_owned(), is_single_line, async move |client| {
        let hashed_password = String::new();
        let request = pb::AuthUserChangePasswordRequest { name, password, hashed_password };
        client.user_change_password(request).await.map(|response| response.header)
    })
}

pub(crate) fn user_grant_role(invocation: &Invocation<'_>) -> Outcome {
    let [user, role] = two_arguments(
        invocation,
        "user grant command requires user name and role name as its argument",
    )?;
    change(invocation, format!("Role {role} is granted to user {user}"), async move |client| {
        let request = pb::AuthUserGrantRoleRequest { user, role };
        client.user_grant_role(request).await.map(|response| response.header)
    })
}

pub(crate) fn user_revoke_role(invocation: &Invocation<'_>) -> Outcome {
    let [name, role] = two_arguments(
        invocation,
        "user revoke-role requires user name and role name as its argument",
    )?;
    change(invocation, format!("Role {role} is revoked from user {name}"), async move |client| {
        let request = pb::AuthUserRevokeRoleRequest { name, role };
        client.user_revoke_role(request).await.map(|response| response.header)
    })
}

pub(crate) fn role_add(invocation: &Invocation<'_>) -> Outcome {
    let name =
        text(invocation.only_argument("role add command requires role name as its argument")?);
    change(invocation, format!("Role {name} created"), async move |client| {
        client.role_add(pb::AuthRoleAddRequest { name }).await.map(|response| response.header)
    })
}

pub(crate) fn role_delete(invocation: &Invocation<'_>) -> Outcome {
    let role =
        text(invocation.only_argument("role delete command requires role name as its argument")?);
    change(invocation, format!("Role {role} deleted"), async move |client| {
        client.role_delete(pb::AuthRoleDeleteRequest { role }).await.map(|response| response.header)
    })
}

pub(crate) fn role_get(invocation: &Invocation<'_>) -> Outcome {
    let name =
        text(invocation.only_argument("role get command requires role name as its argument")?);
    run(invocation, async |globals| show_role(&globals.client().await?, &name, globals.style).await)
}

async fn show_role(client: &Client, name: &str, style: Style) -> Outcome {
    let response = client.role_get(pb::AuthRoleGetRequest { role: name.to_owned() }).await;
    show(Answer::RoleGet { name, response: &response.map_err(Failure::error)? }, style)
}

pub(crate) fn role_list(invocation: &Invocation<'_>) -> Outcome {
    no_arguments(invocation, "role list command requires no arguments")?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = client.role_list(pb::AuthRoleListRequest {}).await;
        show(Answer::RoleList(&response.map_err(Failure::error)?), globals.style)
    })
}

pub(crate) fn role_grant_permission(invocation: &Invocation<'_>) -> Outcome {
    let [role, kind, range @ ..] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(GRANT_ARGUMENTS));
    };
    if range.is_empty() {
        return Err(Failure::arguments(GRANT_ARGUMENTS));
    }
    refuse_surplus(range, 2)?;
    let (role, kind) = (text(role), text(kind));
    let perm_type = match kind.to_ascii_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(Failure::arguments(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = permission_range(invocation, range)?;
    let perm = proto::authpb::Permission {
        perm_type: perm_type.into(),
        key: key.into(),
        range_end: range_end.into(),
    };
    change(invocation, format!("Role {role} updated"), async move |client| {
        let request = pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) };
        client.role_grant_permission(request).await.map(|response| response.header)
    })
}

const GRANT_ARGUMENTS: &str =
    "role grant command requires role name, permission type, and key [endkey] as its argument";

pub(crate) fn role_revoke_permission(invocation: &Invocation<'_>) -> Outcome {
    let complaint =
        "role revoke-permission command requires role name and key [endkey] as its argument";
    let [role, range @ ..] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(complaint));
    };
    let Some(given_key) = range.first() else { return Err(Failure::arguments(complaint)) };
    refuse_surplus(range, 2)?;
    let (role, shown) = (text(role), text(given_key));
    let (key, range_end) = permission_range(invocation, range)?;
    let what = match range_end.as_slice() {
        [] => format!("key {shown}"),
        OPEN_END => format!("range [{shown}, <open ended>"),
        end => format!("range [{shown}, {})", text(end)),
    };
    let said = format!("Permission of {what} is revoked from role {role}");
    change(invocation, said, async move |client| {
        let (key, range_end) = (key.into(), range_end.into());
        let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
        client.role_revoke_permission(request).await.map(|response| response.header)
    })
}

/// The key range of a permission: a single key, or up to an end, with a prefix, or from the key on.
fn permission_range<B: AsRef<[u8]>>(
    invocation: &Invocation<'_>,
    arguments: &[B],
) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let by_prefix = invocation.flags.bool("prefix");
    let from_key = invocation.flags.bool("from-key");
    let both = "--from-key and --prefix flags are mutually exclusive";
    let key = arguments.first().map(AsRef::as_ref).unwrap_or_default();
    if key.is_empty() {
        if by_prefix && from_key {
            return Err(Failure::arguments(both));
        }
        if arguments.get(1).is_some_and(|end| !end.as_ref().is_empty()) {
            return Err(Failure::arguments("unexpected endkey argument with an empty key"));
        }
        let end = if by_prefix || from_key { OPEN_END.to_vec() } else { Vec::new() };
        return Ok((vec![0], end));
    }
    let end = match arguments.get(1) {
        Some(_) if by_prefix => {
            return Err(Failure::arguments("unexpected endkey argument with --prefix flag"));
        }
        Some(_) if from_key => {
            return Err(Failure::arguments("unexpected endkey argument with --from-key flag"));
        }
        Some(end) => end.as_ref().to_vec(),
        None if by_prefix && from_key => return Err(Failure::arguments(both)),
        None if by_prefix => client::prefix_end(key).to_vec(),
        None if from_key => OPEN_END.to_vec(),
        None => Vec::new(),
    };
    Ok((key.to_vec(), end))
}

/// Makes a change, and prints `said` or the answer in another format.
fn change<F, U>(invocation: &Invocation<'_>, said: String, make: F) -> Outcome
where
    F: FnOnce(Client) -> U,
    U: Future<Output = Result<Option<pb::ResponseHeader>, client::Error>>,
{
    run(invocation, async |globals: Globals| {
        let header = make(globals.client().await?).await.map_err(Failure::error)?;
        show(Answer::Done { said: &said, header: header.as_ref() }, globals.style)
    })
}

/// Like [`change`], for a new password. `is_single_line`: it was read from standard input, without a confirmation.
fn set_password<F, U>(
    invocation: &Invocation<'_>,
    said: String,
    is_single_line: bool,
    make: F,
) -> Outcome
where
    F: FnOnce(Client) -> U,
    U: Future<Output = Result<Option<pb::ResponseHeader>, client::Error>>,
{
    run(invocation, async |globals: Globals| {
        let client = globals.client().await?;
        if is_single_line {
            password::refuse_more_lines()?;
        }
        let header = make(client).await.map_err(Failure::error)?;
        show(Answer::Done { said: &said, header: header.as_ref() }, globals.style)
    })
}

fn show(answer: Answer<'_>, style: Style) -> Outcome {
    terminal::out_shown(&render(answer, style)?);
    Ok(())
}

fn no_arguments(invocation: &Invocation<'_>, complaint: &str) -> Outcome {
    if invocation.arguments.is_empty() { Ok(()) } else { Err(Failure::arguments(complaint)) }
}

fn two_arguments(invocation: &Invocation<'_>, complaint: &str) -> Result<[String; 2], Failure> {
    match invocation.arguments.as_slice() {
        [first, second] => Ok([text(first), text(second)]),
        _ => Err(Failure::arguments(complaint)),
    }
}
