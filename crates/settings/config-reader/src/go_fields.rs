//! Keys of the configuration file that restrict access in etcd, but are not the key of a flag.
//!
//! etcd reads the file into its Go structs, so every public field is a key; a field without a JSON tag goes by its Go name. The
//! keys here are those that take effect in 3.5 to 3.7. etcd overwrites the other restricting fields of `ClientTLSInfo` and
//! `PeerTLSInfo` after it has read the file, and the maps `CORS` and `HostWhitelist` only add to their default `*`. The field
//! `CRLFile` is in `table`, as the key of its flag.

use super::file::text;
use super::parse::{Given, Source, Values};
use super::yaml::Node;

/// Name in [`Values`] of the name that the certificates of dialled peers must be valid for.
pub(crate) const PEER_SERVER_NAME: &str = "peertlsinfo.servername";
/// The same for the certificate of the discovery service.
pub(crate) const DISCOVERY_SERVER_NAME: &str = "discovery-config.client.secure.server-name";

/// The meaning of a key, with the name of the value that it sets.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Field {
    /// A single allowed name: the old form of a list.
    Name(&'static str),
    /// A list of Go's `url.URL`. The flag's own key overrides it.
    Urls(&'static str),
    /// A text for which there is no flag.
    Text(&'static str),
    /// Numbers of cipher suites for clients or peers alone, which are not supported.
    CipherSuites,
}

impl Field {
    /// Finds the field of a key in lower case.
    pub(crate) fn find(key: &str) -> Option<Self> {
        Some(match key {
            "clienttlsinfo.allowedcn" => Self::Name("client-cert-allowed-cn"),
            "clienttlsinfo.allowedhostname" => Self::Name("client-cert-allowed-hostname"),
            "peertlsinfo.allowedcn" => Self::Name("peer-cert-allowed-cn"),
            "peertlsinfo.allowedhostname" => Self::Name("peer-cert-allowed-hostname"),
            "clienttlsinfo.ciphersuites" | "peertlsinfo.ciphersuites" => Self::CipherSuites,
            "listenpeerurls" => Self::Urls("listen-peer-urls"),
            "listenclienturls" => Self::Urls("listen-client-urls"),
            "listenclienthttpurls" => Self::Urls("listen-client-http-urls"),
            "listenmetricsurls" => Self::Urls("listen-metrics-urls"),
            "advertisepeerurls" => Self::Urls("initial-advertise-peer-urls"),
            "advertiseclienturls" => Self::Urls("advertise-client-urls"),
            PEER_SERVER_NAME => Self::Text(PEER_SERVER_NAME),
            DISCOVERY_SERVER_NAME => Self::Text(DISCOVERY_SERVER_NAME),
            _ => return None,
        })
    }

    /// Adds the field's value. Call it after the keys of all flags are read.
    ///
    /// # Errors
    /// The value has the wrong type, contradicts another key, or is not supported.
    pub(crate) fn read(self, key: &str, node: &Node, values: &mut Values) -> Result<(), String> {
        let string = || text(node).ok_or_else(|| format!("{key} must be a string"));
        let (name, value) = match self {
            Self::Name(name) | Self::Text(name) => (name, string()?),
            Self::Urls(name) if values.contains_key(name) => return Ok(()),
            Self::Urls(name) => {
                (name, urls(node).ok_or_else(|| format!("{key} cannot be read; use {name}"))?)
            }
            Self::CipherSuites if *node == Node::Sequence(Vec::new()) => return Ok(()),
            Self::CipherSuites => {
                return Err(format!("{key} is not supported; name the suites in cipher-suites"));
            }
        };
        if value.is_empty() {
            return Ok(());
        }
        let items = matches!(self, Self::Name(_)).then(|| vec![value.clone()]);
        match values.insert(name, Given { items, ..Given::new(name, value, Source::File) }) {
            Some(_) => Err(format!("{key} and another key for {name} are mutually exclusive")),
            None => Ok(()),
        }
    }
}

/// Converts a list of `url.URL` to the form of the command line.
fn urls(node: &Node) -> Option<String> {
    let Node::Sequence(items) = node else { return None };
    let url = |item: &Node| {
        let Node::Mapping(fields) = item else { return None };
        let field = |name: &str| {
            let found = fields.iter().rev().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map_or(Some(String::new()), |(_, node)| text(node))
        };
        Some(format!("{}://{}{}", field("scheme")?, field("host")?, field("path")?))
    };
    Some(items.iter().map(url).collect::<Option<Vec<_>>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use tls::Names;

    use super::super::read_file;
    use crate::discovery::Discovery;

    fn config(text: &str) -> config::Config {
        read_file(text.as_bytes()).unwrap().config
    }

    #[test]
    fn config_file_takes_urls_and_server_names_from_go_fields() {
        let field = "ListenClientUrls: [{Scheme: https, Host: '127.0.0.1:7'}]\n";
        assert_eq!(config(field).listen_client_urls[0].to_string(), "https://127.0.0.1:7");
        let both = config(&format!("{field}listen-client-urls: http://127.0.0.1:8"));
        assert_eq!(both.listen_client_urls[0].to_string(), "http://127.0.0.1:8");
        let named = config("PeerTLSInfo: {ServerName: peers.test}");
        assert_eq!(named.peer_tls.server_name.as_deref(), Some("peers.test"));
        assert_eq!(named.client_tls.server_name, None);
        let text = b"discovery-config: {token: t, client: {endpoints: [a], secure: {server-name: d.test}}}";
        let Some(Discovery::Registry(registry)) = read_file(text).unwrap().discovery else {
            panic!("no discovery")
        };
        assert_eq!(registry.tls.unwrap().server_name.as_deref(), Some("d.test"));
    }

    #[test]
    fn config_file_with_a_restriction_that_cannot_be_applied_is_refused() {
        for (text, why) in [
            ("PeerTLSInfo: {CipherSuites: [49195]}", "name the suites in cipher-suites"),
            ("ClientTLSInfo: {AllowedCN: [a]}", "must be a string"),
            ("ListenPeerUrls: https://127.0.0.1:7", "use listen-peer-urls"),
            (
                "PeerTLSInfo: {AllowedCN: a}\npeer-transport-security: {allowed-cn: [b]}",
                "mutually exclusive",
            ),
        ] {
            let refused = read_file(text.as_bytes()).map(drop).unwrap_err();
            assert!(refused.contains(why), "{text}: {refused}");
        }
        let unset = config("PeerTLSInfo: {CipherSuites: [], AllowedCN: '', CRLFile: ''}").peer_tls;
        assert_eq!((unset.names, unset.revoked), (Names::Any, None));
    }

    #[test]
    fn config_file_with_allowed_names_that_restrict_nothing_is_accepted() {
        for side in ["client", "peer"] {
            let file = |keys: &str| format!("{side}-transport-security: {{{keys}}}");
            let both = "allowed-cn: [''], allowed-hostname: ['']";
            for keys in ["allowed-cn: '', trusted-ca-file: ca", both] {
                let config = config(&file(keys));
                assert_eq!(
                    [config.client_tls.names, config.peer_tls.names],
                    [Names::Any, Names::Any]
                );
            }
            let secured = file(&format!("{both}, trusted-ca-file: ca"));
            let refused = read_file(secured.as_bytes()).map(drop).unwrap_err();
            assert!(refused.contains("mutually exclusive"), "{refused}");
        }
    }

    #[test]
    fn config_file_names_and_keys_are_matched_as_in_etcd() {
        for (section, name) in [
            ("allowed-cn: ['Acme, Inc']", "Acme, Inc"),
            ("allowed-cn: ['']", ""),
            ("allowed-cn: [a], Allowed-CN: [b]", "a"),
        ] {
            // Go's JSON decoder folds the long s too.
            for key in ["client-transport-security", "Client-Tran\u{17f}port-Security"] {
                let names = config(&format!("{key}: {{{section}}}")).client_tls.names;
                assert_eq!(names, Names::Common(vec![name.to_owned()]), "{key}: {section}");
            }
        }
    }
}
