//! Name constraints (RFC 5280, section 4.2.1.10). As in Go, they apply to four kinds of SANs, and not to subjects.
//!
//! The extension is decoded here, because `x509-parser` drops the subtrees after one that it cannot read.

use std::net::IpAddr;

use super::Certificate;
use super::certificate::{AltNames, ascii, content, elements};

#[derive(Debug, Clone, Default)]
pub(super) struct NameConstraints {
    permitted: Subtrees,
    excluded: Subtrees,
    /// False if it also constrains another kind of name.
    pub(super) is_handled: bool,
}

#[derive(Debug, Clone, Default)]
struct Subtrees {
    dns: Vec<String>,
    /// Each is an address, followed by its mask.
    networks: Vec<Vec<u8>>,
    emails: Vec<String>,
    uris: Vec<String>,
}

/// Checks the names of each certificate against the constraints of all that follow it in the chain.
pub(super) fn check(chain: &[&Certificate]) -> Result<(), String> {
    for (at, ca) in chain.iter().enumerate() {
        if let Some(constraints) = &ca.extensions.name_constraints {
            chain[..at].iter().try_for_each(|below| constraints.check(&below.extensions.names))?;
        }
    }
    Ok(())
}

impl NameConstraints {
    pub(super) fn decode(der: &[u8]) -> Option<Self> {
        let (mut constraints, mut is_empty) = (Self { is_handled: true, ..Self::default() }, true);
        let domain = |bytes| {
            ascii(bytes)
                .filter(|text| text.is_empty() || is_domain(text.strip_prefix('.').unwrap_or(text)))
        };
        for list in elements(der)? {
            let subtrees = match list.first()? {
                0xa0 => &mut constraints.permitted,
                0xa1 => &mut constraints.excluded,
                _ => return None,
            };
            for subtree in elements(list)? {
                let base = content(subtree)?;
                let value = content(base)?;
                match base.first()? {
                    0x81 => subtrees.emails.push(domain(value)?),
                    0x82 => subtrees.dns.push(domain(value)?),
                    0x86 => subtrees
                        .uris
                        .push(domain(value).filter(|host| host.parse::<IpAddr>().is_err())?),
                    0x87 => subtrees
                        .networks
                        .push([8, 32].contains(&value.len()).then(|| value.to_vec())?),
                    _ => constraints.is_handled = false,
                }
                is_empty = false;
            }
        }
        (!is_empty).then_some(constraints)
    }

    fn check(&self, names: &AltNames) -> Result<(), String> {
        let Self { permitted, excluded, .. } = self;
        let malformed = |name: &str| format!("{name:?} cannot be matched against constraints");
        for address in &names.addresses {
            let lists = (&permitted.networks[..], &excluded.networks[..]);
            check_name("IP address", &address.to_string(), lists, |network, _| {
                is_in_network(*address, network)
            })?;
        }
        for name in &names.dns {
            (name.is_empty() || is_domain(name)).then_some(()).ok_or_else(|| malformed(name))?;
            check_name("DNS name", name, (&permitted.dns, &excluded.dns), |domain, excludes| {
                is_in_domain(name, domain, excludes)
            })?;
        }
        for uri in &names.uris {
            let host = uri_host(uri).ok_or_else(|| malformed(uri))?;
            check_name("URI", uri, (&permitted.uris, &excluded.uris), |domain, excludes| {
                is_in_domain(host, domain, excludes)
            })?;
        }
        for email in &names.emails {
            let parts =
                email.split_once('@').filter(|(user, host)| is_domain(user) && is_domain(host));
            let (user, host) = parts.ok_or_else(|| malformed(email))?;
            let user = user.replace(['"', '\\'], "");
            check_name(
                "email address",
                email,
                (&permitted.emails, &excluded.emails),
                |constraint, excludes| match constraint.split_once('@') {
                    Some((only_user, only_host)) => {
                        only_user == user && only_host.eq_ignore_ascii_case(host)
                    }
                    None => is_in_domain(host, constraint, excludes),
                },
            )?;
        }
        Ok(())
    }
}

/// `contains` gets a subtree, and whether that is an excluded one.
fn check_name<T>(
    kind: &str,
    name: &str,
    (permitted, excluded): (&[T], &[T]),
    contains: impl Fn(&T, bool) -> bool,
) -> Result<(), String> {
    if !permitted.is_empty() && !permitted.iter().any(|subtree| contains(subtree, false)) {
        Err(format!("{kind} {name:?} is not permitted by any constraint"))
    } else if excluded.iter().any(|subtree| contains(subtree, true)) {
        Err(format!("{kind} {name:?} is excluded by constraint"))
    } else {
        Ok(())
    }
}

fn is_domain(text: &str) -> bool {
    text.split('.')
        .all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// A domain with a leading dot contains only the names below it. A wildcard is excluded if any of its hosts is.
fn is_in_domain(name: &str, domain: &str, excludes: bool) -> bool {
    fn parent(name: &str) -> Option<&str> {
        Some(name.split_once('.')?.1)
    }
    let (name, domain) = (name.to_ascii_lowercase(), domain.to_ascii_lowercase());
    let is_boundary = |rest: &str| {
        rest.is_empty() || rest.ends_with('.') || domain.is_empty() || domain.starts_with('.')
    };
    name.strip_suffix(&domain).is_some_and(is_boundary)
        || (excludes
            && name.starts_with('*')
            && parent(&name).is_some()
            && parent(&name) == parent(&domain))
}

fn is_in_network(address: IpAddr, network: &[u8]) -> bool {
    let address = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let (base, mask) = network.split_at(network.len() / 2);
    address.len() == base.len()
        && address.iter().zip(base).zip(mask).all(|((own, base), mask)| own & mask == base & mask)
}

/// Returns the host of a URI, if that is a domain name.
fn uri_host(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    (is_domain(host) && !host.contains(['[', '%']) && host.parse::<IpAddr>().is_err())
        .then_some(host)
}
