//! `ETCD_CFG_X`: Bitnami's image wrote the key `x` into etcd's configuration file. Here it becomes the variable of the same flag.
//!
//! `CLIENT_` and `PEER_` chose the sections `client-transport-security` and `peer-transport-security`. The keys in these sections do
//! not all have the names of their flags. Both names are understood.

/// The beginning of these variables' names.
pub(super) const PREFIX: &str = "ETCD_CFG_";

/// Names after the prefix that do not follow the rule in [`variable_of`], with the names of their flags.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("CLIENT_CERT_AUTH", "CLIENT_CERT_AUTH"),
    ("CLIENT_CRL_FILE", "CLIENT_CRL_FILE"),
    ("CLIENT_CERT_ALLOWED_CN", "CLIENT_CERT_ALLOWED_CN"),
    ("CLIENT_CERT_ALLOWED_HOSTNAME", "CLIENT_CERT_ALLOWED_HOSTNAME"),
    ("CLIENT_ALLOWED_CN", "CLIENT_CERT_ALLOWED_CN"),
    ("CLIENT_ALLOWED_HOSTNAME", "CLIENT_CERT_ALLOWED_HOSTNAME"),
    ("PEER_ALLOWED_CN", "PEER_CERT_ALLOWED_CN"),
    ("PEER_ALLOWED_HOSTNAME", "PEER_CERT_ALLOWED_HOSTNAME"),
    ("EXPERIMENTAL_SNAPSHOT_CATCH_UP_ENTRIES", "EXPERIMENTAL_SNAPSHOT_CATCHUP_ENTRIES"),
];

/// Every setting that restricts access has one of these words in its name.
const ACCESS_WORDS: &[&str] =
    &["ALLOWED", "AUTH", "CA", "CERT", "CIPHER", "CORS", "CRL", "LISTEN", "TLS", "WHITELIST"];

/// Returns the name under which etcd reads an `ETCD_CFG_` variable.
pub(super) fn variable_of(name: &str) -> String {
    let key = name.strip_prefix(PREFIX).unwrap_or(name);
    let flag = match EXCEPTIONS.iter().find(|(exception, _)| *exception == key) {
        Some((_, flag)) => flag,
        None => key.strip_prefix("CLIENT_").unwrap_or(key),
    };
    format!("ETCD_{flag}")
}

/// Returns whether ignoring this variable could let in a caller that the operator wants to keep out.
pub(super) fn restricts_access(name: &str) -> bool {
    name.split('_').any(|word| ACCESS_WORDS.contains(&word))
}
