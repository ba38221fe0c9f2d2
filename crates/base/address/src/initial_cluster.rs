//! `--initial-cluster`: the founding members. Checks that a member's entry matches the URLs that it advertises.
//!
//! Members hash their IDs from these URLs. If a member's entry differed from the URLs that it advertises, the members of the
//! new cluster would not find each other. Two spellings of one address are accepted: host names are resolved and compared,
//! except `localhost`, which is a different host on every machine.
//!
//! Upstream: `ServerConfig.VerifyBootstrap` and `VerifyJoinExisting` (3.7.1).

use crate::Url;

/// Checks that the member `name` can found a cluster with these members, each with its URLs, or join it.
///
/// `advertised` has the member's own URLs; `None` for a member that joins, whose URLs were given to the cluster before. `resolve`
/// is called if they are not spelled as in the list: it returns the URL with an address in place of the name, or an error text.
///
/// # Errors
/// The reason, in etcd's words.
pub fn check_initial_cluster(
    name: &str,
    members: &[(String, Vec<Url>)],
    advertised: Option<&[Url]>,
    resolve: impl Fn(&Url) -> Result<Url, String>,
) -> Result<(), String> {
    let Some((_, listed)) = members.iter().find(|(listed, _)| listed == name) else {
        return Err(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        ));
    };
    if let Some(advertised) = advertised {
        match_advertised(name, listed, advertised, resolve)?;
    }
    let mut urls: Vec<&Url> = members.iter().flat_map(|(_, urls)| urls).collect();
    urls.sort_unstable();
    if urls.windows(2).any(|pair| matches!(pair, [one, other] if one == other)) {
        let mut entries: Vec<String> =
            members.iter().map(|(name, urls)| entry(name, urls)).collect();
        entries.sort_unstable();
        return Err(format!("initial cluster {} has duplicate url", entries.join(",")));
    }
    Ok(())
}

/// Checks that the member's entry is the same as its advertised URLs.
fn match_advertised(
    name: &str,
    listed: &[Url],
    advertised: &[Url],
    resolve: impl Fn(&Url) -> Result<Url, String>,
) -> Result<(), String> {
    let (listed, advertised) = (sorted(listed), sorted(advertised));
    let Err(why) = are_same_places(&advertised, &listed, resolve) else { return Ok(()) };
    let missing: Vec<Url> =
        listed.iter().filter(|url| !advertised.contains(url)).cloned().collect();
    if !missing.is_empty() {
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({why})",
            entry(name, &missing),
            list(&advertised)
        ));
    }
    let missing: Vec<Url> =
        advertised.iter().filter(|url| !listed.contains(url)).cloned().collect();
    // As in etcd, the entry in the message shows the advertised URLs.
    let own = entry(name, &advertised);
    Err(match missing.is_empty() {
        false => format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={own}",
            list(&missing)
        ),
        true => format!(
            "failed to resolve {} to match --initial-cluster={own} ({why})",
            list(&advertised)
        ),
    })
}

/// Compares the URLs as written, and then with resolved host names.
fn are_same_places(
    some: &[Url],
    others: &[Url],
    resolve: impl Fn(&Url) -> Result<Url, String>,
) -> Result<(), String> {
    if some.len() != others.len() {
        let quoted = |urls: &[Url]| {
            let texts: Vec<String> =
                urls.iter().map(|url| format!("{:?}", url.to_string())).collect();
            texts.join(" ")
        };
        return Err(format!("len([{}]) != len([{}])", quoted(some), quoted(others)));
    }
    if some.iter().zip(others).all(|(one, other)| one.is_same_place(other)) {
        return Ok(());
    }
    let resolved = |urls: &[Url]| {
        let all: Result<Vec<Url>, String> = urls.iter().map(&resolve).collect();
        all.map(|urls| sorted(&urls))
    };
    let (some, others) = (resolved(some)?, resolved(others)?);
    match some.iter().zip(&others).find(|(one, other)| !one.is_same_place(other)) {
        None => Ok(()),
        Some((one, other)) => {
            Err(format!("resolved urls: {:?} != {:?}", one.to_string(), other.to_string()))
        }
    }
}

