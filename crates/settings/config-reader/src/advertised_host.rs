//! The host to advertise if the member listens on `0.0.0.0` and does not say how others reach it.
//!
//! The default, `localhost`, is of no use to other machines. etcd takes the address of the default route from the routing
//! tables. This module finds the same address by connecting a UDP socket, which sends nothing, and reading its local address. A
//! machine without a route keeps `localhost`.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use config::Url;

use super::table::Flag;

/// An address outside this machine: one that is reserved for documentation.
const REMOTE_ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);

/// Returns the URLs to advertise instead if `advertised` is the flag's default and the member listens on `0.0.0.0`.
pub(crate) fn replace_default(
    advertised: &[Url],
    flag: Option<&Flag>,
    listened: &[Url],
) -> Option<Vec<Url>> {
    let [url] = advertised else { return None };
    let is_default = flag.is_some_and(|flag| flag.default == url.to_string());
    let first = listened.first()?;
    if !is_default || first.host() != "0.0.0.0" {
        return None;
    }
    let scheme = if url.is_secure() { "https" } else { "http" };
    let own = Url::parse(&format!("{scheme}://{}:{}", outgoing()?, first.port())).ok()?;
    Some(vec![own])
}

/// The local address from which this machine would send to others.
fn outgoing() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(REMOTE_ADDRESS).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::super::table::find;
    use super::*;

    #[test]
    fn advertised_url_default_becomes_an_address_of_this_machine() {
        let flag = find("initial-advertise-peer-urls");
        let of = |advertised: &str, listened: &str| {
            let list = |text| Url::parse_list(text).unwrap();
            replace_default(&list(advertised), flag, &list(listened))
        };
        let default = "http://localhost:2380";
        assert_eq!(of(default, "http://127.0.0.1:2380"), None);
        assert_eq!(of("http://localhost:2381", "http://0.0.0.0:2381"), None);
        match (of(default, "http://0.0.0.0:7"), outgoing()) {
            (None, None) => {}
            (Some(found), Some(own)) => {
                assert_eq!(found[0].to_string(), format!("http://{own}:7"));
                // Binding only works with an address of this machine.
                UdpSocket::bind((own, 0)).unwrap();
            }
            other => panic!("{other:?}"),
        }
    }
}
