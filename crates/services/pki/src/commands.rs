//! The changes of a cluster's certificates.

mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use address::Url;
use rcgen::{KeyPair, SubjectPublicKeyInfo};
use tempfile::NamedTempFile;
use tls::Certificate;

use crate::folder::Folder;
use crate::issue::{Ca, Subject, days_from_now, load_pair, random_serial};
use crate::renew_files::replace_all;
use crate::state::{
    CLIENT, FORMAT, Holder, PEER, ROOT_CERTIFICATE, STATE_FILE, State, Step, ca_stem,
};
use crate::{Error, format_time, now, refuse, settings};

/// The name of the first client. With authentication, it is etcd's administrator.
const ADMINISTRATOR: &str = "root";
/// The certificates of all members are valid for these hosts.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The arguments of [`Pki::init`].
#[derive(Debug)]
pub struct InitOptions {
    /// The names and peer URLs of the members.
    pub members: Vec<(String, Vec<Url>)>,
    /// Further hosts for the certificates of all members.
    pub hosts: Vec<String>,
    /// The place of a member's folder on its machine. `{name}` stands for its name.
    pub install_dir: String,
    /// The lifetime of the certificates.
    pub days: u32,
    /// The lifetime of the CAs.
    pub ca_days: u32,
}

/// The arguments of [`Pki::add_client`].
#[derive(Debug, Default)]
pub struct ClientOptions {
    /// Whether the certificate has no common name, as the gRPC proxy and the JSON gateway require.
    pub is_anonymous: bool,
    /// The hosts at which it serves its own clients, if it is a proxy.
    pub hosts: Vec<String>,
    /// The lifetime of the certificate.
    pub days: u32,
}

/// A certificate in the folder.
#[derive(Debug)]
pub struct Row {
    /// Its path in the folder.
    pub file: String,
    /// Its content.
    pub certificate: Certificate,
    /// `valid`, `expired`, `not yet valid` or `revoked`.
    pub status: &'static str,
}

/// An open folder. Nothing is written before [`Pki::commit`]. All methods fail with an [`Error`] that names the file or argument.
pub struct Pki {
    folder: Folder,
    state: State,
    /// The CAs that were loaded or created, by the stem of their files.
    cas: BTreeMap<String, Ca>,
    /// The holders that this command has added. Their folders may still have the files of a revoked holder.
    added: Vec<String>,
    /// New versions of the operator's environment files, each with the path that it replaces.
    staged: Vec<(NamedTempFile, PathBuf)>,
    /// For the operator, such as that the expiry of a CA has shortened a certificate.
    pub warnings: BTreeSet<String>,
}

impl Pki {
    fn new(folder: Folder, state: State) -> Self {
        Self {
            folder,
            state,
            cas: BTreeMap::new(),
            added: Vec::new(),
            staged: Vec::new(),
            warnings: BTreeSet::new(),
        }
    }

    /// Creates the CAs, the members and the client `root` in a missing or empty folder.
    pub fn init(root: &Path, options: InitOptions) -> Result<Self, Error> {
        let InitOptions { members, hosts, install_dir, days, ca_days } = options;
        let plain = install_dir.replace("{name}", "x");
        if !plain.starts_with('/') || gotext::shell_quote(&plain) != plain {
            return refuse(
                "--install-dir must be an absolute path without spaces or special characters",
            );
        }
        let Some(folder) = Folder::create(root)? else {
            return refuse(format!("{} exists and is not empty", root.display()));
        };
        let (id, holders, revoked) =
            (format!("{:08x}", rand::random::<u32>()), BTreeMap::new(), BTreeMap::new());
        let state = State {
            format: FORMAT,
            id,
            install_dir,
            ca_days,
            created: now(),
            hosts,
            generation: 0,
            step: Step::Finish,
            holders,
            revoked,
            crl_number: 0,
            has_auto_join: false,
        };
        let mut pki = Self::new(folder, state);
        pki.create_cas()?;
        pki.write_crls()?;
        pki.add_client(ADMINISTRATOR, &ClientOptions { days, ..ClientOptions::default() })?;
        members.iter().try_for_each(|(name, urls)| pki.add_member(name, urls, &[], days))?;
        members.iter().for_each(|(name, _)| pki.write_member_settings(name, "new"));
        Ok(pki)
    }