fn sorted(urls: &[Url]) -> Vec<Url> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

fn list(urls: &[Url]) -> String {
    urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",")
}

/// Returns `name=url,name=url`, sorted by URL.
fn entry(name: &str, urls: &[Url]) -> String {
    sorted(urls).iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

/// Parses `name=url,name=url`. A name with several URLs occurs several times.
///
/// # Errors
/// The reason, in etcd's words.
pub fn parse_initial_cluster(text: &str) -> Result<Vec<(String, Vec<Url>)>, String> {
    let mut members: Vec<(String, Vec<Url>)> = Vec::new();
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let Some((name, url)) =
            item.split_once('=').filter(|(name, url)| !name.is_empty() && !url.is_empty())
        else {
            return Err(format!("empty URL given for {item:?}"));
        };
        let url = Url::parse(url).map_err(|error| error.to_string())?;
        match members.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url),
            None => members.push((name.to_owned(), vec![url])),
        }
    }
    if members.is_empty() {
        return Err("--initial-cluster names no member".to_owned());
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(cluster: &str, advertised: Option<&str>) -> Result<(), String> {
        let members = parse_initial_cluster(cluster).unwrap();
        let advertised = advertised.map(|urls| Url::parse_list(urls).unwrap());
        check_initial_cluster("a", &members, advertised.as_deref(), |url| {
            url.resolve(|host, port| match host {
                "known" => Ok(Some(([127, 0, 0, 1], port).into())),
                _ => Err(format!("{host} is unknown")),
            })
        })
    }

    #[test]
    fn initial_cluster_entry_may_spell_an_address_differently() {
        for (cluster, advertised) in [
            ("a=http://127.0.0.1:1,b=http://127.0.0.1:2", "http://127.0.0.1:1"),
            ("a=http://[::1]:1", "http://[0:0::1]:1"),
            ("a=http://known:1", "http://127.0.0.1:1"),
            ("a=http://u:p@127.0.0.1:1", "http://127.0.0.1:1"),
            ("a=http://unknown:1", "http://unknown:1"),
            ("a=http://127.0.0.1:1,a=http://127.0.0.1:2", "http://127.0.0.1:2,http://127.0.0.1:1"),
        ] {
            assert_eq!(check(cluster, Some(advertised)), Ok(()), "{cluster} {advertised}");
        }
    }

    #[test]
    fn initial_cluster_that_does_not_fit_is_refused_with_the_error_of_etcd() {
        for (cluster, advertised, want) in [
            (
                "b=http://127.0.0.1:1",
                Some("http://127.0.0.1:1"),
                "couldn't find local name \"a\" in the initial cluster configuration",
            ),
            (
                "a=http://127.0.0.1:1",
                Some("http://localhost:1"),
                "--initial-cluster has a=http://127.0.0.1:1 but missing from --initial-advertise-peer-urls=http://localhost:1 \
                 (resolved urls: \"http://localhost:1\" != \"http://127.0.0.1:1\")",
            ),
            (
                "a=http://unknown:1",
                Some("http://127.0.0.1:1"),
                "--initial-cluster has a=http://unknown:1 but missing from --initial-advertise-peer-urls=http://127.0.0.1:1 \
                 (unknown is unknown)",
            ),
            (
                "a=http://127.0.0.1:1",
                Some("http://127.0.0.1:1,http://127.0.0.1:2"),
                "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from \
                 --initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2",
            ),
            (
                "a=http://127.0.0.1:1,b=http://127.0.0.1:1",
                None,
                "initial cluster a=http://127.0.0.1:1,b=http://127.0.0.1:1 has duplicate url",
            ),
        ] {
            assert_eq!(check(cluster, advertised).unwrap_err(), want);
        }
    }
}
