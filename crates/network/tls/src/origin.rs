//! Checks that a certificate belongs to the address that it is used from.
//!
//! A member's certificate names its hosts. If it is copied to another machine, it is still signed by the right CA.
//! So a listener for members compares the names with the remote address:
//!
//! - a certificate without any names is accepted;
//! - a certificate that contains the address is accepted;
//! - a certificate is accepted if it contains one of the host names that the address resolves to, or a host name that
//!   resolves to the address. A name that begins with `*.` stands for all names below a domain, and is only compared with
//!   the names of the address;
//! - every other certificate is rejected.

use std::io;
use std::net::IpAddr;

use rustls::pki_types::CertificateDer;

use crate::Certificate;

/// The hosts that a certificate names.
#[derive(Debug, Default, PartialEq, Eq)]
struct Hosts {
    addresses: Vec<IpAddr>,
    names: Vec<String>,
}

impl Hosts {
    fn of(certificate: &CertificateDer<'_>) -> io::Result<Self> {
        let unreadable =
            || io::Error::new(io::ErrorKind::InvalidData, "the certificate's names cannot be read");
        let names = Certificate::parse(certificate).map_err(|_| unreadable())?.extensions.names;
        Ok(Self {
            addresses: names.addresses.iter().map(IpAddr::to_canonical).collect(),
            names: names.dns,
        })
    }

    /// Whether the certificate contains one of these host names.
    fn name_any(&self, found: &[String]) -> bool {
        found.iter().any(|host| self.names.iter().any(|name| matches_host_name(name, host)))
    }
}

/// Returns the IP addresses and host names of a certificate; none if they cannot be read.
pub(crate) fn hosts(certificate: &CertificateDer<'_>) -> (Vec<IpAddr>, Vec<String>) {
    let Hosts { addresses, names } = Hosts::of(certificate).unwrap_or_default();
    (addresses, names)
}

/// Checks a certificate against the remote address of its connection.
pub(crate) async fn check(certificate: &CertificateDer<'_>, from: IpAddr) -> io::Result<()> {
    let hosts = Hosts::of(certificate)?;
    let from = from.to_canonical();
    if hosts.addresses.is_empty() && hosts.names.is_empty() {
        return Ok(());
    }
    if hosts.addresses.contains(&from) {
        return Ok(());
    }
    let refuse = |what: String| Err(io::Error::new(io::ErrorKind::PermissionDenied, what));
    if hosts.names.is_empty() {
        let valid: Vec<String> = hosts.addresses.iter().map(ToString::to_string).collect();
        let valid = valid.join(", ");
        return refuse(format!("x509: certificate is valid for {valid}, not {from}"));
    }
    // An address without a name matches none.
    if hosts.name_any(&dial::names(from).await.unwrap_or_default()) {
        return Ok(());
    }
    for name in hosts.names.iter().filter(|name| !name.starts_with("*.")) {
        // A name that cannot be resolved does not match.
        let Ok(found) = dial::resolve(name, 0).await else { continue };
        if found.iter().any(|found| found.ip().to_canonical() == from) {
            return Ok(());
        }
    }
    refuse(format!("tls: \"{from}\" does not match any of DNSNames {:?}", hosts.names))
}

/// Whether a name in a certificate matches a host name.
fn matches_host_name(named: &str, host: &str) -> bool {
    let (named, host) = (named.trim_end_matches('.'), host.trim_end_matches('.'));
    match named.strip_prefix("*.") {
        None => named.eq_ignore_ascii_case(host),
        Some(domain) => host
            .len()
            .checked_sub(domain.len() + 1)
            .filter(|&before| before > 0 && host.is_char_boundary(before))
            .is_some_and(|before| {
                let (_, rest) = host.split_at(before);
                rest.strip_prefix('.').is_some_and(|rest| rest.eq_ignore_ascii_case(domain))
            }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_wildcard_covers_all_names_below_a_domain() {
        assert!(matches_host_name("*.example.org", "a.example.org."));
        assert!(matches_host_name("*.Example.org", "b.a.example.org"));
        assert!(matches_host_name("a.example.org", "A.example.org"));
        for host in ["example.org", ".example.org", "badexample.org", "org", ""] {
            assert!(!matches_host_name("*.example.org", host), "{host}");
        }
    }

    #[test]
    fn tls_wildcard_certificate_is_accepted_if_any_name_of_the_address_matches() {
        let names = ["box", "infra1.example.org", "backup.example.com"].map(str::to_owned);
        for (host, passes) in [
            ("*.example.org", true),
            ("*.example.com", true),
            ("infra1.example.org", true),
            ("infra2.example.org", false),
            ("*.example.net", false),
        ] {
            let hosts = Hosts::of(&certificate(&[host])).unwrap();
            assert_eq!(hosts.name_any(&names), passes, "{host}");
        }
    }

    /// Generates a certificate for these hosts.
    fn certificate(hosts: &[&str]) -> CertificateDer<'static> {
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        let made = rcgen::generate_simple_self_signed(hosts).unwrap();
        made.cert.der().clone()
    }

    #[tokio::test]
    async fn tls_certificate_is_accepted_only_from_its_own_address() {
        let home: IpAddr = "127.0.0.1".parse().unwrap();
        for (hosts, from, passes) in [
            (&[][..], home, true),
            (&["127.0.0.1"], home, true),
            (&["127.0.0.1"], "::ffff:127.0.0.1".parse().unwrap(), true),
            (&["10.4.7.121"], home, false),
            (&["localhost"], home, true),
            (&["10.4.7.121", "localhost"], home, true),
            (&["no.such.host.invalid"], home, false),
            (&["localhost"], "192.0.2.1".parse().unwrap(), false),
        ] {
            let checked = check(&certificate(hosts), from).await;
            assert_eq!(checked.is_ok(), passes, "{hosts:?} from {from}: {checked:?}");
        }
        let refusal = check(&certificate(&["x.invalid"]), home).await.unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "tls: \"127.0.0.1\" does not match any of DNSNames [\"x.invalid\"]"
        );
        let refusal = check(&certificate(&["10.4.7.121", "::1"]), home).await.unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "x509: certificate is valid for 10.4.7.121, ::1, not 127.0.0.1"
        );
    }
}
