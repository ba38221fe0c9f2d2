//! `member list`, `add`, `remove`, `update` and `promote`. The commands of several steps are in `reconfigure`.

mod cluster;
mod reconfigure;
mod report;
mod target;

pub(crate) use reconfigure::{replace, shrink};
pub(super) use target::Target;

use gotext::strconv;
use proto::etcdserverpb::{MemberAddRequest, MemberAddResponse, MemberUpdateRequest};

use super::{Outcome, kv, run, show, text};
use crate::Failure;
use crate::command_line::Invocation;
use crate::output::{Answer, Format};
use crate::terminal;

pub(crate) fn list(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    let linearizable = !kv::is_serializable(&invocation.flags)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let response = client.member_list(linearizable).await.map_err(Failure::error)?;
        show(Answer::MemberList(&response), globals.style)
    })
}

pub(crate) fn add(invocation: &Invocation<'_>) -> Outcome {
    let name = match invocation.arguments.as_slice() {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => text(name),
        more => return Err(too_many(more)),
    };
    let urls = peer_urls(invocation)?;
    let is_learner = invocation.flags.bool("learner");
    run(invocation, async |globals| {
        let request = MemberAddRequest { peer_urls: check_urls(&urls)?, is_learner };
        let response = globals.client().await?.member_add(request).await.map_err(Failure::error)?;
        show(Answer::MemberAdd(&response), globals.style)?;
        if globals.style.format != Format::Simple {
            return Ok(());
        }
        terminal::out(environment_of_new_member(&name, &urls, &response).as_bytes());
        Ok(())
    })
}

fn too_many(arguments: &[Vec<u8>]) -> Failure {
    let urls = arguments
        .iter()
        .map(|argument| text(argument))
        .filter(|argument| argument.starts_with("http"));
    let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
    Failure::arguments(format!("too many arguments{hints}"))
}

/// The variables to start the new member with. The answer itself has all members. Asking for them again may fail: a cluster of
/// one has no quorum until the new member runs.
fn environment_of_new_member(name: &str, urls: &str, added: &MemberAddResponse) -> String {
    let id = added.member.as_ref().map_or(0, |member| member.id);
    let members = added.members.iter().map(|member| {
        (if member.id == id { name } else { member.name.as_str() }, member.peer_urls.as_slice())
    });
    format!("\n{}", environment_text(&variables_of_new_member(name, urls, members)))
}

/// `members` has the names and peer URLs of all members, including the new one.
fn variables_of_new_member<'m>(
    name: &str,
    urls: &str,
    members: impl Iterator<Item = (&'m str, &'m [String])>,
) -> [(&'static str, String); 4] {
    let cluster: Vec<String> = members
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    [
        ("ETCD_NAME", name.to_owned()),
        ("ETCD_INITIAL_CLUSTER", cluster.join(",")),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", urls.to_owned()),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ]
}

fn environment_text(variables: &[(&str, String)]) -> String {
    let line =
        |(name, value): &(&str, String)| format!("{name}={}\n", strconv::quote(value.as_bytes()));
    variables.iter().map(line).collect()
}

pub(crate) fn remove(invocation: &Invocation<'_>) -> Outcome {
    let target = target(invocation)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let id = target.resolve(&client).await?;
        let response = client.member_remove(id).await.map_err(Failure::error)?;
        show(Answer::MemberRemove { id, response: &response }, globals.style)
    })
}

pub(crate) fn update(invocation: &Invocation<'_>) -> Outcome {
    let target = target(invocation)?;
    let urls = peer_urls(invocation)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let peer_urls = check_urls(&urls)?;
        let id = target.resolve(&client).await?;
        let request = MemberUpdateRequest { id, peer_urls };
        let response = client.member_update(request).await.map_err(Failure::error)?;
        show(Answer::MemberUpdate { id, response: &response }, globals.style)
    })
}

pub(crate) fn promote(invocation: &Invocation<'_>) -> Outcome {
    let target = target(invocation)?;
    run(invocation, async |globals| {
        let client = globals.client().await?;
        let id = target.resolve(&client).await?;
        let response = client.member_promote(id).await.map_err(Failure::error)?;
        show(Answer::MemberPromote { id, response: &response }, globals.style)
    })
}

fn target(invocation: &Invocation<'_>) -> Result<Target, Failure> {
    Target::parse(invocation.only_argument("member ID is not provided")?)
}

fn peer_urls(invocation: &Invocation<'_>) -> Result<String, Failure> {
    let urls = invocation.flags.text("peer-urls");
    if urls.is_empty() {
        Err(Failure::arguments("member peer urls not provided"))
    } else {
        Ok(urls)
    }
}

/// Splits and checks the URLs as etcd's client does before it asks a server. The order stays.
///
/// Upstream: client/pkg/types/urls.go (3.5).
pub(crate) fn check_urls(urls: &str) -> Result<Vec<String>, Failure> {
    for url in urls.split(',').map(str::trim) {
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        if !matches!(scheme, "http" | "https" | "unix" | "unixs") {
            return Err(Failure::error(format!(
                "URL scheme must be http, https, unix, or unixs: {url}"
            )));
        }
        if matches!(scheme, "unix" | "unixs") {
            continue;
        }
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if let Some((_, port)) = host.rsplit_once(':')
            && !port.ends_with(']')
            && !port.bytes().all(|byte| byte.is_ascii_digit())
        {
            let (url, port) =
                (strconv::quote(url.as_bytes()), strconv::quote(format!(":{port}").as_bytes()));
            return Err(Failure::error(format!("parse {url}: invalid port {port} after host")));
        }
        if !host.contains(':') || host.ends_with(':') && !host.contains("]:") {
            return Err(Failure::error(format!(
                "URL address does not have the form \"host:port\": {url}"
            )));
        }
        if !path.is_empty() {
            return Err(Failure::error(format!("URL must not contain a path: {url}")));
        }
    }
    Ok(urls.split(',').map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_peer_urls_are_checked_before_the_call() {
        let check = |urls: &str, expected: Result<usize, &str>| {
            let outcome =
                check_urls(urls).map(|urls| urls.len()).map_err(|failure| failure.text.unwrap());
            assert_eq!(outcome, expected.map_err(str::to_owned), "{urls}");
        };
        check("http://a:1,https://b:2", Ok(2));
        check("bad", Err("URL scheme must be http, https, unix, or unixs: bad"));
        check("http://a", Err("URL address does not have the form \"host:port\": http://a"));
        check("http://a:x", Err("parse \"http://a:x\": invalid port \":x\" after host"));
        check("http://a:1/p", Err("URL must not contain a path: http://a:1/p"));
    }
}
