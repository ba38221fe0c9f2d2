//! URLs of endpoints, and the paths and forms of requests.

use address::percent;
use client::Endpoint;
use gotext::strconv;

/// The URL of a server.
#[derive(Clone, Debug)]
pub(super) struct Origin {
    /// As messages show it: with its scheme, without a password.
    pub(super) text: String,
    /// Where to connect, or why that is impossible.
    pub(super) endpoint: Result<Endpoint, String>,
    /// The path before that of the API; may be empty.
    pub(super) path: String,
}

impl Origin {
    /// Parses a URL. Without a scheme it is that of a host.
    ///
    /// # Errors
    /// The text is no URL. A URL that is only useless, such as one with an unknown scheme, fails when it is used.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let refused = |why: &str| Err(format!("parse {}: {why}", strconv::quote(text.as_bytes())));
        let Some((scheme, rest)) = split_scheme(text) else {
            if text.split('/').next().is_some_and(|segment| segment.contains(':')) {
                return refused("first path segment in URL cannot contain colon");
            }
            return Self::parse(&format!("http://{}", text.trim_start_matches("//")));
        };
        let scheme = scheme.to_ascii_lowercase();
        let useless =
            |why: String| Self { text: text.to_owned(), endpoint: Err(why), path: String::new() };
        let port = match (scheme.as_str(), rest.strip_prefix("//")) {
            ("http", Some(_)) => 80,
            ("https", Some(_)) => 443,
            ("unix" | "unixs", _) => {
                let endpoint = Endpoint::parse(text);
                return Ok(Self {
                    text: text.to_owned(),
                    endpoint: Ok(endpoint),
                    path: String::new(),
                });
            }
            ("http" | "https", None) => {
                return Ok(useless("http: no Host in request URL".to_owned()));
            }
            _ => return Ok(useless(format!("unsupported protocol scheme \"{scheme}\""))),
        };
        let rest = rest.trim_start_matches("//");
        let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(end);
        let path = path.split(['?', '#']).next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        let after = host.rsplit(']').next().unwrap_or_default();
        let authority = match after.split_once(':') {
            Some((_, given)) if !given.bytes().all(|byte| byte.is_ascii_digit()) => {
                let given = strconv::quote(format!(":{given}").as_bytes());
                return refused(&format!("invalid port {given} after host"));
            }
            Some((_, "")) => format!("{authority}{port}"),
            Some(_) => authority.to_owned(),
            None => format!("{authority}:{port}"),
        };
        if host.is_empty() {
            return Ok(useless("http: no Host in request URL".to_owned()));
        }
        Ok(Self {
            text: format!("{scheme}://{host}{path}"),
            endpoint: Ok(Endpoint::parse(&format!("{scheme}://{authority}"))),
            path: path.to_owned(),
        })
    }
}

/// Splits `scheme:rest`. A scheme begins with a letter.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = text.split_once(':')?;
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'));
    is_scheme.then_some((scheme, rest))
}

/// Resolves `.`, `..` and repeated slashes. The result begins with a slash; one at the end stays.
pub(super) fn clean_path(path: &[u8]) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut clean = vec![b'/'];
    clean.extend(parts.join(&b'/'));
    if path.ends_with(b"/") && clean.len() > 1 {
        clean.push(b'/');
    }
    clean
}

/// Encodes the fields of a query or a form, sorted by name.
pub(super) fn encode_form(mut fields: Vec<(&str, Vec<u8>)>) -> String {
    fields.sort_by_key(|(name, _)| *name);
    let encode =
        |(name, value): (&str, Vec<u8>)| format!("{name}={}", percent::encode_query(&value));
    fields.into_iter().map(encode).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcdctl_v2_endpoints_are_urls_as_in_etcd() {
        let port = |text: &str| {
            let origin = Origin::parse(text)?;
            Ok((origin.text, origin.endpoint.map(|endpoint| endpoint.text)))
        };
        let good = |text: &str, full: &str| Ok((text.to_owned(), Ok(full.to_owned())));
        assert_eq!(port("http://a:1"), good("http://a:1", "http://a:1"));
        assert_eq!(port("localhost"), good("http://localhost", "http://localhost:80"));
        assert_eq!(port("https://u:p@[::1]/x"), good("https://[::1]/x", "https://[::1]:443"));
        let useless = |text: &str, why: &str| Ok((text.to_owned(), Err(why.to_owned())));
        let unsupported = "unsupported protocol scheme \"localhost\"";
        assert_eq!(port("localhost:2379"), useless("localhost:2379", unsupported));
        assert_eq!(port(""), useless("http://", "http: no Host in request URL"));
        let colon = "parse \"127.0.0.1:2379\": first path segment in URL cannot contain colon";
        assert_eq!(port("127.0.0.1:2379"), Err(colon.to_owned()));
        let refused = "parse \"http://a:x\": invalid port \":x\" after host";
        assert_eq!(port("http://a:x"), Err(refused.to_owned()));
    }

    #[test]
    fn etcdctl_v2_keys_are_cleaned_and_escaped() {
        for (path, clean) in [("/a//b/./c/../d", "/a/b/d"), ("a/", "/a/"), ("/..", "/"), ("", "/")]
        {
            assert_eq!(String::from_utf8(clean_path(path.as_bytes())).unwrap(), clean, "{path}");
        }
        assert_eq!(percent::encode_path("/ü?x y%:".as_bytes()), "/%C3%BC%3Fx%20y%25:");
        let fields = vec![("value", b"a b+<".to_vec()), ("ttl", b"5".to_vec())];
        assert_eq!(encode_form(fields), "ttl=5&value=a+b%2B%3C");
    }
}
