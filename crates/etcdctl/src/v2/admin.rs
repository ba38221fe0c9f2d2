//! The commands about members, users, roles and authentication. Their failures are a plain line and exit code 1.

use gotext::strconv;
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{Call, CallError, Cluster, Member, Reply};
use super::syntax::Invocation;
use super::url::clean_path;
use super::{Failure, Outcome};
use crate::commands::check_urls;
use crate::terminal;

const JSON: &str = "application/json";

/// A client with the limit of the command that begins now.
struct Session {
    cluster: Cluster,
    deadline: Option<tokio::time::Instant>,
}

impl Session {
    async fn open(invocation: &Invocation) -> Result<Self, Failure> {
        let cluster = Cluster::open(&invocation.globals).await?;
        let deadline = cluster.deadline();
        Ok(Self { cluster, deadline })
    }

    /// As in etcd, commands about authentication print the endpoints of `--debug` twice.
    async fn open_for_auth(invocation: &Invocation) -> Result<Self, Failure> {
        let session = Self::open(invocation).await?;
        session.cluster.show_endpoints();
        Ok(session)
    }

    async fn ask(
        &mut self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Reply, CallError> {
        let path = clean_path(path.as_bytes());
        let path = path.strip_suffix(b"/").unwrap_or(&path).to_vec();
        let body = body.map(|body| (JSON, body.to_string().into_bytes()));
        self.cluster.ask(&Call { method, path, body, ..Call::default() }, self.deadline).await
    }

    /// Makes a call about authentication. Fails with the message of the server, if it has one.
    async fn change(
        &mut self,
        method: &'static str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Reply, Failure> {
        let reply = self.ask(method, path, body).await.map_err(Failure::plain)?;
        match reply.status {
            200 | 201 => Ok(reply),
            _ => Err(Failure::plain(message(&reply))),
        }
    }
}

/// The text of an error of the server.
fn message(reply: &Reply) -> String {
    #[derive(Deserialize)]
    struct Refusal {
        #[serde(default)]
        message: String,
    }
    reply.json::<Refusal>().map_or_else(|error| error.to_string(), |refusal| refusal.message)
}

fn text(argument: &[u8]) -> String {
    String::from_utf8_lossy(argument).into_owned()
}

fn no_arguments(invocation: &Invocation) -> Outcome {
    match invocation.arguments.is_empty() {
        true => Ok(()),
        false => Err(Failure::plain("No arguments accepted")),
    }
}

fn only_argument(invocation: &Invocation, complaint: &str) -> Result<String, Failure> {
    match invocation.arguments.as_slice() {
        [only] => Ok(text(only)),
        _ => Err(Failure::plain(complaint)),
    }
}

fn user_name(invocation: &Invocation) -> Result<String, Failure> {
    only_argument(invocation, "Please provide a username")
}

fn role_name(invocation: &Invocation) -> Result<String, Failure> {
    only_argument(invocation, "Please provide a role name")
}

pub(super) async fn member_list(invocation: &Invocation) -> Outcome {
    no_arguments(invocation)?;
    let mut session = Session::open(invocation).await?;
    let members = session.cluster.members(session.deadline).await.map_err(Failure::plain)?;
    let leader = session.ask("GET", "/v2/members/leader", None).await;
    let leader = leader.and_then(|reply| {
        reply.check_status(&[200])?;
        reply.json::<Member>()
    });
    let leader =
        leader.map_err(|error| Failure::plain(format!("Failed to get leader:  {error}")))?;
    for Member { id, name, peer_urls, client_urls } in members {
        let (peer_urls, client_urls) = (peer_urls.join(","), client_urls.join(","));
        terminal::out_line(&match name.is_empty() {
            true => format!("{id}[unstarted]: peerURLs={peer_urls}"),
            false => format!(
                "{id}: name={name} peerURLs={peer_urls} clientURLs={client_urls} isLeader={}",
                id == leader.id
            ),
        });
    }
    Ok(())
}

/// The body of a request with peer URLs.
fn peer_urls(urls: &str) -> Result<Value, Failure> {
    let mut urls = check_urls(urls).map_err(plain)?;
    urls.sort();
    Ok(json!({ "peerURLs": urls }))
}

pub(super) async fn member_add(invocation: &Invocation) -> Outcome {
    let [name, url] = invocation.arguments.as_slice() else {
        return Err(Failure::plain("Provide a name and a single member peerURL"));
    };
    let name = text(name);
    let mut session = Session::open(invocation).await?;
    let reply = session.ask("POST", "/v2/members", Some(peer_urls(&text(url))?)).await;
    let reply = reply.map_err(Failure::plain)?;
    reply.check_status(&[201, 409]).map_err(Failure::plain)?;
    if reply.status != 201 {
        return Err(Failure::plain(message(&reply)));
    }
    let added: Member = reply.json().map_err(Failure::plain)?;
    terminal::out_line(&format!("Added member named {name} with ID {} to cluster", added.id));
    let members = session.cluster.members(session.deadline).await.map_err(Failure::plain)?;
    let mut urls = Vec::new();
    for member in &members {
        let name = if member.id == added.id { &name } else { &member.name };
        urls.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    let quote = |text: &str| strconv::quote(text.as_bytes());
    terminal::out_line(&format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"",
        quote(&name),
        quote(&urls.join(","))
    ));
    Ok(())
}

pub(super) async fn member_remove(invocation: &Invocation) -> Outcome {
    let id = only_argument(invocation, "Provide a single member ID")?;
    let mut session = Session::open(invocation).await?;
    let members = session.cluster.members(session.deadline).await.map_err(|error| {
        Failure::plain(format!("Error while verifying ID against known members: {error}"))
    })?;
    for member in members.iter().filter(|member| member.name == id) {
        terminal::error_line(&format!(
            "Found a member named {id}; if this is correct, please use its ID, eg:\n\tetcdctl member remove {}\n\
             For more details, read the documentation at https://github.com/etcd-io/etcd/blob/main/Documentation/runtime-configuration.md#remove-a-member\n",
            member.id
        ));
    }
    if !members.iter().any(|member| member.id == id) {
        let text = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(Failure::plain(text));
    }
    let reply = session.ask("DELETE", &format!("/v2/members/{id}"), None).await;
    reply.and_then(|reply| reply.check_status(&[204, 410])).map_err(|error| Failure {
        exit: 1,
        text: format!("Received an error trying to remove member {id}: {error}"),
    })?;
    terminal::out_line(&format!("Removed member {id} from cluster"));
    Ok(())
}

pub(super) async fn member_update(invocation: &Invocation) -> Outcome {
    let [id, urls] = invocation.arguments.as_slice() else {
        return Err(Failure::plain(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let id = text(id);
    let mut session = Session::open(invocation).await?;
    let urls = peer_urls(&text(urls))?;
    let reply = session.ask("PUT", &format!("/v2/members/{id}"), Some(urls)).await;
    let reply = reply.map_err(Failure::plain)?;
    reply.check_status(&[204, 404, 409]).map_err(Failure::plain)?;
    if reply.status != 204 {
        return Err(Failure::plain(message(&reply)));
    }
    terminal::out_line(&format!("Updated member with ID {id} in cluster"));
    Ok(())
}

pub(super) async fn authentication(
    invocation: &Invocation,
    method: &'static str,
    done: &str,
) -> Outcome {
    no_arguments(invocation)?;
    Session::open_for_auth(invocation).await?.change(method, "/v2/auth/enable", None).await?;
    terminal::out_line(&format!("Authentication {done}"));
    Ok(())
}

/// `user list` and `role list`.
pub(super) async fn list(invocation: &Invocation, kind: &str, name: &str) -> Outcome {
    no_arguments(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let reply = session.ask("GET", &format!("/v2/auth/{kind}"), None).await;
    let reply = reply.map_err(Failure::plain)?;
    if let Err(error) = reply.check_status(&[200]) {
        // As in etcd, only users have the message of the server.
        return Err(Failure::plain(match kind {
            "users" => message(&reply),
            _ => error.to_string(),
        }));
    }
    let found: Value = reply.json().map_err(Failure::plain)?;
    for item in found.get(kind).and_then(Value::as_array).into_iter().flatten() {
        terminal::out_line(item.get(name).and_then(Value::as_str).unwrap_or_default());
    }
    Ok(())
}

/// `user remove` and `role remove`.
pub(super) async fn remove(invocation: &Invocation, kind: &str, title: &str) -> Outcome {
    let name = if kind == "users" { user_name(invocation) } else { role_name(invocation) }?;
    let mut session = Session::open_for_auth(invocation).await?;
    session.change("DELETE", &format!("/v2/auth/{kind}/{name}"), None).await?;
    terminal::out_line(&format!("{title} {name} removed"));
    Ok(())
}

pub(super) async fn user_add(invocation: &Invocation) -> Outcome {
    let argument = user_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let (name, password) = match argument.split_once(':') {
        Some((name, password)) => (name.to_owned(), password.to_owned()),
        None => (argument, ask_password()?),
    };
    crate::password::check_new(&password).map_err(plain)?;
    let user = json!({ "user": name, "password": password, "roles": null });
    session.change("PUT", &format!("/v2/auth/users/{name}"), Some(user)).await?;
    terminal::out_line(&format!("User {name} created"));
    crate::password::warn_of_marks(&name, &password);
    Ok(())
}

fn ask_password() -> Result<String, Failure> {
    let password = crate::password::ask("New password: ")
        .map_err(|error| Failure::plain(format!("Error reading password: {error}")))?;
    crate::password::refuse_more_lines().map_err(plain)?;
    Ok(password)
}

/// Converts a failure of code that both APIs use.
fn plain(failure: crate::Failure) -> Failure {
    Failure::plain(failure.text.unwrap_or_default())
}

pub(super) async fn user_password(invocation: &Invocation) -> Outcome {
    let name = user_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let password = ask_password()?;
    crate::password::check_new(&password).map_err(plain)?;
    let user = json!({ "user": name, "password": password, "roles": null });
    session.change("PUT", &format!("/v2/auth/users/{name}"), Some(user)).await?;
    terminal::out_line("Password updated");
    Ok(())
}

pub(super) async fn user_get(invocation: &Invocation) -> Outcome {
    let name = user_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let reply = session.change("GET", &format!("/v2/auth/users/{name}"), None).await?;
    let user: Value = reply.json().map_err(Failure::plain)?;
    let roles = role_names(user.get("roles").and_then(Value::as_array).map_or(&[], Vec::as_slice));
    let name = user.get("user").and_then(Value::as_str).unwrap_or_default();
    terminal::out_line(&format!("User: {name}\nRoles: {}", roles.join(" ")));
    Ok(())
}

/// The names of roles, which are texts or whole roles. For the latter, etcd's client also has an empty name each, so its output has
/// more spaces.
fn role_names(roles: &[Value]) -> Vec<&str> {
    let texts = roles.iter().map(|role| role.as_str().unwrap_or_default());
    let names = roles.iter().filter_map(|role| role.get("role")?.as_str());
    texts.chain(names).collect()
}

/// `user grant` and `user revoke`.
pub(super) async fn user_change(invocation: &Invocation, change: &str) -> Outcome {
    let roles: Vec<String> = invocation.flags.all("roles").map(text).collect();
    if roles.is_empty() {
        return Err(Failure::plain("No roles specified; please use `--roles`"));
    }
    let name = user_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let user = json!({ "user": name, "roles": null, change: roles });
    session.change("PUT", &format!("/v2/auth/users/{name}"), Some(user)).await?;
    terminal::out_line(&format!("User {name} updated"));
    Ok(())
}

pub(super) async fn role_add(invocation: &Invocation) -> Outcome {
    let name = role_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let path = format!("/v2/auth/roles/{name}");
    if session.change("GET", &path, None).await.is_ok() {
        return Err(Failure::plain(format!("Role {name} already exists")));
    }
    let role = json!({ "role": name, "permissions": no_permissions() });
    session.change("PUT", &path, Some(role)).await?;
    terminal::out_line(&format!("Role {name} created"));
    Ok(())
}

fn no_permissions() -> Value {
    json!({ "kv": { "read": null, "write": null } })
}

pub(super) async fn role_get(invocation: &Invocation) -> Outcome {
    let name = role_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let reply = session.change("GET", &format!("/v2/auth/roles/{name}"), None).await?;
    let role: Value = reply.json().map_err(Failure::plain)?;
    let name = role.get("role").and_then(Value::as_str).unwrap_or_default();
    terminal::out_line(&format!("Role: {name}"));
    for (title, kind) in [("KV Read:", "read"), ("KV Write:", "write")] {
        terminal::out_line(title);
        let paths = role.pointer(&format!("/permissions/kv/{kind}")).and_then(Value::as_array);
        for path in paths.into_iter().flatten().filter_map(Value::as_str) {
            terminal::out_line(&format!("\t{path}"));
        }
    }
    Ok(())
}

/// `role grant` and `role revoke`.
pub(super) async fn role_change(invocation: &Invocation, change: &str) -> Outcome {
    let flags = &invocation.flags;
    let path = flags.text("path");
    if path.is_empty() {
        return Err(Failure::plain("No path specified; please use `--path`"));
    }
    let clean = text(&clean_path(path.as_bytes()));
    if clean != path {
        return Err(Failure::plain(format!("Not canonical path; please use `--path={clean}`")));
    }
    let [read, write, both] = ["read", "write", "readwrite"].map(|name| flags.bool(name));
    if [read, write, both].into_iter().filter(|given| *given).count() != 1 {
        let text = "Please specify exactly one of --read, --write or --readwrite";
        return Err(Failure::plain(text));
    }
    let name = role_name(invocation)?;
    let mut session = Session::open_for_auth(invocation).await?;
    let url = format!("/v2/auth/roles/{name}");
    let before: Value = session.change("GET", &url, None).await?.json().map_err(Failure::plain)?;
    let paths = |applies: bool| if applies { json!([path]) } else { Value::Null };
    let permissions =
        json!({ "kv": { "read": paths(read || both), "write": paths(write || both) } });
    let role = json!({ "role": name, "permissions": no_permissions(), change: permissions });
    let after = session.change("PUT", &url, Some(role)).await?;
    let after: Value = after.json().map_err(Failure::plain)?;
    if after == before {
        let done = if change == "grant" { "granted" } else { "revoked" };
        // As in etcd, the next text follows on the same line.
        terminal::out(format!("Role unchanged; already {done}").as_bytes());
    }
    terminal::out_line(&format!("Role {name} updated"));
    Ok(())
}
