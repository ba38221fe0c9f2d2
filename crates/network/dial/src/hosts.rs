//! Hosts that are known without DNS: literal addresses, the lines of `/etc/hosts`, and `localhost`.
//!
//! hickory's `Hosts` does not fit. It skips addresses with an interface, such as `fe80::1%eth0`, which Go reads.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use rustix::net::{AddressFamily, SocketType, netdevice, socket};

/// Parses an IP address. A link-local address may name its interface, as in `fe80::1%eth0` or, in a URL, `fe80::1%25eth0`.
pub(crate) fn literal(host: &str) -> Option<SocketAddr> {
    let Some((address, scope)) = host.split_once('%') else {
        return host.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, 0));
    };
    let address: Ipv6Addr = address.parse().ok()?;
    let scope = scope_id(scope).or_else(|| scope_id(scope.strip_prefix("25")?))?;
    Some(SocketAddrV6::new(address, 0, 0, scope).into())
}

/// Returns the number of a network interface, which is given as a number or by its name.
fn scope_id(interface: &str) -> Option<u32> {
    if let Ok(number) = interface.parse() {
        return Some(number);
    }
    let any = socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
    netdevice::name_to_index(any, interface).ok()
}

/// The lines of `/etc/hosts`: an address and its names. Lines that are not in this form are skipped.
fn lines(text: &str) -> impl Iterator<Item = (SocketAddr, Vec<&str>)> {
    text.lines().filter_map(|line| {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        Some((literal(words.next()?)?, words.collect()))
    })
}

/// Returns all addresses that the text of `/etc/hosts` has for a name.
pub(crate) fn addresses(text: &str, name: &str) -> Vec<SocketAddr> {
    let is_name = |other: &&str| is_same_name(other, name);
    lines(text).filter(|(_, names)| names.iter().any(is_name)).map(|(address, _)| address).collect()
}

/// Returns all names that the text of `/etc/hosts` has for an address.
pub(crate) fn names(text: &str, address: IpAddr) -> Vec<String> {
    let found = lines(text).filter(|(other, _)| other.ip().to_canonical() == address);
    found.flat_map(|(_, names)| names).map(str::to_owned).collect()
}

/// Returns the addresses of `localhost`, which needs no entry (RFC 6761).
pub(crate) fn loopback() -> Vec<SocketAddr> {
    let both = [IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)];
    both.map(|address| SocketAddr::new(address, 0)).to_vec()
}

pub(crate) fn is_localhost(name: &str) -> bool {
    is_same_name(name, "localhost")
}

pub(crate) fn is_below_localhost(name: &str) -> bool {
    name.trim_end_matches('.').rsplit_once('.').is_some_and(|(_, last)| is_localhost(last))
}

fn is_same_name(one: &str, other: &str) -> bool {
    one.trim_end_matches('.').eq_ignore_ascii_case(other.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_accepts_addresses_with_the_name_of_an_interface() {
        let scope = |host| match literal(host) {
            Some(SocketAddr::V6(address)) => Some(address.scope_id()),
            Some(SocketAddr::V4(_)) | None => None,
        };
        assert_eq!(scope("fe80::1%lo"), Some(1));
        assert_eq!(scope("fe80::1%25lo"), Some(1));
        assert_eq!(scope("fe80::1%7"), Some(7));
        assert_eq!(scope("::1"), Some(0));
        for host in ["fe80::1%absent", "127.0.0.1%lo", "h", "", "::1%", "%lo"] {
            assert_eq!(literal(host), None, "{host:?}");
        }
        assert_eq!(literal("127.0.0.1"), Some(SocketAddr::from(([127, 0, 0, 1], 0))));
    }

    #[test]
    fn lookup_reads_the_lines_of_etc_hosts() {
        let text = "# comment\n\
            10.0.0.1 m1.test M1 # m2\n\
            \n\
            nonsense m1\n\
            10.0.0.1 m3.test\n\
            ::ffff:10.0.0.1 mapped\n\
            10.0.0.1\n\
            10.0.0.2\tm1\n\
            2001:db8::1 m1.";
        let found = |name| {
            let found = addresses(text, name).into_iter();
            found.map(|address| address.ip().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(found("m1"), ["10.0.0.1", "10.0.0.2", "2001:db8::1"]);
        assert_eq!(found("m1.TEST."), ["10.0.0.1"]);
        assert_eq!(found("m2"), [""; 0]);
        assert_eq!(
            names(text, IpAddr::from([10, 0, 0, 1])),
            ["m1.test", "M1", "m3.test", "mapped"]
        );
    }
}
