//! The settings of a member or a client. Those of a member come from the reader and the validator of its start.

use std::path::{Path, PathBuf};

use config::{Config, listeners};
use config_reader::{Notice, proxy};
use tls::{Pair, Settings};

use crate::launch::{Launch, UNKNOWN, Words, client_variable};
use crate::settings::HEADER;
use crate::{Error, Outcome, io_error, refuse};

/// A member, a gRPC proxy, a client, or a single file with certificates.
#[derive(Debug, Default)]
pub struct Party {
    /// Its name in a report.
    pub label: String,
    pub(crate) member: Option<Config>,
    pub(crate) is_proxy: bool,
    /// The settings of a proxy's port, if it has certificate files.
    pub(crate) proxy_port: Option<Settings>,
    /// The settings of etcdctl, or those with which a proxy connects to members.
    pub(crate) client: Option<Settings>,
    /// Findings about its settings.
    pub(crate) notes: Vec<(Outcome, String)>,
    /// The file itself, if it has certificates instead of settings.
    pem_file: Option<PathBuf>,
}

impl Party {
    /// Reads a PEM file, a configuration file, an environment file, a systemd unit or a Pod's manifest.
    ///
    /// # Errors
    /// The file cannot be read, or has no TLS settings.
    pub fn from_file(label: String, path: &Path) -> Result<Self, Error> {
        let bytes =
            textfile::read_bytes(path, textfile::BYTES_MAX).map_err(io_error("open", path))?;
        if textfile::to_utf8(&bytes).is_ok_and(|text| !tls::pem::blocks(&text).is_empty()) {
            return Ok(Self { label, pem_file: Some(path.to_owned()), ..Self::default() });
        }
        let mut launch = Launch::of_file(path, &bytes)?;
        // The files in a folder of `pki` are not installed yet. A client's folder works in any place.
        let is_in_folder = path.canonicalize().is_ok_and(|path| {
            path.ancestors().nth(3).is_some_and(|folder| folder.join("members").is_dir())
        });
        let is_member = launch.variables.keys().any(|name| name.starts_with("ETCD_"));
        if (is_in_folder || !is_member)
            && bytes.trim_ascii_start().starts_with(HEADER.as_bytes())
            && path.with_file_name("client-ca.pem").exists()
        {
            for value in launch
                .variables
                .values_mut()
                .filter(|value| value.ends_with(".pem") || value.ends_with(".crl"))
            {
                *value = path
                    .with_file_name(Path::new(value).file_name().unwrap_or_default())
                    .display()
                    .to_string();
            }
        }
        Self::new(label, launch)
    }

    /// Reads flags and variables of a member and of etcdctl.
    ///
    /// # Errors
    /// There are no TLS settings.
    pub fn from_words(label: String, words: impl Iterator<Item = String>) -> Result<Self, Error> {
        let mut launch = Launch::default();
        launch.add_words(words.collect(), Words::WithClient);
        Self::new(label, launch)
    }

    fn new(label: String, mut launch: Launch) -> Result<Self, Error> {
        drop_unknown(&mut launch);
        let mut party = Self { label, notes: std::mem::take(&mut launch.notes), ..Self::default() };
        let results = if launch.is_proxy {
            vec![
                party.read_proxy(&launch).map_err(|why| format!("the proxy does not start: {why}")),
            ]
        } else {
            vec![
                party
                    .read_member(&launch)
                    .map_err(|why| format!("the member does not start: {why}")),
                party.read_client(&launch),
            ]
        };
        party.notes.extend(
            results.into_iter().filter_map(|result| Some((Outcome::Failed, result.err()?))),
        );
        if party.certificate_files().is_empty()
            && party.notes.iter().all(|(outcome, _)| *outcome != Outcome::Failed)
        {
            let notes: String = party
                .notes
                .iter()
                .map(|(outcome, note)| format!("\n{outcome:?}: {note}"))
                .collect();
            return refuse(format!(
                "{}: found no certificates in flags or variables{notes}",
                party.label
            ));
        }
        Ok(party)
    }

    fn read_member(
        &mut self,
        Launch { arguments, variables, directory, .. }: &Launch,
    ) -> Result<(), String> {
        // The reader opens some of these files. The paths in a configuration file follow below.
        let locate = |flag: &str, value: &str| match !value.is_empty()
            && config_reader::find(flag).is_some_and(|flag| flag.is_path)
        {
            true => directory.join(value).display().to_string(),
            false => value.to_owned(),
        };
        let arguments = arguments.iter().map(|word| {
            word.split_once('=').map_or(word.clone(), |(name, value)| {
                format!("{name}={}", locate(&flag_name(name), value))
            })
        });
        let variables =
            variables.iter().map(|(name, value)| (name.clone(), locate(&flag_name(name), value)));
        let parsed = config_reader::read(&Vec::from_iter(arguments), &Vec::from_iter(variables))
            .map_err(|stop| stop.to_string())?;
        for notice in parsed.notices {
            if let Notice::EnvironmentUnknown { name } | Notice::KeyUnknown { key: name } = notice {
                self.notes.push((Outcome::Warning, format!("the member does not know {name:?}")));
            } else if let Notice::Sources { ignored, .. } = notice {
                // The package's unit always sets these two.
                for name in ignored
                    .iter()
                    .filter(|name| !["ETCD_NAME", "ETCD_DATA_DIR"].contains(&name.as_str()))
                {
                    self.notes.push((
                        Outcome::Warning,
                        format!("the member ignores {name}, because it has a configuration file"),
                    ));
                }
            }
        }
        let config = self.member.insert(parsed.config);
        for settings in [&mut config.client_tls, &mut config.peer_tls] {
            locate_files(settings, directory);
            // A socket pair has no source address.
            settings.check_origin = false;
        }
        listeners::check_certificates(config)?;
        listeners::check_files(config).map_err(|error| error.to_string())
    }

