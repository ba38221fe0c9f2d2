//! Parses endpoints: `host:port`, `http://host:port`, `unix://path`, `unix:path`, and the same with TLS.
//!
//! White space and quotes around an endpoint are ignored: people write a space after the comma, and some programs do not
//! remove the quotes in an environment file. A name and a password before the host are no part of the address, and are
//! never shown.
//!
//! Upstream: client/v3/internal/endpoint/endpoint.go (3.5). As upstream, an unknown scheme becomes part of an
//! address that cannot be dialled, so a call waits until its deadline instead of failing early.

use std::path::PathBuf;

use address::percent;

/// Whether an endpoint asks for TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// There is no scheme: plain text, unless TLS is configured.
    None,
    /// `http` or `unix`.
    Plain,
    /// `https` or `unixs`.
    Tls,
}

/// Where to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port` as given; resolved at each dial.
    Tcp(String),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

/// An endpoint.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The text that the user gave, which the output of tools repeats. It has no name and password.
    pub text: String,
    /// Whether the scheme asks for TLS.
    pub scheme: Scheme,
    /// Where to connect.
    pub address: Address,
    /// Name and password, if the endpoint has both. [`crate::Client`] ignores them.
    pub user: Option<(String, String)>,
}

impl std::fmt::Debug for Endpoint {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Endpoint").field(&self.text).finish()
    }
}

impl Endpoint {
    /// Parses an endpoint. This never fails: an invalid address fails when it is dialled.
    pub fn parse(text: &str) -> Self {
        let text = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\''));
        let of_socket =
            |scheme, path| Self { text: text.to_owned(), scheme, address: unix(path), user: None };
        match text.split_once(':') {
            Some((name, path)) if name.eq_ignore_ascii_case("unix") => {
                return of_socket(Scheme::Plain, path);
            }
            Some((name, path)) if name.eq_ignore_ascii_case("unixs") => {
                return of_socket(Scheme::Tls, path);
            }
            Some(_) | None => {}
        }
        let (prefix, rest) = match text.find("://") {
            Some(place) => text.split_at(place + "://".len()),
            None => ("", text),
        };
        // A password may contain an `@`, a host cannot.
        let (user, rest) = match rest.rsplit_once('@') {
            Some((user, rest)) => (user.split_once(':'), rest),
            None => (None, rest),
        };
        let text = format!("{prefix}{rest}");
        let host = rest.split('/').next().unwrap_or_default().to_owned();
        let (scheme, address) = match prefix.to_ascii_lowercase().as_str() {
            "" => (Scheme::None, host),
            "http://" => (Scheme::Plain, host),
            "https://" => (Scheme::Tls, host),
            _ => (Scheme::None, text.clone()),
        };
        let decode = |text: &str| {
            String::from_utf8_lossy(&percent::decode_lenient(text.as_bytes())).into_owned()
        };
        let user = user.map(|(name, password)| (decode(name), decode(password)));
        Self { text, scheme, address: Address::Tcp(address), user }
    }

    /// Whether connections use TLS. `without_scheme` says so for endpoints without a scheme.
    pub(crate) fn uses_tls(&self, without_scheme: bool) -> bool {
        match self.scheme {
            Scheme::Tls => true,
            Scheme::Plain => false,
            Scheme::None => without_scheme,
        }
    }

    /// Returns the address without its scheme, as it appears in logs and in the HTTP/2 authority.
    pub fn target(&self) -> String {
        match &self.address {
            Address::Tcp(address) => match address.split_once("://") {
                Some((_, host)) => host.to_owned(),
                None => address.clone(),
            },
            Address::Unix(path) => path.display().to_string(),
        }
    }

    /// Returns the `:authority` of requests. As in gRPC it is `localhost` for Unix sockets.
    pub(crate) fn authority(&self) -> http::uri::Authority {
        let fallback = || http::uri::Authority::from_static("localhost");
        match &self.address {
            Address::Tcp(address) => address.parse().unwrap_or_else(|_| fallback()),
            Address::Unix(_) => fallback(),
        }
    }
}

/// Parses the path of a Unix socket. Both `unix:path` and `unix://path` are in use; a third slash begins an absolute path.
fn unix(rest: &str) -> Address {
    Address::Unix(PathBuf::from(rest.strip_prefix("//").unwrap_or(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, scheme: Scheme, target: &str) {
        let endpoint = Endpoint::parse(text);
        assert_eq!(endpoint.scheme, scheme, "{text}");
        assert_eq!(endpoint.target(), target, "{text}");
    }

    #[test]
    fn endpoint_is_parsed_in_all_forms() {
        check("127.0.0.1:2379", Scheme::None, "127.0.0.1:2379");
        check("http://127.0.0.1:2379", Scheme::Plain, "127.0.0.1:2379");
        check("http://h:1/path", Scheme::Plain, "h:1");
        check("https://h:1", Scheme::Tls, "h:1");
        check("unix:///tmp/s", Scheme::Plain, "/tmp/s");
        check("unix://s", Scheme::Plain, "s");
        check("unix:s", Scheme::Plain, "s");
        check("unixs:s", Scheme::Tls, "s");
        check("ftp://h:1", Scheme::None, "h:1");
        check("[::1]:1", Scheme::None, "[::1]:1");
        check("HTTPS://h:1", Scheme::Tls, "h:1");
        check("h:1/", Scheme::None, "h:1");
    }

    #[test]
    fn endpoint_is_parsed_with_spaces_quotes_and_a_user() {
        let check = |given: &str, text: &str, target: &str, user: Option<(&str, &str)>| {
            let endpoint = Endpoint::parse(given);
            assert_eq!((endpoint.text.as_str(), endpoint.target().as_str()), (text, target));
            let found = endpoint.user.as_ref().map(|(name, password)| (&**name, &**password));
            assert_eq!(found, user, "{given}");
            assert!(!format!("{endpoint:?}").contains("secret"));
        };
        check(" h:1\t", "h:1", "h:1", None);
        check("\"http://h:1", "http://h:1", "h:1", None);
        check("'h:1'", "h:1", "h:1", None);
        check("\" unix:/tmp/a@b \"", "unix:/tmp/a@b", "/tmp/a@b", None);
        check("http://root:secret@h:1", "http://h:1", "h:1", Some(("root", "secret")));
        check(
            "https://u:secret@x%40%zz/@h:1/",
            "https://h:1/",
            "h:1",
            Some(("u", "secret@x@%zz/")),
        );
        check("u:secret@[::1]:1", "[::1]:1", "[::1]:1", Some(("u", "secret")));
        check("http://root@h:1", "http://h:1", "h:1", None);
    }

    #[test]
    fn authority_is_the_address_of_the_endpoint() {
        for (text, authority) in
            [("https://h:1/", "h:1"), ("http://[::1]:1", "[::1]:1"), ("unix:///a/b", "localhost")]
        {
            assert_eq!(Endpoint::parse(text).authority(), authority);
        }
    }
}
