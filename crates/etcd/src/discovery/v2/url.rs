//! URLs of the discovery service, and their parts as requests contain them.

use address::percent;

/// A parsed `http` or `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HttpUrl {
    pub(super) is_secure: bool,
    /// A name or an address; IPv6 without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// Begins with a slash.
    path: String,
    /// The part after the question mark; may be empty.
    query: String,
    /// `host` or `host:port`, as it was written.
    authority: String,
    /// Name and password, as they were written.
    login: Option<String>,
}

impl HttpUrl {
    /// Parses an absolute URL.
    ///
    /// # Errors
    /// The text says what is wrong.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let shown = crate::log::without_passwords(text);
        let uri: http::Uri =
            text.parse().map_err(|error: http::uri::InvalidUri| format!("{shown:?}: {error}"))?;
        let is_secure = match uri.scheme_str() {
            Some("http") => false,
            Some("https") => true,
            other => {
                return Err(format!("unsupported protocol scheme {:?}", other.unwrap_or_default()));
            }
        };
        let Some(authority) = uri.authority().filter(|authority| !authority.host().is_empty())
        else {
            return Err(format!("{shown:?} has no host"));
        };
        let (login, place) = match authority.as_str().rsplit_once('@') {
            Some((login, place)) => (Some(login.to_owned()), place),
            None => (None, authority.as_str()),
        };
        let port = match place.rsplit_once(':') {
            Some((_, port)) if !port.is_empty() && !port.ends_with(']') => {
                port.parse().map_err(|_| format!("invalid port {port:?} in {shown:?}"))?
            }
            _ => {
                if is_secure {
                    443
                } else {
                    80
                }
            }
        };
        Ok(Self {
            is_secure,
            host: authority.host().trim_start_matches('[').trim_end_matches(']').to_owned(),
            port,
            path: uri.path().to_owned(),
            query: uri.query().unwrap_or_default().to_owned(),
            authority: place.to_owned(),
            login,
        })
    }

    /// Returns a URL of the same server with another path, and with `query` added to the query.
    pub(super) fn with(&self, path: &str, query: &str) -> Self {
        let query = match self.query.is_empty() {
            true => query.to_owned(),
            false => format!("{}&{query}", self.query),
        };
        Self { path: path.to_owned(), query, ..self.clone() }
    }

    /// Returns the path with more parts appended; empty parts are left out.
    pub(super) fn path_below(&self, parts: &[&str]) -> String {
        let parts = self.path.split('/').chain(parts.iter().copied());
        let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
        format!("/{}", parts.join("/"))
    }

    /// Path and query, as in a request that is sent directly to the server.
    pub(super) fn target(&self) -> String {
        match self.query.is_empty() {
            true => self.path.clone(),
            false => format!("{}?{}", self.path, self.query),
        }
    }

    /// The `Host` header.
    pub(super) fn authority(&self) -> &str {
        &self.authority
    }

    /// Scheme, host and port, for logs. Never holds a password.
    pub(super) fn origin(&self) -> String {
        let scheme = if self.is_secure { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }

    /// Name and password as the value of a header, if the URL has them.
    pub(super) fn basic(&self) -> Option<String> {
        self.login.as_deref().map(dial::basic_authorization)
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
        assert_eq!((url.host.as_str(), url.port, url.is_secure), ("::1", 4001, false));
        assert_eq!(url.authority(), "[::1]:4001");
        assert_eq!(url.origin(), "http://[::1]:4001");
        assert_eq!(url.path_below(&["_config", "size"]), "/v2/keys/t/_config/size");
        assert_eq!(url.with("/x", "a=b").target(), "/x?q=1&a=b");
        // `me:s:cret`
        assert_eq!(url.basic().as_deref(), Some("Basic bWU6czpjcmV0"));
        let url = HttpUrl::parse("https://host").unwrap();
        assert_eq!((url.port, url.path_below(&[]), url.basic()), (443, "/".to_owned(), None));
        assert_eq!(HttpUrl::parse("http://[::1]/t").unwrap().port, 80);
    }

    #[test]
    fn url_without_http_scheme_host_or_valid_port_is_refused() {
        for (text, want) in [
            ("foo", "unsupported protocol scheme \"\""),
            ("/foo", "unsupported protocol scheme \"\""),
            ("ftp://h/t", "unsupported protocol scheme \"ftp\""),
            ("http://h:99999/t", "invalid port"),
            ("http://", "empty"),
            ("", "empty"),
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
