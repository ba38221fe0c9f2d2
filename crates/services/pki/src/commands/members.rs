//! The commands that change the settings of existing members.
//!
//! Operators copy `etcd.env` into files of their own, and add further settings. So each command also takes those files, and changes
//! only its variables there. They are replaced after the folder's commit; after a crash in between, the same command updates them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use address::Url;
use launch::{EnvironmentFile, Launch};

use super::{LOOPBACK_HOSTS, Pki, checked_host};
use crate::renew_files::stage;
use crate::settings::{self, PEER_URLS};
use crate::state::ROOT_CERTIFICATE;
use crate::{Error, io_error, refuse};

/// The changes of a command in the environment files, besides the list of members.
#[derive(Default)]
struct Update<'a> {
    /// The members that get new addresses.
    moved: &'a [String],
    turns_on_auto_join: bool,
}

impl Pki {
    /// Gives each member, and later ones, a certificate for the user `root` and the settings of `--auto-join`. A member that has the
    /// certificate keeps it. The `etcd.env` of an existing member does not get the settings, so that it can still bootstrap the cluster.
    pub fn enable_auto_join(&mut self, files: &[PathBuf]) -> Result<(), Error> {
        self.state.has_auto_join = true;
        for name in self.state.member_names() {
            let mut holder = self.holder(&name)?;
            if !holder.has_root_certificate {
                let (stem, _) = ROOT_CERTIFICATE;
                self.check_free(&format!("{}/{stem}-key.pem", holder.folder(&name)))?;
                holder.has_root_certificate = true;
                self.issue_with_new_key(&name, &mut holder, ROOT_CERTIFICATE)?;
                self.state.holders.insert(name, holder);
            }
        }
        self.update_files(files, &Update { turns_on_auto_join: true, ..Update::default() })
    }

    /// Gives members new peer URLs. They keep their keys and their further hosts: a certificate for `10.0.0.1` and a load balancer
    /// becomes one for `10.0.0.7` and that load balancer. Members may swap their URLs.
    pub fn set_peer_urls(
        &mut self,
        members: &[(String, Vec<Url>)],
        files: &[PathBuf],
    ) -> Result<(), Error> {
        let mut moved = Vec::new();
        for (name, urls) in members {
            let mut holder = self.holder(name)?;
            if !holder.is_member() {
                return refuse(format!("{name} is a client, not a member"));
            }
            for old in settings::peer_urls(&holder) {
                holder.hosts.remove(&checked_host(old.tls_name())?);
            }
            let common_hosts = self.state.hosts.iter().map(String::as_str).chain(LOOPBACK_HOSTS);
            for host in urls.iter().map(Url::tls_name).chain(common_hosts) {
                holder.hosts.insert(checked_host(host)?);
            }
            holder.peer_urls = urls.iter().map(Url::to_string).collect();
            self.state.holders.insert(name.clone(), holder);
            moved.push(name.clone());
        }
        for (name, urls) in members {
            self.check_peer_urls(name, urls)?;
        }
        self.renew(&moved, &[], None)?;
        self.update_files(files, &Update { moved: &moved, ..Update::default() })
    }

    /// Writes the current list of members into their environment files.
    pub fn update_settings(&mut self, files: &[PathBuf]) -> Result<(), Error> {
        self.update_files(files, &Update::default())
    }

    /// Returns whether the members join by themselves.
    #[must_use]
    pub fn has_auto_join(&self) -> bool {
        self.state.has_auto_join
    }

    /// Returns the operator's files that the commit changes.
    pub fn updated_files(&self) -> impl Iterator<Item = &Path> {
        self.staged.iter().map(|(_, path)| path.as_path())
    }

    /// Updates each member's `etcd.env`, and the operator's files.
    fn update_files(&mut self, files: &[PathBuf], update: &Update<'_>) -> Result<(), Error> {
        for name in self.state.member_names() {
            let own = format!("{}/etcd.env", self.holder(&name)?.folder(&name));
            let path = self.folder.root.join(&own);
            if path.exists() {
                let old = read(&path)?;
                let mut file = old.clone();
                self.update_addresses(&mut file, &path, update)?;
                check_change(&old, &file, &path)?;
                self.folder.write(own, file.text());
            }
        }
        for path in files {
            let old = read(path)?;
            let mut file = old.clone();
            self.update_addresses(&mut file, path, update)?;
            if update.turns_on_auto_join {
                for (variable, value) in
                    settings::auto_join(&self.state, &self.member_of(&old, path)?)
                {
                    file.set(variable, &value);
                }
            }
            if file != old {
                check_change(&old, &file, path)?;
                let target = path.canonicalize().map_err(io_error("open", path))?;
                let new = stage(&target, file.text().as_bytes())
                    .map_err(io_error("nothing was changed: write beside", path))?;
                self.staged.push((new, target));
            }
        }
        Ok(())
    }

