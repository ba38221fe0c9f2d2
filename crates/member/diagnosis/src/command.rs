//! Builds the `etcdctl` commands that findings and messages print, so that they work when they are pasted into a shell.
//!
//! etcdctl refuses a flag beside its variable. A setting that the caller has in a variable is therefore printed as an assignment, which works
//! in the caller's shell and in a fresh one. Passwords and tokens are never printed.

use std::collections::{BTreeMap, BTreeSet};

use gotext::shell_quote;

/// The settings with which the caller has reached the cluster, apart from the endpoints.
#[derive(Debug, Clone, Default)]
pub struct Connection {
    /// Shell words, by flag.
    words: BTreeMap<&'static str, String>,
    /// The flags that are printed as variables.
    variables: BTreeSet<&'static str>,
}

impl Connection {
    /// Notes that the caller's environment has the variable of this flag.
    pub fn use_variable(&mut self, flag: &'static str) {
        self.variables.insert(flag);
    }

    /// Sets the value of a flag.
    pub fn set(&mut self, flag: &'static str, value: &str) {
        self.words.insert(flag, shell_quote(value));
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
        let endpoints = (!endpoints.is_empty()).then(|| shell_quote(&endpoints.join(",")));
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
