//! Builds the `etcdctl` commands that findings and messages print, so that they work when they are pasted into a shell.
//!
//! The original etcdctl refuses a flag beside its variable. A setting that the caller has in a variable is therefore printed as an assignment, which works
//! in the caller's shell and in a fresh one. Passwords and tokens are never printed.
//!
//! A person pastes a command into the shell that has printed it. [`Connection::for_same_shell`] leaves out what that shell has already.

use std::collections::{BTreeMap, BTreeSet};

use gotext::shell_quote;

/// The settings with which the caller has reached the cluster, apart from the endpoints.
#[derive(Debug, Clone, Default)]
pub struct Connection {
    /// Shell words, by flag.
    words: BTreeMap<&'static str, String>,
    /// The flags that are printed as variables.
    variables: BTreeSet<&'static str>,
    /// The flags that have their value without being named, from their variable or their default.
    implied: BTreeSet<&'static str>,
    /// Whether commands leave those flags out.
    is_for_same_shell: bool,
    /// The URL of the member that the caller reaches without naming an endpoint.
    default_member: Option<String>,
}

impl Connection {
    /// Notes that the caller's environment has the variable of this flag.
    pub fn use_variable(&mut self, flag: &'static str) {
        self.variables.insert(flag);
    }

    /// Sets the value of a flag.
    pub fn set(&mut self, flag: &'static str, value: &str) {
        self.words.insert(flag, shell_quote(value));
        self.implied.remove(flag);
    }

    /// Notes that the caller's shell gives this flag its present value.
    pub fn imply(&mut self, flag: &'static str) {
        self.implied.insert(flag);
    }

    /// Notes that the caller has named no endpoint, and has reached the member with this URL.
    pub fn set_default_member(&mut self, url: &str) {
        self.default_member = Some(url.to_owned());
    }

    /// Returns the settings for short commands, which need the caller's variables.
    ///
    /// A command still names an endpoint that came from a variable. After `ETCDCTL_ENDPOINTS=test:2379 etcdctl doctor`, the shell does not
    /// have that value, and a bare `etcdctl compaction 9` would discard the history of another cluster.
    #[must_use]
    pub fn for_same_shell(&self) -> Self {
        Self { is_for_same_shell: true, ..self.clone() }
    }

    fn omits(&self, flag: &str) -> bool {
        self.is_for_same_shell && self.implied.contains(flag)
    }

    /// Whether a command for this endpoint need not name it.
    pub(crate) fn omits_endpoint(&self, url: &String) -> bool {
        self.is_for_same_shell && self.default_member.as_ref() == Some(url)
    }

    /// Returns a command that changes nothing, for the endpoints that the caller has used.
    pub(crate) fn etcdctl_again(&self, endpoints: &[String], arguments: &[&str]) -> String {
        self.etcdctl(if self.omits("endpoints") { &[] } else { endpoints }, arguments)
    }

    /// Makes a flag take the value of its variable, which may hold a secret. Without the variable, the command uses `default`, or fails if
    /// there is none.
    pub fn inherit(&mut self, flag: &'static str, default: Option<&str>) {
        let otherwise = default.map_or("?".to_owned(), |value| format!("-{}", shell_quote(value)));
        self.words.insert(flag, format!("${{{}:{otherwise}}}", variable(flag)));
        self.use_variable(flag);
    }

    /// Returns a command for these endpoints. Without any, it has etcdctl's default.
    #[must_use]
    pub fn etcdctl(&self, endpoints: &[String], arguments: &[&str]) -> String {
        let is_default = endpoints.iter().all(|url| self.omits_endpoint(url));
        let endpoints = (!is_default).then(|| shell_quote(&endpoints.join(",")));
        self.with_endpoints(endpoints, arguments)
    }

    /// Returns a command for one member whose endpoint is unknown. The shell refuses it until the user sets `ENDPOINT`.
    pub(crate) fn etcdctl_at_unknown(&self, arguments: &[&str]) -> String {
        let word = r#""${ENDPOINT:?set it to a URL that reaches only this member}""#;
        self.with_endpoints(Some(word.to_owned()), arguments)
    }

    fn with_endpoints(&self, endpoints: Option<String>, arguments: &[&str]) -> String {
        let (mut assignments, mut flags) = (Vec::new(), Vec::new());
        let others = self.words.iter().map(|(flag, word)| (*flag, word));
        let others = others.filter(|(flag, _)| !self.omits(flag));
        for (flag, word) in endpoints.iter().map(|word| ("endpoints", word)).chain(others) {
            if self.variables.contains(flag) {
                assignments.push(format!("{}={word}", variable(flag)));
            } else {
                // A switch takes its value only after `=`.
                let separator = if flag.starts_with("insecure-") { '=' } else { ' ' };
                flags.push(format!("--{flag}{separator}{word}"));
            }
        }
        [assignments, vec!["etcdctl".to_owned()], flags, vec![command(arguments)]]
            .concat()
            .join(" ")
    }
}

/// Returns a command with these words.
pub(crate) fn command(words: &[&str]) -> String {
    words.iter().map(|word| shell_quote(word)).collect::<Vec<_>>().join(" ")
}

fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_command_repeats_no_variable_but_names_the_cluster_that_it_changes() {
        let mut connection = Connection::default();
        connection.set("cert", "/root.pem");
        for flag in ["cert", "endpoints"] {
            connection.use_variable(flag);
            connection.imply(flag);
        }
        let endpoints = ["a:1".to_owned()];
        assert_eq!(
            connection.etcdctl_again(&endpoints, &["doctor"]),
            "ETCDCTL_ENDPOINTS=a:1 ETCDCTL_CERT=/root.pem etcdctl doctor"
        );
        let mut short = connection.for_same_shell();
        assert_eq!(short.etcdctl_again(&endpoints, &["doctor"]), "etcdctl doctor");
        assert_eq!(short.etcdctl(&endpoints, &["defrag"]), "ETCDCTL_ENDPOINTS=a:1 etcdctl defrag");
        short.set_default_member("a:1");
        assert_eq!(short.etcdctl(&endpoints, &["defrag"]), "etcdctl defrag");
    }

    #[test]
    fn setting_keeps_the_form_in_which_the_caller_has_it() {
        let mut connection = Connection::default();
        connection.set("cacert", "/my ca.pem");
        connection.set("insecure-transport", "false");
        connection.inherit("user", Some("it's"));
        let endpoints = ["http://$(x):1".to_owned()];
        assert_eq!(
            connection.etcdctl(&endpoints, &["get", "a b"]),
            r"ETCDCTL_USER=${ETCDCTL_USER:-'it'\''s'} etcdctl --endpoints 'http://$(x):1' --cacert '/my ca.pem' --insecure-transport=false get 'a b'"
        );
        let mut connection = Connection::default();
        connection.use_variable("endpoints");
        assert_eq!(
            connection.etcdctl(&["a:1".to_owned()], &["defrag"]),
            "ETCDCTL_ENDPOINTS=a:1 etcdctl defrag"
        );
    }
}
