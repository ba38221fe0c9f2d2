//! The command line and the environment of a member, made from those of the container.
//!
//! Bitnami's image had 26 variables of its own or with its own defaults. Each could also come from a file, named by a variable with
//! `_FILE` at its end. Without `ALLOW_NONE_AUTHENTICATION` and `ETCD_ROOT_PASSWORD`, that image did not start: either of them
//! therefore shows that its defaults are expected.
//!
//! A flag or a variable that the operator set is never changed.

mod config_keys;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// Variables that mean nothing to etcd, which would warn about them, or log the password.
const OWN_VARIABLES: &[&str] = &[
    "ALLOW_NONE_AUTHENTICATION",
    "ETCD_ROOT_PASSWORD",
    "ETCD_START_FROM_SNAPSHOT",
    "ETCD_INIT_SNAPSHOTS_DIR",
    "ETCD_INIT_SNAPSHOT_FILENAME",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_DISASTER_RECOVERY",
    "ETCD_ON_K8S",
];

/// Variables of etcd that may come from a file.
const ETCD_VARIABLES: &[&str] = &[
    "ETCDCTL_API",
    "ETCD_NAME",
    "ETCD_LOG_LEVEL",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_STATE",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_AUTO_TLS",
    "ETCD_CERT_FILE",
    "ETCD_KEY_FILE",
    "ETCD_TRUSTED_CA_FILE",
    "ETCD_CLIENT_CERT_AUTH",
    "ETCD_PEER_AUTO_TLS",
];

/// Features of Bitnami's image that changed the cluster by themselves, and what to do instead.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("ETCD_DISASTER_RECOVERY", "restore a snapshot with ETCD_START_FROM_SNAPSHOT"),
    ("ETCD_ON_K8S", "a new member of a running cluster is added with `etcdctl member add`"),
];

/// Places of Bitnami's image.
const DATA: &str = "bitnami/etcd/data";
const CONFIG_FILE: &str = "opt/bitnami/etcd/conf/etcd.yaml";
const SNAPSHOTS: &str = "/init-snapshot";

/// A member that is about to start.
#[derive(Debug, Default)]
pub(crate) struct Member {
    /// Arguments of `etcd`.
    arguments: Vec<String>,
    variables: BTreeMap<String, String>,
    /// Variables of this process that `etcd` must not get.
    removed: Vec<String>,
    /// The snapshot to start from; `None` if there is none, or if the member has data.
    pub(crate) snapshot: Option<PathBuf>,
    /// The password for the user root, if this member has to enable authentication.
    pub(crate) root_password: Option<String>,
    /// Notes for the operator.
    pub(crate) notes: Vec<String>,
}

impl Member {
    /// Reads the container's settings. `root` is the root directory; tests have their own.
    pub(crate) fn new(
        arguments: Vec<String>,
        environment: impl Iterator<Item = (OsString, OsString)>,
        root: &Path,
    ) -> Result<Self> {
        // Variables that are not text reach etcd as they are, and it says so.
        let texts = environment.filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let mut member = Self { arguments, variables: texts.collect(), ..Self::default() };
        let config_file = root.join(CONFIG_FILE);
        if member.value("config-file").is_none() && config_file.is_file() {
            member.arguments.push(format!("--config-file={}", config_file.display()));
        }
        member.read_files()?;
        member.rename_config_variables()?;

        let allows_none = member.is_yes("ALLOW_NONE_AUTHENTICATION");
        let password = member.variables.get("ETCD_ROOT_PASSWORD").cloned();
        let is_bitnami =
            password.is_some() || member.variables.contains_key("ALLOW_NONE_AUTHENTICATION");
        let password = password.filter(|password| !password.is_empty());
        if is_bitnami && !allows_none && password.is_none() {
            bail!(
                "ETCD_ROOT_PASSWORD is empty: set it, or ALLOW_NONE_AUTHENTICATION=yes for a member without authentication"
            );
        }
        if member.value("config-file").is_some() {
            // etcd then ignores flags and variables, so nothing can be prepared.
            if password.is_some() {
                bail!(
                    "ETCD_ROOT_PASSWORD cannot be used with a configuration file: enable authentication with etcdctl"
                );
            }
        } else {
            if is_bitnami {
                member.set_default("listen-client-urls", "http://0.0.0.0:2379");
                member.set_default("advertise-client-urls", "http://127.0.0.1:2379");
            }
            let data = root.join(DATA);
            if is_bitnami || data.is_dir() {
                member.set_default("data-dir", &data.display().to_string());
            }
            member.complete_initial_cluster();
            member.snapshot = member.find_snapshot()?;
            member.root_password = password.filter(|_| member.is_first());
        }
        for (name, instead) in WITHOUT_EFFECT {
            if member.is_yes(name) {
                member.notes.push(format!("{name} has no effect: {instead}"));
            }
        }
        for name in OWN_VARIABLES {
            member.remove(name);
        }
        Ok(member)
    }

