//! The command line and the environment of a member, made from those of the container.
//!
//! Bitnami's image had 26 variables of its own or with its own defaults. Each could also come from a file, named by a variable with
//! `_FILE` at its end. Without `ALLOW_NONE_AUTHENTICATION` and `ETCD_ROOT_PASSWORD`, that image did not start: either of them
//! therefore shows that its defaults are expected.
//!
//! A flag or a variable that the operator set is never changed, except `ETCD_DATA_DIR` if the data is elsewhere ([`data_dir`]).

mod auto_join;
mod config_keys;
mod data_dir;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

pub(crate) use self::auto_join::AutoJoin;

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
    ("ETCD_ON_K8S", "set ETCD_AUTO_JOIN=true, or add a new member with `etcdctl member add`"),
];

/// Places of Bitnami's image.
const DATA: &str = "bitnami/etcd/data";
pub(crate) const CONFIG_FILE: &str = "opt/bitnami/etcd/conf/etcd.yaml";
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
    /// The password for the user root, if authentication has to be enabled.
    pub(crate) root_password: Option<String>,
    /// Set if the member runs with `--auto-join`. It replaces `snapshot`.
    pub(crate) auto_join: Option<AutoJoin>,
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
        let mut member = Self { arguments, ..Self::default() };
        for (name, value) in environment {
            let Ok(name) = name.into_string() else { continue };
            if let Ok(value) = value.into_string() {
                member.variables.insert(name, value);
            } else if name.starts_with(config_keys::PREFIX)
                || OWN_VARIABLES.iter().any(|own| name.starts_with(own))
            {
                // Other variables reach etcd as they are, and it reports them.
                bail!("{name} is not valid UTF-8");
            }
        }
        // The chart's notes have these lines too, but GitOps tools do not show notes.
        if let Some(warnings) = member.variables.get("RETCD_CHART_WARNINGS") {
            member.notes.extend(warnings.lines().map(str::to_owned));
        }
        let config_file = root.join(CONFIG_FILE);
        if member.value("config-file").is_none() && config_file.is_file() {
            member.arguments.push(format!("--config-file={}", config_file.display()));
        }
        let password_file = member.variables.get("ETCD_ROOT_PASSWORD_FILE").cloned();
        member.read_files()?;
        member.find_bitnami_data(root)?;
        member.rename_config_variables()?;

        let allows_none = member.is_yes("ALLOW_NONE_AUTHENTICATION");
        let password = member.variables.get("ETCD_ROOT_PASSWORD").cloned();
        let is_bitnami =
            password.is_some() || member.variables.contains_key("ALLOW_NONE_AUTHENTICATION");
        let password = password.filter(|password| !password.is_empty());
        let password = password.map(|password| textfile::password::trim(&password).to_owned());
        if password.as_ref().map_or(is_bitnami && !allows_none, String::is_empty) {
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
            if member.joins_automatically() && member.text("ETCD_RESTORE_URL").is_some() {
                bail!("ETCD_RESTORE_URL cannot be used with a configuration file");
            }
            // Not an error: the member may have data, and its directory is not known here.
            if member.is_yes("ETCD_START_FROM_SNAPSHOT") {
                member.notes.push(
                    "ETCD_START_FROM_SNAPSHOT has no effect next to a configuration file: a member without data starts empty".to_owned(),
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
            member.root_password = password;
            if member.joins_automatically() {
                member.auto_join = Some(member.read_auto_join(password_file)?);
            } else {
                member.check_no_restore_url()?;
                member.snapshot = member.find_snapshot()?;
            }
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

    /// Adds this member's arguments and environment to a command.
    pub(crate) fn configure(&self, command: &mut Command) {
        for name in &self.removed {
            command.env_remove(name);
        }
        command.envs(&self.variables).args(&self.arguments);
    }

    /// Returns the data directory that etcd will use.
    pub(crate) fn data_dir(&self) -> PathBuf {
        match self.value("data-dir") {
            Some(setting) => data_dir::resolve(setting),
            None => format!("{}.etcd", self.value("name").unwrap_or("default")).into(),
        }
    }

    /// Returns the directory that etcd will use for a new WAL, if it is not in the data directory.
    pub(crate) fn wal_dir(&self) -> Option<PathBuf> {
        self.value("wal-dir").filter(|setting| !setting.is_empty()).map(data_dir::resolve)
    }

    /// Makes the member join a running cluster, to which it was added.
    pub(crate) fn join_existing_cluster(&mut self) -> Result<()> {
        self.set_default("initial-cluster-state", "existing");
        if self.value("initial-cluster-state") != Some("existing") {
            bail!(
                "this member was added to a running cluster: set ETCD_INITIAL_CLUSTER_STATE=existing"
            );
        }
        Ok(())
    }

    /// Sets a flag, whatever the command line and the environment say.
    pub(crate) fn override_flag(&mut self, flag: &str, value: &str) {
        // etcd refuses a variable beside its flag, and takes the last of several flags.
        self.remove(&variable_of(flag));
        self.arguments.push(format!("--{flag}={value}"));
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

    /// Returns a variable, unless it is empty.
    fn text(&self, variable: &str) -> Option<&str> {
        self.variables.get(variable).map(String::as_str).filter(|value| !value.is_empty())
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

    /// Replaces `ETCD_DATA_DIR` if the data is in Bitnami's directory. Its image did honour the other ways to name a directory.
    fn find_bitnami_data(&mut self, root: &Path) -> Result<()> {
        let text = |name: &str| self.variables.get(name).filter(|value| !value.is_empty());
        let Some(named) = text("ETCD_DATA_DIR") else { return Ok(()) };
        if text("ETCD_CFG_DATA_DIR").is_some() || self.value("config-file").is_some() {
            return Ok(());
        }
        let bitnami = root.join(DATA);
        if data_dir::is_in_bitnami_dir(&data_dir::resolve(named), &bitnami)? {
            let bitnami = bitnami.display().to_string();
            self.notes.push(format!(
                "ETCD_DATA_DIR is ignored, as in Bitnami's image: {named:?} has no data, and {bitnami} has"
            ));
            self.variables.insert("ETCD_DATA_DIR".to_owned(), bitnami);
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

    /// Returns true if a setting names a backup store, or a runtime file, which may name one.
    pub(crate) fn may_have_store(&self) -> bool {
        self.value("backup-url").is_some() || self.value("runtime-config-file").is_some()
    }

    /// Returns true if the member may have a backup store, has no data, and may create a cluster from `--initial-cluster`.
    pub(crate) fn may_bootstrap_beside_backups(&self) -> bool {
        let is_set = |flag| self.value(flag).is_some_and(|value| !value.is_empty());
        self.may_have_store()
            && self.value("initial-cluster-state") != Some("existing")
            && !["discovery", "discovery-srv", "discovery-endpoints"].into_iter().any(is_set)
            && !data_dir::has_data(&self.data_dir())
    }

    /// Refuses to start empty in place of a restore that needs `--auto-join`.
    fn check_no_restore_url(&self) -> Result<()> {
        if self.text("ETCD_RESTORE_URL").is_some() && !data_dir::has_data(&self.data_dir()) {
            bail!("ETCD_RESTORE_URL needs ETCD_AUTO_JOIN=true: set that, or remove the variable");
        }
        Ok(())
    }

    /// Returns the path of the snapshot that a new member starts from.
    fn find_snapshot(&self) -> Result<Option<PathBuf>> {
        if !self.is_yes("ETCD_START_FROM_SNAPSHOT") || data_dir::has_data(&self.data_dir()) {
            return Ok(None);
        }
        let path = self.snapshot_path()?;
        if !path.is_file() {
            bail!("the snapshot {} of ETCD_START_FROM_SNAPSHOT does not exist", path.display());
        }
        Ok(Some(path))
    }

    /// Returns the file of `ETCD_START_FROM_SNAPSHOT`.
    fn snapshot_path(&self) -> Result<PathBuf> {
        let folder = self.text("ETCD_INIT_SNAPSHOTS_DIR").unwrap_or(SNAPSHOTS);
        let name = self
            .text("ETCD_INIT_SNAPSHOT_FILENAME")
            .context("ETCD_START_FROM_SNAPSHOT needs ETCD_INIT_SNAPSHOT_FILENAME")?;
        Ok(Path::new(folder).join(name))
    }

    /// Returns whether this is the first member of the initial cluster.
    pub(crate) fn is_first(&self) -> bool {
        let Some(cluster) = self.value("initial-cluster") else { return true };
        let name = self.value("name").unwrap_or("default");
        let first = cluster.split(',').next().unwrap_or_default();
        first.trim().split('=').next() == Some(name)
    }
}

/// Returns the value of a variable from the file that `NAME_FILE` names, without a BOM and final line ends.
pub(crate) fn read_value(name: &str, path: &Path) -> Result<String> {
    textfile::password::read(path)
        .with_context(|| format!("read the file of {name}_FILE, {}", path.display()))
}

/// Returns the port of the first URL in a list.
fn port_of(urls: &str) -> Option<u16> {
    urls.split(',').next()?.trim().trim_end_matches('/').rsplit(':').next()?.parse().ok()
}

/// Returns the variable that sets a flag.
pub(crate) fn variable_of(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests;
