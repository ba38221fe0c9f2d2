//! The variables that Bitnami's chart gives to its scripts, and the endpoints and credentials that follow from them.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::member::read_value;

/// Variables that the scripts use, and that may come from the file in `NAME_FILE`.
const FROM_FILES: &[&str] = &[
    "ETCD_ROOT_PASSWORD",
    "ETCD_NAME",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
    "ETCD_AUTO_TLS",
    "ETCD_CERT_FILE",
    "ETCD_KEY_FILE",
    "ETCD_TRUSTED_CA_FILE",
];

const CLIENT_PORT: u16 = 2379;

/// The container's variables, without the empty ones.
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(super) fn from_environment() -> Result<Self> {
        let variables = std::env::vars_os();
        Self::new(variables.filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        }))
    }

    fn new(variables: impl Iterator<Item = (String, String)>) -> Result<Self> {
        let mut settings = Self(variables.collect());
        for name in FROM_FILES {
            if let Some(path) = settings.get(&format!("{name}_FILE")) {
                let value = read_value(name, Path::new(path))?;
                settings.0.insert((*name).to_owned(), value);
            }
        }
        Ok(settings)
    }

    /// Parses `NAME=VALUE` pairs that are separated by spaces.
    #[cfg(test)]
    pub(super) fn parse(text: &str) -> Self {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        Self::new(pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the items of a list.
    pub(super) fn list(&self, name: &str) -> impl Iterator<Item = &str> {
        self.get(name).unwrap_or_default().split([',', ';', ' ']).filter(|item| !item.is_empty())
    }

    /// Reads a boolean of Bitnami's image.
    pub(super) fn is_yes(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| ["1", "yes", "true"].contains(&&*value.to_lowercase()))
    }

    /// Reads a boolean of etcd, which does not accept `yes`.
    pub(super) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| ["1", "t", "T", "true", "True", "TRUE"].contains(&value))
    }

    /// Returns the client URL of the member in this container. The chart lists it before the Service's.
    pub(super) fn own_endpoint(&self) -> String {
        let advertised = self.list("ETCD_ADVERTISE_CLIENT_URLS").next();
        advertised.map_or_else(|| self.endpoint_at("127.0.0.1"), str::to_owned)
    }

    /// Returns the client URL of the member on this host. All members use the same scheme and port.
    pub(super) fn endpoint_at(&self, host: &str) -> String {
        let advertised = self.list("ETCD_ADVERTISE_CLIENT_URLS").next();
        let has_certificate = self.get("ETCD_CERT_FILE").is_some() || self.is_true("ETCD_AUTO_TLS");
        let is_secure = advertised.map_or(has_certificate, |url| url.starts_with("https:"));
        let port = advertised.and_then(|url| split_url(url).1).unwrap_or(CLIENT_PORT);
        format!("{}://{host}:{port}", if is_secure { "https" } else { "http" })
    }

    /// Returns the name and the client URL of a pod of the StatefulSet; `None` outside the chart.
    pub(super) fn pod(&self, ordinal: u8) -> Option<(String, String)> {
        let name = format!("{}-{ordinal}", self.get("MY_STS_NAME")?);
        let endpoint = self.endpoint_at(&format!("{name}.{}", self.get("ETCD_CLUSTER_DOMAIN")?));
        Some((name, endpoint))
    }

    /// Returns `etcdctl` for the member in this container. Without a CA, its certificate is not verified, as in Bitnami's image.
    pub(super) fn etcdctl_for_own_member(&self) -> Command {
        self.command(&self.own_endpoint(), self.file("ETCD_TRUSTED_CA_FILE").is_some())
    }

    /// Returns `etcdctl` with the chart's credentials.
    pub(super) fn etcdctl(&self, endpoints: &str) -> Command {
        self.command(endpoints, true)
    }

    fn command(&self, endpoints: &str, verifies: bool) -> Command {
        let mut flags = vec![format!("--endpoints={endpoints}")];
        if endpoints.starts_with("https:") {
            for (flag, name) in [
                ("cert", "ETCD_CERT_FILE"),
                ("key", "ETCD_KEY_FILE"),
                ("cacert", "ETCD_TRUSTED_CA_FILE"),
            ] {
                flags.extend(self.file(name).map(|path| format!("--{flag}={path}")));
            }
            // No CA has signed a generated certificate.
            if !verifies || self.is_true("ETCD_AUTO_TLS") {
                flags.push("--insecure-skip-tls-verify".to_owned());
            }
        }
        flags.extend(self.list("ETCD_EXTRA_AUTH_FLAGS").map(str::to_owned));

        let mut command = Command::new("etcdctl");
        // Not as a flag, which other processes could read.
        if let Some(password) = self.get("ETCD_ROOT_PASSWORD") {
            let password = textfile::password::trim(password);
            command.env("ETCDCTL_USER", "root").env("ETCDCTL_PASSWORD", password);
        }
        // The operator may have set these for interactive use. etcdctl refuses a variable beside its flag.
        command.env_remove("ETCDCTL_WRITE_OUT");
        for flag in flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split('=').next()) {
            command.env_remove(format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_")));
        }
        command.args(flags);
        command
    }

    /// Returns the path in a variable, if that file exists. The chart also names files that it does not mount.
    fn file(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|path| Path::new(path).is_file())
    }
}

/// Returns the host and the port of a URL, or of a bare host name.
pub(super) fn split_url(url: &str) -> (&str, Option<u16>) {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
    let split = address.rsplit_once(':');
    split.and_then(|(host, port)| Some((host, Some(port.parse().ok()?)))).unwrap_or((address, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(command: &Command) -> String {
        command.get_args().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn scripts_find_members_with_the_scheme_and_port_of_the_chart() {
        assert_eq!(Settings::parse("").own_endpoint(), "http://127.0.0.1:2379");
        let member = Settings::parse("ETCD_ADVERTISE_CLIENT_URLS=https://[::1]:7,https://kv:8");
        assert_eq!(member.own_endpoint(), "https://[::1]:7");
        assert_eq!(member.endpoint_at("other"), "https://other:7");
        assert_eq!(member.pod(0), None);
        let job = Settings::parse("MY_STS_NAME=kv ETCD_CLUSTER_DOMAIN=d ETCD_CERT_FILE=c");
        assert_eq!(job.pod(2), Some(("kv-2".to_owned(), "https://kv-2.d:2379".to_owned())));
    }

    #[test]
    fn scripts_verify_other_members_and_keep_the_password_out_of_arguments() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "two words\n").unwrap();
        let path = file.path().display();
        let text = format!("ETCD_CERT_FILE={path} ETCD_ROOT_PASSWORD_FILE={path}");
        let settings = Settings::parse(&format!("{text} ETCD_TRUSTED_CA_FILE=/absent"));
        let other = settings.etcdctl("https://other:1");
        assert_eq!(arguments(&other), format!("--endpoints=https://other:1 --cert={path}"));
        let variable = |name| other.get_envs().find(|(key, _)| *key == name).unwrap().1;
        assert_eq!(variable("ETCDCTL_PASSWORD").unwrap(), "two words");
        assert_eq!(variable("ETCDCTL_ENDPOINTS"), None);
        assert!(arguments(&settings.etcdctl_for_own_member()).ends_with("skip-tls-verify"));

        let settings = Settings::parse(&format!("{text} ETCD_TRUSTED_CA_FILE={path}"));
        assert!(arguments(&settings.etcdctl_for_own_member()).ends_with(&format!("cacert={path}")));
    }
}