    /// Sets the list of members, and the URLs of a member that moves.
    ///
    /// A URL setting follows the move if it has the value that `pki` gives to the file's old peer URLs. Any other value, such as
    /// `https://0.0.0.0:4001`, is the operator's, and stays. A member that does not move must have the peer URLs that the folder knows,
    /// or the list would be wrong.
    fn update_addresses(
        &mut self,
        file: &mut EnvironmentFile,
        path: &Path,
        update: &Update<'_>,
    ) -> Result<(), Error> {
        let name = self.member_of(file, path)?;
        let place = path.display();
        let old_text = file.get(PEER_URLS).unwrap_or_default().to_owned();
        let old_urls = Url::parse_list(&old_text)
            .map_err(|error| Error::Refused(format!("{place}: {PEER_URLS}: {error}")))?;
        let new_urls = settings::peer_urls(&self.holder(&name)?);
        file.set("ETCD_INITIAL_CLUSTER", &settings::initial_cluster(&self.state));
        if have_same_items(&old_text, &settings::join(&new_urls)) {
            return Ok(());
        }
        if !update.moved.contains(&name) {
            return refuse(format!(
                "{place} has the peer URLs {old_text}, but the certificates of {name} are for {}; give the right ones to \
                 `etcdutl pki set-peer-urls`, with this file",
                settings::join(&new_urls)
            ));
        }
        let old_settings = settings::addresses(&old_urls);
        for ((variable, new), (_, old)) in settings::addresses(&new_urls).iter().zip(&old_settings)
        {
            match file.get(variable) {
                Some(own) if *variable != PEER_URLS && !have_same_items(own, old) => {
                    self.warnings.insert(format!(
                        "{place} keeps your own value of {variable}; check that it fits the new address"
                    ));
                }
                Some(_) | None => file.set(variable, new),
            }
        }
        Ok(())
    }

    /// Returns the name of the member that a file configures.
    fn member_of(&self, file: &EnvironmentFile, path: &Path) -> Result<String, Error> {
        let place = path.display();
        let Some(name) = file.get("ETCD_NAME").map(str::to_owned) else {
            return refuse(format!(
                "{place} is not a member's environment file: it has no ETCD_NAME"
            ));
        };
        if !self.state.member_names().contains(&name) {
            return refuse(format!(
                "{place} is for {name:?}, which is revoked or not a member; leave that file out"
            ));
        }
        Ok(name)
    }
}

/// Refuses a value with several lines, because a change could delete the settings that a missing quote has joined to it.
fn read(path: &Path) -> Result<EnvironmentFile, Error> {
    let text = std::fs::read_to_string(path).map_err(io_error("read", path))?;
    let file = EnvironmentFile::parse(&text);
    if let Some(name) = file.continued_variable() {
        return refuse(format!("{}: write the value of {name} on one line", path.display()));
    }
    Ok(file)
}

/// Refuses a change that the member might not get, or with which it would not start, such as a list of members beside
/// `ETCD_DISCOVERY_SRV`. A file may be valid only together with its unit, so an error that it had before does not count.
fn check_change(old: &EnvironmentFile, new: &EnvironmentFile, path: &Path) -> Result<(), Error> {
    let place = path.display();
    if let Some(cause) = new.unclear() {
        return refuse(format!("nothing was changed: {place}, {cause}"));
    }
    match start_error(new) {
        Some(why) if start_error(old).as_ref() != Some(&why) => refuse(format!(
            "nothing was changed, because the member would not start with the new {place}: {why}. Correct that file, or leave it out"
        )),
        Some(_) | None => Ok(()),
    }
}

/// Returns why a member would refuse these settings.
fn start_error(file: &EnvironmentFile) -> Option<String> {
    let mut launch = Launch::default();
    launch.add_variables(file);
    launch.drop_unknown();
    // That file is on the member's machine.
    launch.variables.remove("ETCD_RUNTIME_CONFIG_FILE");
    launch.arguments.retain(|word| !word.starts_with("--runtime-config-file="));
    launch.read_settings(Path::to_path_buf).err().map(|stop| stop.to_string())
}

/// Compares two lists with commas, in any order.
fn have_same_items(one: &str, other: &str) -> bool {
    BTreeSet::from_iter(one.split(',')) == BTreeSet::from_iter(other.split(','))
}
