//! The rows of the table: which library runs with which endpoints and which login.

use std::fmt;

use clap::ValueEnum;

use super::{Config, Event};

/// A client library. Its name on the command line is also the name of its application's executable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Library {
    /// etcd's Go client.
    Go,
    /// The original `etcdctl watch`. It has the two watches, but no lease and no calls.
    Etcdctl,
    /// jetcd, for Java.
    Jetcd,
    /// python-etcd3.
    PythonEtcd3,
    /// etcd3gw, which uses the JSON gateway.
    Etcd3gw,
    /// microsoft/etcd3, for Node.js.
    Node,
    /// The crate etcd-client.
    Rust,
    /// Patroni's client.
    Patroni,
}

/// The endpoints that an application is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Endpoints {
    /// The member that gets the fault.
    One,
    /// All members.
    Three,
    /// A TCP load balancer, which prefers the member that gets the fault. Needs HAProxy.
    Balancer,
}

/// How applications log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Login {
    /// Authentication is off.
    None,
    /// With a password, for a simple token.
    Password,
    /// With a password, for a JWT.
    Jwt,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub(super) library: Library,
    pub(super) endpoints: Endpoints,
    pub(super) login: Login,
}

impl Library {
    /// Returns false if the library may skip values, because it reports only the latest one.
    pub(super) fn reports_every_event(self) -> bool {
        self != Self::Patroni
    }

    /// The endpoints that this library is tested with under a login.
    ///
    /// Go's clients get every combination. The others rotate, so that each meets every kind of endpoints and every login that it
    /// supports, while a cluster has only about a dozen applications.
    fn endpoints(self, login: Login) -> Vec<Endpoints> {
        let all = Endpoints::value_variants();
        let rotated = |offset: usize| vec![all[(login as usize + offset) % all.len()]];
        match (self, login) {
            (Self::Go | Self::Etcdctl, _) => all.to_vec(),
            (Self::Etcd3gw, Login::None) => vec![Endpoints::One, Endpoints::Balancer],
            (Self::Etcd3gw, Login::Password | Login::Jwt) => Vec::new(),
            (Self::PythonEtcd3, Login::None | Login::Password) => vec![Endpoints::One],
            (Self::PythonEtcd3, Login::Jwt) => vec![Endpoints::Balancer],
            (Self::Jetcd, _) => rotated(0),
            (Self::Node, _) => rotated(2),
            (Self::Rust | Self::Patroni, _) => rotated(1),
        }
    }
}

/// Returns the selected rows of a login's clusters in a column.
pub(super) fn select(config: &Config, event: Event, login: Login) -> Vec<Row> {
    let mut rows = Vec::new();
    for &library in Library::value_variants() {
        for endpoints in library.endpoints(login) {
            let row = Row { library, endpoints, login };
            let is_selected =
                config.libraries.contains(&library) && config.endpoints.contains(&endpoints);
            if is_selected && event.concerns(row) {
                rows.push(row);
            }
        }
    }
    rows
}

/// Returns the name that a value has on the command line.
pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", name(&self.library), name(&self.endpoints), name(&self.login))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_library_meets_all_endpoints_that_it_supports() {
        for &library in Library::value_variants() {
            let logins = Login::value_variants().iter();
            let met: BTreeSet<_> = logins.flat_map(|login| library.endpoints(*login)).collect();
            let takes_three = !matches!(library, Library::PythonEtcd3 | Library::Etcd3gw);
            assert_eq!(met.contains(&Endpoints::Three), takes_three, "{library:?}");
            assert!(met.contains(&Endpoints::One) && met.contains(&Endpoints::Balancer));
        }
    }
}
