//! URLs of the discovery service, and their parts as requests contain them.

use address::percent;
use httpclient::{Address, Server};
use url::{ParseError, Position, Url};

/// A parsed `http` or `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HttpUrl(Url);

impl HttpUrl {
    /// Parses an absolute URL.
    ///
    /// # Errors
    /// The text says what is wrong.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let unsupported = |scheme: &str| format!("unsupported protocol scheme {scheme:?}");
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self(url)),
            Ok(url) => Err(unsupported(url.scheme())),
            Err(ParseError::RelativeUrlWithoutBase) => Err(unsupported("")),
            Err(error) => Err(format!("{:?}: {error}", crate::log::without_passwords(text))),
        }
    }

    /// Returns the server to connect to.
    pub(super) fn server(&self) -> Server<'_> {
        // An `http` or `https` URL always has a host and a known port.
        let host = self.0.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let port = self.0.port_or_known_default().unwrap_or_default();
        let tls_name = (self.0.scheme() == "https").then_some(host);
        Server { address: Address::Tcp(host, port), tls_name }
    }

    /// Returns a URL of the same server with another path, and with `query` added to the query.
    pub(super) fn with(&self, path: &str, query: &str) -> Self {
        let parts = [self.0.query().unwrap_or_default(), query];
        let query = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("&");
        let mut url = self.0.clone();
        url.set_path(path);
        url.set_query((!query.is_empty()).then_some(query.as_str()));
        Self(url)
    }

    /// Returns the path with more parts appended; empty parts are left out.
    pub(super) fn path_below(&self, parts: &[&str]) -> String {
        let parts = self.0.path().split('/').chain(parts.iter().copied());
        let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
        format!("/{}", parts.join("/"))
    }

    /// Path and query, as in a request that is sent directly to the server.
    pub(super) fn target(&self) -> &str {
        &self.0[Position::BeforePath..Position::AfterQuery]
    }

    /// The `Host` header.
    pub(super) fn authority(&self) -> &str {
        &self.0[Position::BeforeHost..Position::AfterPort]
    }

    /// Scheme, host and port, for logs. Never holds a password.
    pub(super) fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    /// Name and password as the value of a header, if the URL has them.
    pub(super) fn basic(&self) -> Option<String> {
        let login = format!("{}:{}", self.0.username(), self.0.password().unwrap_or_default());
        (login != ":").then(|| dial::basic_authorization(&login))
    }
}

/// Encodes a field of a form for the body of a request.
pub(super) fn form(name: &str, value: &str) -> String {
    format!("{name}={}", percent::encode_query(value.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_its_parts() {
        let url = HttpUrl::parse("http://me:s%3Acret@[::1]:4001/v2/keys//t/?q=1").unwrap();
        assert!(matches!(
            url.server(),
            Server { address: Address::Tcp("::1", 4001), tls_name: None }
        ));
        assert_eq!(url.authority(), "[::1]:4001");
        assert_eq!(url.origin(), "http://[::1]:4001");
        assert_eq!(url.path_below(&["_config", "size"]), "/v2/keys/t/_config/size");
        assert_eq!(url.with("/x", "a=b").target(), "/x?q=1&a=b");
        // `me:s:cret`
        assert_eq!(url.basic().as_deref(), Some("Basic bWU6czpjcmV0"));
        let url = HttpUrl::parse("https://host").unwrap();
        assert_eq!((url.path_below(&[]), url.basic()), ("/".to_owned(), None));
        assert!(matches!(
            url.server(),
            Server { address: Address::Tcp("host", 443), tls_name: Some("host") }
        ));
        assert_eq!(url.with("/x", "").target(), "/x");
        let url = HttpUrl::parse("http://me@h/t").unwrap();
        assert_eq!((url.authority(), url.basic().as_deref()), ("h", Some("Basic bWU6")));
    }

    #[test]
    fn url_without_http_scheme_host_or_valid_port_is_refused() {
        for (text, want) in [
            ("foo", "unsupported protocol scheme \"\""),
            ("/foo", "unsupported protocol scheme \"\""),
            ("ftp://h/t", "unsupported protocol scheme \"ftp\""),
            ("http://h:99999/t", "invalid port"),
            ("http://", "empty"),
            ("", "unsupported protocol scheme"),
        ] {
            let why = HttpUrl::parse(text).unwrap_err();
            assert!(why.contains(want), "{text:?}: {why}");
        }
        assert!(!HttpUrl::parse("http://me:secret@ho st").unwrap_err().contains("secret"));
    }

    #[test]
    fn form_value_is_escaped() {
        assert_eq!(form("value", "a=http://h:1,ü +"), "value=a%3Dhttp%3A%2F%2Fh%3A1%2C%C3%BC+%2B");
    }
}