    /// Opens and locks a folder.
    pub fn open(root: &Path) -> Result<Self, Error> {
        let (folder, path) = (Folder::open(root)?, root.join(STATE_FILE));
        if !path.exists() {
            return refuse(format!(
                "{} is not a folder of `etcdutl pki init`: it has no {STATE_FILE}",
                root.display()
            ));
        }
        match serde_json::from_slice::<State>(&folder.read(STATE_FILE)?) {
            Ok(state) if (1..=FORMAT).contains(&state.format) => {
                state.holders.keys().try_for_each(|name| check_name(name))?;
                Ok(Self::new(folder, State { format: FORMAT, ..state }))
            }
            Ok(_) => refuse(format!("{} is from a newer release", path.display())),
            Err(error) => refuse(format!("{} is damaged: {error}", path.display())),
        }
    }

    /// Adds a member that joins the running cluster.
    pub fn add_member(
        &mut self,
        name: &str,
        urls: &[Url],
        more_hosts: &[String],
        days: u32,
    ) -> Result<(), Error> {
        self.check_peer_urls(name, urls)?;
        let hosts = urls
            .iter()
            .map(Url::tls_name)
            .chain(LOOPBACK_HOSTS)
            .chain(more_hosts.iter().chain(&self.state.hosts).map(String::as_str));
        self.add(
            name,
            Holder {
                peer_urls: urls.iter().map(Url::to_string).collect(),
                has_root_certificate: self.state.has_auto_join,
                hosts: hosts.map(checked_host).collect::<Result<_, _>>()?,
                days,
                ..Holder::default()
            },
        )?;
        self.write_member_settings(name, "existing");
        Ok(())
    }

    /// Adds a client. With authentication, it is the user of that name, unless it is anonymous.
    pub fn add_client(&mut self, name: &str, options: &ClientOptions) -> Result<(), Error> {
        let hosts =
            options.hosts.iter().map(|host| checked_host(host)).collect::<Result<_, _>>()?;
        self.add(
            name,
            Holder {
                hosts,
                days: options.days,
                is_anonymous: options.is_anonymous,
                ..Holder::default()
            },
        )
    }

    /// Renews the certificates of these holders, or of all if there are no names. Members and named proxies also get
    /// `more_hosts`. If all members get them, later ones do too.
    pub fn renew(
        &mut self,
        names: &[String],
        more_hosts: &[String],
        days: Option<u32>,
    ) -> Result<(), Error> {
        let all: Vec<_> = self.state.active().map(|(name, _)| name.clone()).collect();
        if names.is_empty()
            || self.state.active().all(|(name, holder)| !holder.is_member() || names.contains(name))
        {
            self.state.hosts.retain(|host| !more_hosts.contains(host));
            self.state.hosts.extend_from_slice(more_hosts);
        }
        for name in if names.is_empty() { &all } else { names } {
            let mut holder = self.holder(name)?;
            holder.days = days.unwrap_or(holder.days);
            let gets_hosts = holder.is_member()
                || ((holder.is_server() || holder.is_anonymous) && !names.is_empty());
            for host in more_hosts.iter().filter(|_| gets_hosts) {
                holder.hosts.insert(checked_host(host)?);
            }
            for (stem, ca) in holder.certificates() {
                let path = self.certificate_path(name, &holder, stem);
                let unusable = |reason| {
                    Error::Refused(format!(
                        "{reason}; copy it back from its machine, or revoke {name} and add it again"
                    ))
                };
                let old = Certificate::read_all(&path)
                    .map_err(|error| unusable(error.to_string()))?
                    .remove(0);
                let serial = u128::from_str_radix(&old.serial, 16)
                    .ok()
                    .filter(|_| holder.serials.contains(&old.serial));
                let serial = serial.ok_or_else(|| {
                    unusable(format!("{} was not issued for {name}", path.display()))
                })?;
                // The folder is copied with its key, which would replace the machine's good one.
                let key = path.with_file_name(format!("{stem}-key.pem"));
                if key.exists() {
                    load_pair(&path, &key).map_err(|error| unusable(error.to_string()))?;
                }
                self.issue(
                    name,
                    &mut holder,
                    (stem, ca),
                    (&SubjectPublicKeyInfo::from_der(old.public_key())?, serial),
                )?;
            }
            self.state.holders.insert(name.clone(), holder);
        }
        Ok(())
    }

