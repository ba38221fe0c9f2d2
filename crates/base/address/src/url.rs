//! URLs of members and clients, in the forms that etcd accepts.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// A listening or advertised URL. Its text is kept as given, since member ids are hashed from it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    /// `None` for a Unix socket, and for a number that is not a valid port. Such a number can be advertised, but not listened
    /// on.
    port: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

/// Why a URL is refused; the texts are etcd's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// Missing or unknown scheme.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// Not in the form `host:port`.
    #[error("URL address does not have the form \"host:port\": {0}")]
    HostPort(String),
    /// A path, query or fragment behind `host:port`.
    #[error("URL must not contain a path: {0}")]
    Path(String),
    /// A host name where a listener needs an IP address.
    #[error("expected IP in URL for binding ({0})")]
    NotAnAddress(String),
    /// An invalid port number in a URL to listen on.
    #[error("listen tcp: address {0}: invalid port")]
    Port(String),
}

impl Url {
    /// Parses a URL.
    ///
    /// # Errors
    /// The rule that the text breaks.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Scheme::Http, rest),
            Some(("https", rest)) => (Scheme::Https, rest),
            Some(("unix", rest)) => (Scheme::Unix, rest),
            Some(("unixs", rest)) => (Scheme::Unixs, rest),
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            return Ok(Self { text: text.to_owned(), scheme, host: rest.to_owned(), port: None });
        }
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let address = authority.rsplit('@').next().unwrap_or_default();
        let Some((host, port)) = address.rsplit_once(':') else {
            return Err(UrlError::HostPort(text.to_owned()));
        };
        if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(UrlError::HostPort(text.to_owned()));
        }
        let port = port.parse::<u16>().ok();
        let host = match host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')) {
            Some(inner) => inner,
            None if host.contains(':') => return Err(UrlError::HostPort(text.to_owned())),
            None => host,
        };
        if rest.len() > authority.len() {
            return Err(UrlError::Path(text.to_owned()));
        }
        Ok(Self { text: text.to_owned(), scheme, host: host.to_owned(), port })
    }

    /// Parses a comma-separated list, and drops duplicates.
    ///
    /// # Errors
    /// The error for the first invalid URL.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let mut urls: Vec<Self> = Vec::new();
        for item in text.split(',') {
            let url = Self::parse(item)?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(urls)
    }

    /// The host, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The name that a certificate for this URL contains. As in etcd, that of a Unix socket is its file name without a port.
    #[must_use]
    pub fn tls_name(&self) -> &str {
        if self.socket_path().is_none() {
            return &self.host;
        }
        let file = self.host.rsplit('/').next().unwrap_or_default();
        file.rsplit_once(':').map_or(file, |(name, _)| name)
    }

    /// The port; 0 where there is none.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.unwrap_or_default()
    }

    /// Returns the URL with another port. The URL of a Unix socket has none, and stays as it is.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        match self.text.rsplit_once(':') {
            Some((rest, _)) if self.socket_path().is_none() => {
                Self { text: format!("{rest}:{port}"), port: Some(port), ..self.clone() }
            }
            Some(_) | None => self.clone(),
        }
    }

    /// Checks that a listener can bind the URL: its host must be an IP address or `localhost`.
    ///
    /// # Errors
    /// The host is another name, or the port is invalid.
    pub fn check_bindable(&self) -> Result<(), UrlError> {
        let is_http = matches!(self.scheme, Scheme::Http | Scheme::Https);
        if is_http && self.host != "localhost" && self.host.parse::<IpAddr>().is_err() {
            return Err(UrlError::NotAnAddress(self.text.clone()));
        }
        if is_http && self.port.is_none() {
            let port = self.text.rsplit(':').next().unwrap_or_default();
            return Err(UrlError::Port(port.to_owned()));
        }
        Ok(())
    }

    /// Returns the URL with an IP address in place of a host name; `localhost` stays. `lookup` gets host and port, and returns
    /// the first address.
    ///
    /// # Errors
    /// The lookup failed.
    pub fn resolve<E>(
        &self,
        lookup: impl FnOnce(&str, u16) -> Result<Option<SocketAddr>, E>,
    ) -> Result<Self, E> {
        let is_name = self.socket_path().is_none()
            && self.host != "localhost"
            && self.host.parse::<IpAddr>().is_err();
        if !is_name {
            return Ok(self.clone());
        }
        let Some(address) = lookup(&self.host, self.port())? else { return Ok(self.clone()) };
        let text =
            self.text.replacen(&format!("{}:{}", self.host, self.port()), &address.to_string(), 1);
        Ok(Self { text, host: address.ip().to_string(), ..self.clone() })
    }

    /// Returns true if scheme, host and port are the same. The spelling of an IP address does not matter, nor do user name
    /// and password.
    #[must_use]
    pub fn is_same_place(&self, other: &Self) -> bool {
        let address = |url: &Self| url.host.parse::<IpAddr>().ok();
        let same_host =
            self.host == other.host || address(self).is_some_and(|own| Some(own) == address(other));
        same_host && self.scheme == other.scheme && self.port == other.port
    }

    /// Returns the text for the log, in which a password is replaced by `***`.
    #[must_use]
    pub fn without_password(&self) -> String {
        let Some((scheme, rest)) = self.text.split_once("://") else { return self.text.clone() };
        match rest.rsplit_once('@') {
            Some((login, place)) => {
                let user = login.split(':').next().unwrap_or_default();
                let hidden = if login.contains(':') { ":***" } else { "" };
                format!("{scheme}://{user}{hidden}@{place}")
            }
            None => self.text.clone(),
        }
    }

    /// Returns true if connections to this URL use TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        matches!(self.scheme, Scheme::Https | Scheme::Unixs)
    }

    /// Returns the path of a Unix socket, relative to the working directory; `None` for a network address.
    #[must_use]
    pub fn socket_path(&self) -> Option<&Path> {
        match self.scheme {
            Scheme::Http | Scheme::Https => None,
            Scheme::Unix | Scheme::Unixs => Some(Path::new(&self.host)),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_forms_of_etcd_are_parsed() {
        let url = Url::parse(" http://10.4.7.121:2380 ").unwrap();
        assert_eq!(
            (url.host(), url.port(), url.to_string().as_str()),
            ("10.4.7.121", 2380, "http://10.4.7.121:2380")
        );
        assert_eq!(Url::parse("http://[::1]:2379").unwrap().host(), "::1");
        assert_eq!(Url::parse_list("http://a:1,http://a:1,http://b:2").unwrap().len(), 2);
    }

    #[test]
    fn url_resolves_names_only() {
        let resolve = |text: &str| {
            let lookup = |host: &str, port| match host {
                "known" => Ok(Some(SocketAddr::from(([10, 0, 0, 1], port)))),
                _ => Err("unknown"),
            };
            Url::parse(text).unwrap().resolve(lookup).map(|url| url.to_string())
        };
        assert_eq!(resolve("https://known:2380"), Ok("https://10.0.0.1:2380".to_owned()));
        assert_eq!(resolve("http://other:2380"), Err("unknown"));
        for fixed in ["http://localhost:1", "http://[::1]:1", "unix://known:1"] {
            assert_eq!(resolve(fixed), Ok(fixed.to_owned()));
        }
    }

    #[test]
    fn url_is_refused_with_the_error_of_etcd() {
        for (text, want) in [
            ("bad", "URL scheme must be http, https, unix, or unixs: bad"),
            ("http://foo", "URL address does not have the form \"host:port\": http://foo"),
            ("http://a:b", "URL address does not have the form \"host:port\": http://a:b"),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
        ] {
            assert_eq!(Url::parse(text).unwrap_err().to_string(), want);
        }
        let named = Url::parse("http://foo.com:1234").unwrap();
        assert_eq!(
            named.check_bindable().unwrap_err().to_string(),
            "expected IP in URL for binding (http://foo.com:1234)"
        );
        let high = Url::parse("http://127.0.0.1:99999").unwrap();
        assert_eq!(
            high.check_bindable().unwrap_err().to_string(),
            "listen tcp: address 99999: invalid port"
        );
        assert_eq!(Url::parse("https://localhost:1").unwrap().socket_path(), None);
        for (text, path) in [("unix://localhost:1", "localhost:1"), ("unixs:///run/x", "/run/x")] {
            assert_eq!(Url::parse(text).unwrap().socket_path(), Some(Path::new(path)), "{text}");
        }
    }

    #[test]
    fn tls_name_of_a_unix_socket_has_no_directory_and_no_port() {
        for (text, name) in [
            ("https://m1:2380", "m1"),
            ("https://[::1]:2380", "::1"),
            ("unixs://localhost:2380", "localhost"),
            ("unixs:///run/etcd/m1:2380", "m1"),
            ("unixs:///run/etcd/peer.sock", "peer.sock"),
        ] {
            assert_eq!(Url::parse(text).unwrap().tls_name(), name);
        }
    }
}
