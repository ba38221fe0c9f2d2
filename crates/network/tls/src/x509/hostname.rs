//! Compares a host with the names of a certificate. The common name never counts.

use std::net::IpAddr;

use rustls::CertificateError;

use super::{Certificate, bad_certificate};

impl Certificate {
    /// Checks that the certificate is for this host name or IP address. The texts are Go's.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), CertificateError> {
        let names = &self.extensions.names;
        let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let address = bare.parse::<IpAddr>().ok();
        let valid: Vec<String> = match address {
            Some(wanted)
                if names
                    .addresses
                    .iter()
                    .any(|own| own.to_canonical() == wanted.to_canonical()) =>
            {
                return Ok(());
            }
            None if names.dns.iter().any(|pattern| matches(pattern, host)) => return Ok(()),
            Some(_) => names.addresses.iter().map(IpAddr::to_string).collect(),
            None => names.dns.iter().map(|name| name.escape_debug().to_string()).collect(),
        };
        Err(bad_certificate(if !valid.is_empty() {
            format!("certificate is valid for {}, not {host}", valid.join(", "))
        } else if self.hosts().is_empty() && matches(&self.common_name, host) {
            "certificate relies on legacy Common Name field, use SANs instead".to_owned()
        } else if address.is_some() {
            format!("cannot validate certificate for {host} because it doesn't contain any IP SANs")
        } else {
            format!("certificate is not valid for any names, but wanted to match {host}")
        }))
    }
}

/// Any text matches itself. Only a well-formed host may also end with a dot, or match a wildcard with its first label.
fn matches(pattern: &str, host: &str) -> bool {
    let name = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let has_same_labels = match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(name),
    };
    !name.is_empty()
        && (pattern.eq_ignore_ascii_case(host)
            || (has_same_labels && name.split('.').all(is_label)))
}