    fn read_proxy(&mut self, launch: &Launch) -> Result<(), String> {
        self.is_proxy = true;
        let (values, _) =
            cmdline::parse(proxy::FLAGS, &launch.arguments).map_err(|error| error.to_string())?;
        self.client = proxy::upstream_tls(&values)?;
        self.proxy_port = Some(proxy::listen_tls(&values)?)
            .filter(|port| port.has_pair() || port.trusted_ca.is_some());
        for settings in self.client.iter_mut().chain(&mut self.proxy_port) {
            locate_files(settings, &launch.directory);
        }
        if self.proxy_port.is_none() {
            self.notes.push((Outcome::Warning, "its port asks for no certificate".to_owned()));
        }
        let Some(client @ Settings { pair: Some(pair), .. }) = &self.client else { return Ok(()) };
        let name =
            tls::Connector::new(client, &[]).and_then(|_| tls::common_name(&pair.certificate));
        name.map_err(|error| error.to_string())?.map_or(Ok(()), |name| {
            Err(format!("--cert has the common name {name:?}, and must have none"))
        })
    }

    fn read_client(&mut self, launch: &Launch) -> Result<(), String> {
        let text = |flag| launch.variables.get(&client_variable(flag)).map_or("", String::as_str);
        let pair = Pair::of(text("cert"), text("key")).map_err(|error| error.to_string())?;
        let trusted_ca = Some(text("cacert")).filter(|path| !path.is_empty()).map(PathBuf::from);
        let skip_server_check =
            gotext::strconv::parse_bool(text("insecure-skip-tls-verify")) == Ok(true);
        self.client = (pair.is_some() || trusted_ca.is_some()).then(|| Settings {
            pair,
            trusted_ca,
            skip_server_check,
            ..Settings::default()
        });
        Ok(())
    }

    pub(crate) fn certificate_files(&self) -> Vec<PathBuf> {
        let mut files = Vec::from_iter(self.pem_file.clone());
        for settings in self
            .member
            .iter()
            .flat_map(|config| [&config.client_tls, &config.peer_tls])
            .chain(&self.client)
            .chain(&self.proxy_port)
        {
            files.extend(
                settings
                    .pair
                    .iter()
                    .chain(&settings.client_pair)
                    .map(|pair| pair.certificate.clone()),
            );
            files.extend(settings.trusted_ca.clone());
        }
        files
    }
}

/// Resolves relative paths in the working directory of the member or proxy.
fn locate_files(settings: &mut Settings, directory: &Path) {
    let pairs = settings
        .pair
        .iter_mut()
        .chain(&mut settings.client_pair)
        .flat_map(|pair| [&mut pair.certificate, &mut pair.key]);
    pairs
        .chain(&mut settings.trusted_ca)
        .chain(&mut settings.revoked)
        .for_each(|path| *path = directory.join(&*path));
}

/// Returns the flag of an argument or a variable.
pub(crate) fn flag_name(setting: &str) -> String {
    let name = setting.split('=').next().unwrap_or_default();
    name.trim_start_matches('-').trim_start_matches("ETCD_").to_lowercase().replace('_', "-")
}

/// Removes the settings whose values are unknown, and those that need them. URLs are valid only together.
fn drop_unknown(Launch { arguments, variables, notes, .. }: &mut Launch) {
    variables.retain(|name, _| name.starts_with("ETCD"));
    let of_variables =
        variables.iter().filter(|(_, value)| value.contains(UNKNOWN)).map(|(name, _)| name);
    let unknown: Vec<String> = arguments
        .iter()
        .filter(|word| word.contains(UNKNOWN))
        .chain(of_variables)
        .map(|setting| flag_name(setting))
        .collect();
    let is_urls = |name: &String| name.ends_with("-urls");
    let is_unknown = |name: &str| unknown.iter().any(|other| other == name);
    let is_kept = |name: String| {
        let needed = config_reader::find(&name).and_then(|flag| flag.needs);
        !(is_unknown(&name)
            || needed.is_some_and(is_unknown)
            || (is_urls(&name) && unknown.iter().any(is_urls)))
    };
    arguments.retain(|word| is_kept(flag_name(word)));
    variables.retain(|name, _| is_kept(flag_name(name)));
    for name in &unknown {
        // Without one of its files, the result would be that of other settings.
        let outcome = if name.ends_with("-file") { Outcome::Failed } else { Outcome::Unchecked };
        notes.push((outcome, format!("the value of {name:?} depends on a command or on a variable that is not in the file")));
    }
}