    /// Returns a command that runs a program with this member's arguments and environment.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        for name in &self.removed {
            command.env_remove(name);
        }
        command.envs(&self.variables).args(&self.arguments);
        command
    }

    /// Returns the value of a flag, from the command line or the environment. An empty variable counts as absent, as in etcd.
    pub(crate) fn value(&self, flag: &str) -> Option<&str> {
        let mut arguments = self.arguments.iter();
        let mut found = None;
        while let Some(argument) = arguments.next() {
            let name = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
            match name.and_then(|name| name.strip_prefix(flag)) {
                Some("") => found = Some(arguments.next().map_or("", String::as_str)),
                Some(rest) => found = rest.strip_prefix('=').or(found),
                None => {}
            }
        }
        let variable = self.variables.get(&variable_of(flag)).map(String::as_str);
        found.or(variable.filter(|value| !value.is_empty()))
    }

    fn set_default(&mut self, flag: &str, value: &str) {
        if self.value(flag).is_none() {
            self.variables.insert(variable_of(flag), value.to_owned());
        }
    }

    fn is_yes(&self, variable: &str) -> bool {
        let value = self.variables.get(variable).map(|value| value.to_lowercase());
        value.is_some_and(|value| ["1", "yes", "true"].contains(&value.as_str()))
    }

    fn remove(&mut self, variable: &str) -> Option<String> {
        let value = self.variables.remove(variable)?;
        self.removed.push(variable.to_owned());
        Some(value)
    }

    /// Replaces each variable `NAME_FILE` by `NAME` with the file's content, without line ends after it.
    fn read_files(&mut self) -> Result<()> {
        for name in OWN_VARIABLES.iter().chain(ETCD_VARIABLES) {
            let Some(path) = self.remove(&format!("{name}_FILE")).filter(|path| !path.is_empty())
            else {
                continue;
            };
            self.variables.insert((*name).to_owned(), read_value(name, Path::new(&path))?);
        }
        Ok(())
    }

    /// Replaces each `ETCD_CFG_` variable by etcd's own. An empty one sets nothing.
    fn rename_config_variables(&mut self) -> Result<()> {
        let names = self.variables.keys().filter(|name| name.starts_with(config_keys::PREFIX));
        let names: Vec<String> = names.cloned().collect();
        let config_file = self.value("config-file").map(str::to_owned);
        let mut sources = BTreeMap::new();
        for name in names {
            let Some(value) = self.remove(&name).filter(|value| !value.is_empty()) else {
                continue;
            };
            if let Some(file) = &config_file {
                let note = format!(
                    "{name} has no effect next to a configuration file: move the setting into {file}"
                );
                if config_keys::restricts_access(&name) {
                    bail!(note);
                }
                self.notes.push(note);
            }
            let variable = config_keys::variable_of(&name);
            if let Some(earlier) = sources.insert(variable.clone(), name.clone()) {
                self.notes.push(format!("{name} overrides {earlier}: both set {variable}"));
            }
            self.variables.insert(variable, value);
        }
        Ok(())
    }

    /// The variable could hold host names only. Each then stands for the member of that name.
    fn complete_initial_cluster(&mut self) {
        let Some(hosts) = self.variables.get("ETCD_INITIAL_CLUSTER") else { return };
        if hosts.is_empty() || hosts.contains("://") {
            return;
        }
        let own = self.value("initial-advertise-peer-urls").unwrap_or("http://localhost:2380");
        let scheme = own.split("://").next().unwrap_or("http");
        let port = port_of(own).unwrap_or(2380);
        let members: Vec<String> = hosts
            .split([',', ';', ' '])
            .filter(|host| !host.is_empty())
            .map(|host| format!("{host}={scheme}://{host}:{port}"))
            .collect();
        self.variables.insert("ETCD_INITIAL_CLUSTER".to_owned(), members.join(","));
    }

    /// Returns the path of the snapshot that a new member starts from.
    fn find_snapshot(&self) -> Result<Option<PathBuf>> {
        if !self.is_yes("ETCD_START_FROM_SNAPSHOT") || self.has_data() {
            return Ok(None);
        }
        let text = |name: &str| self.variables.get(name).filter(|value| !value.is_empty());
        let folder = text("ETCD_INIT_SNAPSHOTS_DIR").map_or(SNAPSHOTS, String::as_str);
        let name = text("ETCD_INIT_SNAPSHOT_FILENAME")
            .context("ETCD_START_FROM_SNAPSHOT needs ETCD_INIT_SNAPSHOT_FILENAME")?;
        let path = Path::new(folder).join(name);
        if !path.is_file() {
            bail!("the snapshot {} of ETCD_START_FROM_SNAPSHOT is not there", path.display());
        }
        Ok(Some(path))
    }

    fn has_data(&self) -> bool {
        self.value("data-dir").is_some_and(|data| Path::new(data).join("member").exists())
    }

    /// Returns whether this is the first member of the initial cluster, which enables authentication for all.
    fn is_first(&self) -> bool {
        let Some(cluster) = self.value("initial-cluster") else { return true };
        let name = self.value("name").unwrap_or("default");
        let first = cluster.split(',').next().unwrap_or_default();
        first.trim().split('=').next() == Some(name)
    }
}

/// Returns the value of a variable from the file that `NAME_FILE` names, without line ends after it.
pub(crate) fn read_value(name: &str, path: &Path) -> Result<String> {
    let text = fs::read_to_string(path)
        .with_context(|| format!("read the file of {name}_FILE, {}", path.display()))?;
    Ok(text.trim_end_matches('\n').to_owned())
}

/// Returns the port of the first URL in a list.
fn port_of(urls: &str) -> Option<u16> {
    urls.split(',').next()?.trim().trim_end_matches('/').rsplit(':').next()?.parse().ok()
}

fn variable_of(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests;