    /// Revokes every certificate that a holder has had.
    pub fn revoke(&mut self, name: &str) -> Result<(), Error> {
        let mut holder = Holder { is_revoked: true, ..self.holder(name)? };
        // A state from a backup may not know the holder's current keys, or that it has one for `root`. A lost file must not prevent a
        // revocation.
        for &(stem, ca) in holder.certificates().iter().chain([&ROOT_CERTIFICATE]) {
            let found = Certificate::read_all(&self.certificate_path(name, &holder, stem))
                .unwrap_or_default();
            let subject = format!(
                "{}={}",
                if holder.is_anonymous { "OU" } else { "CN" },
                subject(name, &holder, (stem, ca)).name
            );
            let own = found.into_iter().filter(|found| {
                found.subject == subject && u128::from_str_radix(&found.serial, 16).is_ok()
            });
            holder.serials.extend(own.map(|own| own.serial));
        }
        self.state.revoked.extend(holder.serials.iter().map(|serial| (serial.clone(), now())));
        self.state.holders.insert(name.to_owned(), holder);
        self.write_crls()
    }

    /// Takes the next step of a rotation. It needs no key of the old CAs, so it also replaces lost ones.
    pub fn rotate(&mut self, step: Step) -> Result<(), Error> {
        if step != self.state.step.next() {
            return refuse(format!(
                "the next step is `{}`, not `{}`",
                self.state.step.next().name(),
                step.name()
            ));
        }
        self.state.step = step;
        match step {
            Step::Trust => self.create_cas(),
            Step::Sign => self.renew(&[], &[], None).and_then(|()| self.write_crls()),
            Step::Finish => Ok(()),
        }
    }

    /// Returns the next step of a rotation that has begun.
    #[must_use]
    pub fn pending_step(&self) -> Option<Step> {
        (self.state.step != Step::Finish).then(|| self.state.step.next())
    }

    /// Returns the trusted CAs and all certificates.
    pub fn list(&self) -> Result<Vec<Row>, Error> {
        let cas = self
            .state
            .trusted_generations()
            .flat_map(|generation| [CLIENT, PEER].map(|ca| ca_stem(ca, generation)));
        let leaves = self.state.holders.iter().filter(|(name, holder)| {
            !holder.is_revoked || self.folder.root.join(holder.folder(name)).exists()
        });
        let leaves = leaves.flat_map(|(name, holder)| {
            holder.certificates().iter().map(|(stem, _)| format!("{}/{stem}", holder.folder(name)))
        });
        let row = |stem| {
            let file = format!("{stem}.pem");
            let certificate = Certificate::read_all(&self.folder.root.join(&file))?.remove(0);
            let status = match certificate.validity {
                _ if self.state.revoked.contains_key(&certificate.serial) => "revoked",
                validity if validity.contains(now()) => "valid",
                validity if validity.not_after < now() => "expired",
                _ => "not yet valid",
            };
            Ok(Row { file, certificate, status })
        };
        cas.chain(leaves).map(row).collect()
    }

    /// Returns the names and environment files of all holders that are not revoked.
    #[must_use]
    pub fn environment_files(&self) -> Vec<(String, PathBuf)> {
        let mut files = Vec::new();
        for (name, holder) in self.state.active() {
            let own = self.folder.root.join(holder.folder(name));
            let file = if holder.is_member() { "etcd.env" } else { "etcdctl.env" };
            files.push((name.clone(), own.join(file)));
            if holder.has_root_certificate {
                files.push((format!("{ADMINISTRATOR} on {name}"), own.join("etcdctl.env")));
            }
        }
        files
    }

    /// If [`Self::commit`] would write new CAs, returns the paths of all keys that it would write.
    ///
    /// Other changes return none. The key of a member or a client can be replaced, and gives no more access than the CA keys beside it.
    pub fn keys_of_new_cas(&self) -> Vec<PathBuf> {
        let keys = Vec::from_iter(self.folder.changed().filter(|name| name.ends_with("-key.pem")));
        if !keys.iter().any(|name| name.starts_with("ca/")) {
            return Vec::new();
        }
        keys.into_iter().map(|name| self.folder.root.join(name)).collect()
    }

    /// Gives each holder the current CAs and CRLs, and writes all changes. Returns the folders whose machines need new files.
    pub fn commit(self) -> Result<Vec<PathBuf>, Error> {
        self.check_crls()?;
        let Self { mut folder, state, staged, .. } = self;
        let mut changed = Vec::new();
        for (name, holder) in state.active() {
            let own = holder.folder(name);
            for (_, ca) in holder.certificates() {
                let bundle = state
                    .trusted_generations()
                    .map(|generation| ca_pem(&folder, ca, generation))
                    .collect::<Result<Vec<_>, _>>()?;
                folder.write(format!("{own}/{ca}-ca.pem"), bundle.concat());
                if holder.is_server() {
                    folder.write(format!("{own}/{ca}.crl"), folder.read(&format!("ca/{ca}.crl"))?);
                }
            }
            folder.write(format!("{own}/etcdctl.env"), settings::etcdctl(&state, holder));
            if holder.has_root_certificate {
                folder
                    .write(format!("{own}/auto-join.env"), settings::auto_join_file(&state, name));
            }
            if folder.changed().any(|file| Path::new(file).starts_with(&own)) {
                changed.push(folder.root.join(own));
            }
        }
        folder.write(STATE_FILE.to_owned(), format!("{:#}\n", serde_json::json!(state)));
        folder.commit()?;
        replace_all(staged)?;
        Ok(changed)
    }

