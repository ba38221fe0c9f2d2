//! Reads the TLS settings of a member or a client from variables and flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use address::Url;
use tls::{Ciphers, Names, Pair, Settings, Versions};

use crate::settings::HEADER;
use crate::{Error, refuse};

/// The flags that name files with certificates. The last two are etcdctl's.
const CERTIFICATE_FLAGS: [&str; 8] = [
    "cert-file",
    "client-cert-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-client-cert-file",
    "peer-trusted-ca-file",
    "cacert",
    "cert",
];

/// A member, a client, or a single file with certificates.
#[derive(Debug, Default)]
pub struct Party {
    /// Its name in a report.
    pub label: String,
    /// By flag name.
    values: BTreeMap<String, String>,
    /// The folder that has its files, if they are not installed yet.
    folder: Option<PathBuf>,
    /// The file itself, if it has certificates instead of settings.
    pem_file: Option<PathBuf>,
}

impl Party {
    /// Reads a PEM file, or the variables and flags in an environment file, a systemd unit or a Pod's manifest.
    ///
    /// # Errors
    /// The file cannot be read, or has no TLS settings.
    pub fn from_file(label: String, path: &Path) -> Result<Self, Error> {
        let bytes = tls::pem::read(path)?;
        if !tls::pem::blocks(&bytes).is_empty() {
            return Ok(Self { label, pem_file: Some(path.to_owned()), ..Self::default() });
        }
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let words = lines.flat_map(str::split_whitespace).map(|word| word.replace(['"', '\''], ""));
        let folder = path
            .parent()
            .filter(|folder| text.starts_with(HEADER) && folder.join("client-ca.pem").exists());
        Ok(Self {
            folder: folder.map(Path::to_owned),
            ..Self::from_words(label, words.filter(|word| word != "\\"))?
        })
    }

    /// Reads `--flag=value`, `--flag value`, `ETCD_FLAG=value` and `ETCDCTL_FLAG=value`, and skips all other words.
    ///
    /// # Errors
    /// There are no TLS settings.
    pub fn from_words(label: String, words: impl Iterator<Item = String>) -> Result<Self, Error> {
        let (mut party, mut words) = (Self { label, ..Self::default() }, words.peekable());
        while let Some(word) = words.next() {
            // As in `Environment=ETCD_NAME=a` and `DAEMON_ARGS=--name=a`.
            let inner = word
                .split_once('=')
                .map(|(_, inner)| inner)
                .filter(|inner| inner.starts_with("--") || inner.starts_with("ETCD"));
            let word = inner.filter(|_| !word.starts_with("--")).unwrap_or(&word);
            let Some(setting) = ["--", "ETCD_", "ETCDCTL_"]
                .into_iter()
                .find_map(|prefix| word.strip_prefix(prefix))
            else {
                continue;
            };
            let (name, value) = match setting.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None => (
                    setting,
                    words
                        .next_if(|next| !next.starts_with('-') && !next.contains('='))
                        .unwrap_or("true".to_owned()),
                ),
            };
            party.values.insert(
                name.to_lowercase()
                    .replace('_', "-")
                    .trim_start_matches("experimental-")
                    .to_owned(),
                value,
            );
        }
        if party.certificate_files().is_empty() || !party.text("config-file").is_empty() {
            return refuse(format!(
                "{}: found no certificates in flags or variables. For a configuration file, pass its TLS settings as flags after --",
                party.label
            ));
        }
        Ok(party)
    }

    pub(crate) fn certificate_files(&self) -> Vec<PathBuf> {
        CERTIFICATE_FLAGS
            .iter()
            .filter_map(|flag| self.path(flag))
            .chain(self.pem_file.clone())
            .collect()
    }

    /// Returns the settings of the client port for the prefix `""`, or those of the peer port for `"peer-"`.
    pub(crate) fn port(&self, prefix: &str) -> Result<Option<Settings>, tls::Error> {
        let (flag, side) =
            (|name| format!("{prefix}{name}"), if prefix.is_empty() { "client-" } else { prefix });
        let versions = Versions::parse(self.text("tls-min-version"), self.text("tls-max-version"))?;
        let settings = Settings {
            pair: self.pair(&flag("cert-file"), &flag("key-file"))?,
            client_pair: self.pair(&flag("client-cert-file"), &flag("client-key-file"))?,
            trusted_ca: self.path(&flag("trusted-ca-file")),
            client_cert_auth: self.is_on(&flag("client-cert-auth")),
            revoked: self.path(&format!("{side}crl-file")),
            names: Names::of(
                self.list(&format!("{side}cert-allowed-cn")),
                self.list(&format!("{side}cert-allowed-hostname")),
            )?,
            versions,
            ciphers: match self.text("cipher-suites") {
                "" => Ciphers::default(),
                names => Ciphers::parse(names, versions)?,
            },
            ..Settings::default()
        };
        Ok(settings.has_pair().then_some(settings))
    }

    /// Returns the settings of etcdctl.
    pub(crate) fn client(&self) -> Result<Option<Settings>, tls::Error> {
        let (pair, trusted_ca) = (self.pair("cert", "key")?, self.path("cacert"));
        let skip_server_check = self.is_on("insecure-skip-tls-verify");
        Ok((pair.is_some() || trusted_ca.is_some()).then(|| Settings {
            pair,
            trusted_ca,
            skip_server_check,
            ..Settings::default()
        }))
    }

    /// Returns the hosts of the secure URLs in a flag.
    pub(crate) fn hosts(&self, flag: &str) -> Vec<String> {
        let urls = self.list(flag).into_iter().filter_map(|url| Url::parse(&url).ok());
        urls.filter(Url::is_secure).map(|url| url.tls_name().to_owned()).collect()
    }

    fn text(&self, flag: &str) -> &str {
        self.values.get(flag).map_or("", String::as_str)
    }

    fn is_on(&self, flag: &str) -> bool {
        !self.text(flag).is_empty() && gotext::strconv::parse_bool(self.text(flag)) != Ok(false)
    }

    fn list(&self, flag: &str) -> Vec<String> {
        self.text(flag).split(',').filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    fn path(&self, flag: &str) -> Option<PathBuf> {
        let path = Path::new(self.text(flag));
        let name = path.file_name()?;
        Some(self.folder.as_ref().map_or_else(|| path.to_owned(), |folder| folder.join(name)))
    }

    fn pair(&self, certificate: &str, key: &str) -> Result<Option<Pair>, tls::Error> {
        let [certificate, key] = [certificate, key]
            .map(|flag| self.path(flag).unwrap_or_default().display().to_string());
        Pair::of(&certificate, &key)
    }
}