    fn check_peer_urls(&self, name: &str, urls: &[Url]) -> Result<(), Error> {
        for url in urls {
            let text = url.to_string();
            if !text.starts_with("https://") || text.contains(['@', '*']) || url.port() < 2 {
                return refuse(format!(
                    "the peer URL of {name} must have the form https://HOST:PORT"
                ));
            }
            for (other, holder) in self.state.active() {
                if other != name && holder.peer_urls.contains(&text) {
                    return refuse(format!(
                        "{other} has the URL {text}; revoke it first if it was removed"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Refuses to overwrite a member's CRL that `ca` does not know: that would undo revocations.
    fn check_crls(&self) -> Result<(), Error> {
        let read =
            |folder: &str| std::fs::read(self.folder.root.join(folder).join("client.crl")).ok();
        for (name, holder) in self.state.active().filter(|(name, _)| !self.added.contains(name)) {
            let own = holder.folder(name);
            if read(&own).zip(read("ca")).is_some_and(|(own, known)| own != known) {
                return refuse(format!(
                    "{own}/client.crl differs from ca/client.crl, so one of them is from an earlier time. Restore the whole folder \
                     from its newest backup. If that is lost, delete */*/client.crl, and see \"Return to an older backup\" in \
                     /usr/share/retcd/docs/reference/certificates.md before you copy any folder"
                ));
            }
        }
        Ok(())
    }

    fn certificate_path(&self, name: &str, holder: &Holder, stem: &str) -> PathBuf {
        self.folder.root.join(format!("{}/{stem}.pem", holder.folder(name)))
    }

    fn holder(&self, name: &str) -> Result<Holder, Error> {
        match self.state.holders.get(name) {
            Some(holder) if holder.is_revoked => {
                refuse(format!("{name} is revoked; add it again to give it a new key"))
            }
            Some(holder) => Ok(holder.clone()),
            None => refuse(format!(
                "there is no member or client {name:?}; `etcdutl pki list` shows all"
            )),
        }
    }

    fn add(&mut self, name: &str, mut holder: Holder) -> Result<(), Error> {
        check_name(name)?;
        self.added.push(name.to_owned());
        let own = holder.folder(name);
        match self.state.holders.get(name) {
            Some(old) if !old.is_revoked => {
                return refuse(format!("the name {name} is in use; renew it, or revoke it first"));
            }
            Some(old) if old.folder(name) == own => {}
            Some(_) | None => self.check_free(&own)?,
        }
        for &certificate in holder.certificates() {
            self.issue_with_new_key(name, &mut holder, certificate)?;
        }
        self.state.holders.insert(name.to_owned(), holder);
        Ok(())
    }

    fn issue_with_new_key(
        &mut self,
        name: &str,
        holder: &mut Holder,
        (stem, ca): (&str, &str),
    ) -> Result<(), Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        self.issue(name, holder, (stem, ca), (&key, random_serial()))?;
        self.folder.write(format!("{}/{stem}-key.pem", holder.folder(name)), key.serialize_pem());
        Ok(())
    }

    fn issue(
        &mut self,
        name: &str,
        holder: &mut Holder,
        (stem, ca): (&str, &str),
        (key, serial): (&impl rcgen::PublicKeyData, u128),
    ) -> Result<(), Error> {
        let subject = subject(name, holder, (stem, ca));
        let ca = self.signing_ca(ca)?;
        let certificate = ca.issue(&subject, holder.days, (key, serial))?;
        holder.serials.insert(format!("{serial:x}"));
        if ca.not_after < days_from_now(holder.days.saturating_sub(1)) {
            let end = format_time(ca.not_after);
            self.warnings.insert(format!(
                "the certificates expire with their CA, at {end}; replace it with `etcdutl pki rotate-ca`"
            ));
        }
        self.folder.write(format!("{}/{stem}.pem", holder.folder(name)), certificate);
        Ok(())
    }

    fn write_member_settings(&mut self, name: &str, cluster_state: &str) {
        let holder = &self.state.holders[name];
        self.folder
            .write(format!("{}/tls.env", holder.folder(name)), settings::tls(&self.state, name));
        self.folder.write(
            format!("{}/etcd.env", holder.folder(name)),
            settings::member(&self.state, name, holder, cluster_state),
        );
    }

    /// Each CRL has all revoked serial numbers, also those of earlier CAs: etcd reads one list, and compares only the numbers.
    fn write_crls(&mut self) -> Result<(), Error> {
        self.state.crl_number = self.state.crl_number.saturating_add(1);
        let (number, revoked) = (self.state.crl_number, self.state.revoked.clone());
        for ca in [CLIENT, PEER] {
            let crl = self.signing_ca(ca)?.crl(number, &revoked)?;
            self.folder.write(format!("ca/{ca}.crl"), crl);
        }
        Ok(())
    }

    fn create_cas(&mut self) -> Result<(), Error> {
        self.state.generation = self.state.generation.saturating_add(1);
        for ca in [CLIENT, PEER] {
            let stem = ca_stem(ca, self.state.generation);
            self.check_free(&format!("{stem}-key.pem"))?;
            let (created, certificate, key) = Ca::create(
                &self.ca_name(ca, self.state.generation),
                self.state.created,
                self.state.ca_days,
            )?;
            self.folder.write(format!("{stem}.pem"), certificate);
            self.folder.write(format!("{stem}-key.pem"), key);
            self.cas.insert(stem, created);
        }
        Ok(())
    }

    fn signing_ca(&mut self, ca: &str) -> Result<&Ca, Error> {
        let generation = self.state.signing_generation();
        let stem = ca_stem(ca, generation);
        if !self.cas.contains_key(&stem) {
            let [certificate, key] =
                [".pem", "-key.pem"].map(|end| self.folder.root.join(format!("{stem}{end}")));
            if !key.exists() {
                return refuse(format!(
                    "the CA key {} is missing; put it back, or replace the CAs with `etcdutl pki rotate-ca`",
                    key.display()
                ));
            }
            self.cas
                .insert(stem.clone(), Ca::load(&self.ca_name(ca, generation), &certificate, &key)?);
        }
        Ok(&self.cas[&stem])
    }

    fn ca_name(&self, ca: &str, generation: u32) -> String {
        format!("etcd {} {ca} CA {generation}", self.state.id)
    }

    fn check_free(&self, name: &str) -> Result<(), Error> {
        let path = self.folder.root.join(name);
        match path.symlink_metadata() {
            Ok(_) => refuse(format!(
                "{} exists, but {STATE_FILE} does not know it; move it away",
                path.display()
            )),
            Err(_) => Ok(()),
        }
    }
}

/// A common name from the client CA is a user name, so a member's server certificate gets one that no client can have.
fn subject(name: &str, holder: &Holder, (stem, ca): (&str, &str)) -> Subject {
    if (stem, ca) == ROOT_CERTIFICATE {
        return Subject { name: ADMINISTRATOR.to_owned(), is_anonymous: false, hosts: Vec::new() };
    }
    Subject {
        name: if holder.is_member() && ca == CLIENT {
            format!("member {name}")
        } else {
            name.to_owned()
        },
        is_anonymous: holder.is_anonymous,
        hosts: holder.hosts.iter().cloned().collect(),
    }
}

/// Returns a CA's certificate. Any other content of its file must not reach the machines.
fn ca_pem(folder: &Folder, ca: &str, generation: u32) -> Result<Vec<u8>, Error> {
    let file = format!("{}.pem", ca_stem(ca, generation));
    let text = folder.read(&file)?;
    match &tls::pem::blocks(&text)[..] {
        [block] if block.label == "CERTIFICATE" => {
            Ok([text[block.place.clone()].trim_ascii(), b"\n"].concat())
        }
        _ => refuse(format!(
            "{} must contain exactly one certificate",
            folder.root.join(file).display()
        )),
    }
}

fn check_name(name: &str) -> Result<(), Error> {
    let is_plain =
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@:".contains(&byte));
    match is_plain && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.len() <= 57 {
        true => Ok(()),
        false => refuse(format!(
            "invalid name {name:?}: use up to 57 letters, digits and -_.@:, and begin with a letter or digit"
        )),
    }
}

fn checked_host(host: &str) -> Result<String, Error> {
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_name = name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label)
        && name.contains(|c: char| c.is_ascii_alphabetic());
    match host.parse::<IpAddr>() {
        Ok(address) if !address.is_unspecified() => Ok(address.to_string()),
        Err(_) if is_name => Ok(name),
        Ok(_) | Err(_) => {
            refuse(format!("{host:?} is not a host name or IP address that others can dial"))
        }
    }
}
