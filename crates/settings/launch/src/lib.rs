//! Finds the arguments and variables that a file gives to a member or to etcdctl. The crate `config-reader` decides what they mean.
//!
//! | File | Read as by |
//! | --- | --- |
//! | a unit, with its drop-ins and environment files | `systemd` |
//! | a Pod's manifest | the kubelet |
//! | a configuration file | `--config-file` |
//! | an [environment file](EnvironmentFile) | systemd and a shell, where they agree |
//!
//! A script and the command of a container runtime are not read: only running them would show which settings and paths the member gets.
//!
//! [`Launch`] is the content of one such file. [`Installed`] is the member of this machine, for the tools that change its data.

mod command;
mod environment_file;
mod host;
mod installed;
mod settings;
mod supervisor;
mod systemctl;
mod systemd;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config::flag::Kind;
use config_reader::yaml::{self, Node};
use serde::Serialize;

use command::{is_member, member_words};
pub use environment_file::EnvironmentFile;
use host::Host;
pub use installed::{Installed, NotFound, Runs};
use settings::flag_name;
pub use settings::locate_tls_files;
use supervisor::Supervisor;
use volumes::Volumes;

/// Marks a part of a value that is known only when the member starts, such as the output of a command. No text file has it.
const UNKNOWN: char = '\0';

/// Follows the name of a setting whose value has [`UNKNOWN`].
const UNCERTAIN: &str =
    "has a variable, a command, a comment or a backslash whose effect is not certain";

const ADVICE: &str = "Write the member's settings as ETCD_ variables into a file, with the host's paths and not a container's, and pass \
    that instead; the commands that work in place take it as --settings";

/// The global flags of etcdctl that take a value, and those that do not.
const CLIENT_FLAGS: [&str; 11] = [
    "cacert",
    "cert",
    "key",
    "endpoints",
    "user",
    "password",
    "dial-timeout",
    "command-timeout",
    "keepalive-time",
    "keepalive-timeout",
    "write-out",
];
const CLIENT_SWITCHES: [&str; 4] =
    ["insecure-skip-tls-verify", "insecure-transport", "insecure-discovery", "debug"];

/// Variables that refer to each other could otherwise double in size with each line.
const WORD_BYTES_MAX: usize = 64 << 10;

/// A YAML file with one of these keys is a configuration file.
const CONFIG_FILE_KEYS: [&str; 4] =
    ["client-transport-security", "peer-transport-security", "data-dir", "listen-peer-urls"];

/// An environment.
pub type Variables = BTreeMap<String, String>;

/// A file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{action} {path}: {}{}", gotext::system_error(source), advice(source))]
pub struct Error {
    action: &'static str,
    path: String,
    source: std::io::Error,
}

/// Settings can have secrets, so the packages close them to other users.
fn advice(error: &std::io::Error) -> &'static str {
    if error.kind() == std::io::ErrorKind::PermissionDenied {
        "; run this command as root, or as the user that the file is for"
    } else {
        ""
    }
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Error + use<> {
    let path = path.display().to_string();
    move |source| Error { action, path: path.clone(), source }
}

/// The result of one check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// It works.
    Ok,
    /// It works now, but needs attention.
    Warning,
    /// The arguments are not enough to tell.
    Unchecked,
    /// It does not work.
    Failed,
}

/// How a member or a client is started.
#[derive(Debug, Default)]
pub struct Launch {
    /// The member's arguments. Each flag that it knows has the form `--name=value`.
    pub arguments: Vec<String>,
    /// Whether the arguments are those of a proxy instead.
    pub is_proxy: bool,
    /// The environment. The flags of etcdctl are here too, as their variables.
    pub variables: Variables,
    /// The working directory; empty for that of this process.
    pub directory: PathBuf,
    /// The name or the ID of the user that it runs as.
    user: Option<String>,
    supervisor: Supervisor,
    /// The last environment file of a unit, which overrides the others.
    environment_file: Option<PathBuf>,
    /// Whether a unit or a pod runs the member's binary without a wrapper.
    is_direct: bool,
    /// The command of a unit or a pod that runs another program instead.
    other_command: Vec<String>,
    /// The first reason why the member's settings cannot be known. It is among the notes too.
    unreadable: Option<String>,
    /// Whether its unit has changed since systemd loaded it.
    needs_reload: bool,
    /// The member's binary, if the file names one on the host.
    program: Option<String>,
    /// The image, if it runs in a container.
    image: Option<String>,
    /// Whether another command runs before it, which may write its settings.
    has_preparation: bool,
    /// Whether it has its own `/tmp` and `/var/tmp`.
    has_private_tmp: bool,
    /// The volumes, if it runs in a container.
    volumes: Option<Volumes>,
    /// The flags of access control that its files name outside of comments, as flags or as variables.
    mentioned: BTreeSet<String>,
    /// Findings about the file itself.
    pub notes: Vec<(Outcome, String)>,
}

/// The kind of a list of words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Words {
    /// The arguments of a member, which refuses unknown ones.
    Arguments,
    /// The same, and flags of etcdctl.
    WithClient,
}

impl Launch {
    /// Reads the content of a file, and the files that it refers to.
    pub fn of_file(path: &Path, bytes: &[u8]) -> Result<Self, Error> {
        Self::read(&Host::this(), path, bytes)
    }

    fn read(host: &Host, path: &Path, bytes: &[u8]) -> Result<Self, Error> {
        let (mut launch, text) = (Self::default(), decode(path, bytes)?);
        let root = yaml::parse(&text).ok().map(|(root, _)| root);
        let key = |name| root.as_ref().and_then(|root| field(root, name));
        if text.lines().any(|line| line.trim() == "[Service]") {
            launch.check_encoding(path, bytes);
            systemd::read_unit(&mut launch, host, path, &text)?;
        } else if let Some(spec) = key("spec")
            && field(spec, "containers").is_some()
        {
            launch.add_pod(spec);
        } else if CONFIG_FILE_KEYS.into_iter().any(|name| key(name).is_some()) {
            launch.arguments.push(format!("--config-file={}", path.display()));
        } else {
            launch.check_encoding(path, bytes);
            launch.add_environment_file(&EnvironmentFile::parse(&text));
        }
        launch.report_lost_settings();
        Ok(launch)
    }

    /// Adds an environment file without its unit.
    fn add_environment_file(&mut self, file: &EnvironmentFile) {
        if let Some(line) = file.foreign_line() {
            let reason = format!(
                "line {line} is not NAME=VALUE, and the file is no unit, manifest or configuration file. Scripts and files of Docker \
                 Compose are not read. {ADVICE}"
            );
            return self.give_up(Outcome::Failed, reason);
        }
        if let Some(cause) = file.unclear() {
            self.give_up(Outcome::Failed, cause.to_owned());
        }
        if file.exports_settings() {
            let reason = "whether a shell reads this file: systemd ignores the lines with export";
            self.notes.push((Outcome::Unchecked, reason.to_owned()));
        }
        self.note_mentions(file.text());
        self.add_variables(file);
    }

    /// Adds the variables of an environment file, and the flags that they hold.
    pub fn add_variables(&mut self, file: &EnvironmentFile) {
        self.variables = file.for_any_reader();
        let mut flags = Vec::new();
        for (name, value) in self.variables.clone() {
            // The package's unit passes this variable as arguments.
            if name != "DAEMON_ARGS" {
                if !value.trim_start_matches([UNKNOWN, ' ']).starts_with("--") {
                    continue;
                }
                let reason = format!("whether the member gets the flags in {name}; check its unit");
                self.notes.push((Outcome::Unchecked, reason));
            }
            if value.contains(UNKNOWN) {
                self.give_up(Outcome::Unchecked, format!("{name} {UNCERTAIN}. {ADVICE}"));
            } else {
                flags.extend(systemd::split(&value));
            }
        }
        self.add_words(flags, Words::Arguments);
    }

    /// Records that the member's settings cannot be known. No command changes such a member's data.
    fn give_up(&mut self, outcome: Outcome, reason: String) {
        self.unreadable.get_or_insert_with(|| reason.clone());
        self.notes.push((outcome, reason));
    }

    fn note_mentions(&mut self, text: &str) {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let words =
            lines.flat_map(|line| line.split(|next| !is_name_character(next) && next != '-'));
        let is_access_control = |flag: &String| {
            config_reader::find(flag).is_some()
                && ["crl", "-ca-", "cert-", "tls-", "cipher-"]
                    .iter()
                    .any(|part| flag.contains(part))
        };
        self.mentioned.extend(
            words
                .filter(|word| word.starts_with('-') || word.starts_with("ETCD_"))
                .map(flag_name)
                .filter(is_access_control),
        );
    }

    /// There are many ways to lose a setting on its way to the member, so this compares only the text with the result.
    fn report_lost_settings(&mut self) {
        let variables = self
            .variables
            .keys()
            .filter(|name| **name == config_reader::variable(&flag_name(name)));
        let given = self.arguments.iter().chain(variables).map(|word| flag_name(word)).collect();
        for flag in self.mentioned.difference(&given) {
            let reason = format!(
                "its files mention --{flag}, but it was not found in the member's arguments or environment"
            );
            self.notes.push((Outcome::Warning, reason));
        }
    }

    /// Adds flags, and the assignments among them.
    pub fn add_words(&mut self, words: Vec<String>, kind: Words) {
        let before_start = &words[..words.iter().rposition(|word| word == "start").unwrap_or(0)];
        if let Some(at) = before_start
            .iter()
            .position(|word| word == "grpc-proxy")
            .filter(|_| kind != Words::WithClient)
        {
            self.arguments = join_proxy_values(&words[at + 1..]);
            self.is_proxy = true;
            // A proxy reads no variables.
            self.variables.clear();
            return;
        } else if before_start.first().is_some_and(|word| word == "gateway") {
            let reason =
                "the gateway, which passes TLS through; the members' certificates need its address";
            return self.notes.push((Outcome::Unchecked, reason.to_owned()));
        }
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let (name, inline) = word
                .split_once('=')
                .map_or((&*word, None), |(name, value)| (name, Some(value.to_owned())));
            let flag = name.strip_prefix("--").or(name.strip_prefix('-')).unwrap_or_default();
            let mut value = |is_switch: bool| {
                inline
                    .clone()
                    .or_else(|| if is_switch { Some("true".to_owned()) } else { words.next() })
            };
            if let Some(known) = config_reader::find(flag) {
                self.arguments.push(
                    value(known.kind == Kind::Bool)
                        .map_or_else(|| word.clone(), |value| format!("--{flag}={value}")),
                );
            } else if kind == Words::Arguments {
                self.arguments.push(word);
            } else if CLIENT_FLAGS.contains(&flag) || CLIENT_SWITCHES.contains(&flag) {
                self.variables.insert(
                    client_variable(flag),
                    value(CLIENT_SWITCHES.contains(&flag)).unwrap_or_default(),
                );
            } else if let Some(value) = inline.filter(|_| is_variable_name(name)) {
                self.variables.insert(name.to_owned(), value);
            } else {
                self.arguments.push(word);
            }
        }
    }

    /// Adds the command of a unit or a pod.
    fn add_command(&mut self, words: &[String]) {
        let Some(mut arguments) = member_words(words) else {
            let program = words.first().map_or("", String::as_str);
            let reason = format!(
                "it runs {program:?} and not etcd itself. Scripts and the commands of container runtimes are not read. {ADVICE}"
            );
            self.other_command = words.to_vec();
            return self.give_up(Outcome::Unchecked, reason);
        };
        self.is_direct = true;
        self.program = Some(arguments.remove(0));
        self.add_words(arguments, Words::Arguments);
    }

    fn add_pod(&mut self, spec: &Node) {
        self.supervisor = Supervisor::Kubelet;
        let containers = items(field(spec, "containers"));
        let is_etcd = |container: &&Node| {
            field(container, "name").and_then(scalar) == Some("etcd")
                || command(container).any(is_member)
        };
        let Some(container) = containers.iter().find(is_etcd).or(containers.first()) else {
            return;
        };
        command(container).for_each(|word| self.note_mentions(word));
        self.add_container(container);
        self.program = None;
        self.image = field(container, "image").and_then(scalar).map(str::to_owned);
        self.volumes = Some(Volumes::of_pod(spec, container));
        let user = |node| scalar(field(field(node, "securityContext")?, "runAsUser")?);
        self.user = user(container).or(user(spec)).map(str::to_owned);
    }

    fn add_container(&mut self, container: &Node) {
        let expand = |text: &str, variables: &Variables| {
            let mut parts = text.split("$(");
            let first = parts.next().unwrap_or_default().to_owned();
            parts.fold(first, |word, part| {
                match part
                    .split_once(')')
                    .and_then(|(name, rest)| Some((variables.get(name)?, rest)))
                {
                    Some((value, rest)) if word.len() + value.len() < WORD_BYTES_MAX => {
                        word + value + rest
                    }
                    Some(_) | None => word + &format!("{UNKNOWN}$({part}"),
                }
            })
        };
        for variable in items(field(container, "env")) {
            let [Some(name), value] =
                ["name", "value"].map(|key| field(variable, key).and_then(scalar))
            else {
                continue;
            };
            let value = value.map_or(UNKNOWN.into(), |value| expand(value, &self.variables));
            self.variables.insert(name.to_owned(), value);
        }
        if field(container, "envFrom").is_some() {
            self.notes.push((Outcome::Unchecked, "the variables of envFrom".to_owned()));
        }
        let mut words =
            Vec::from_iter(command(container).map(|word| expand(word, &self.variables)));
        // Without a command, the image runs the member.
        if field(container, "command").is_none()
            && words.first().is_none_or(|word| word.starts_with('-'))
        {
            words.insert(0, "etcd".to_owned());
        }
        self.add_command(&words);
    }

    /// The member does not read an environment file itself, so it is not enough that this program can decode it.
    fn check_encoding(&mut self, path: &Path, bytes: &[u8]) {
        let cause = match std::str::from_utf8(bytes) {
            _ if bytes.contains(&0) => "is in UTF-16",
            Ok(text)
                if text
                    .split(textfile::BOM)
                    .skip(1)
                    .any(|rest| rest.starts_with(char::is_alphabetic)) =>
            {
                "has a BOM before a setting"
            }
            Ok(_) | Err(_) => return,
        };
        let reason = format!(
            "{} {cause}, which systemd and shells do not read; save it as plain UTF-8",
            path.display()
        );
        self.give_up(Outcome::Failed, reason);
    }
}

/// Gives each flag of the gRPC proxy that takes a value the form `--name=value`.
fn join_proxy_values(words: &[String]) -> Vec<String> {
    let (mut words, mut joined) = (words.iter(), Vec::new());
    while let Some(word) = words.next() {
        let flag = config_reader::proxy::FLAGS.iter().find(|flag| flag.is_named_by(word));
        let value = flag.filter(|flag| flag.kind != cmdline::Kind::Bool).and_then(|_| words.next());
        joined.push(value.map_or_else(|| word.clone(), |value| format!("{word}={value}")));
    }
    joined
}

fn command(container: &Node) -> impl Iterator<Item = &str> {
    ["command", "args"].into_iter().flat_map(|key| items(field(container, key))).filter_map(scalar)
}

/// Returns the variable for a flag of etcdctl.
pub fn client_variable(flag: &str) -> String {
    config_reader::variable(flag).replacen("ETCD_", "ETCDCTL_", 1)
}

/// Unlike a member, systemd and shells accept comments in any 8-bit encoding.
fn decode(path: &Path, bytes: &[u8]) -> Result<String, Error> {
    let text = textfile::decode(bytes).or_else(|cause| {
        textfile::decode(String::from_utf8_lossy(bytes).as_bytes()).or(Err(cause))
    });
    text.map_err(|cause| io_error("read", path)(std::io::Error::other(cause)))
}

fn is_variable_name(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(is_name_character)
        && !name.starts_with(|first: char| first.is_ascii_digit())
}

fn is_name_character(character: char) -> bool {
    character == '_' || character.is_ascii_alphanumeric()
}

fn field<'a>(node: &'a Node, key: &str) -> Option<&'a Node> {
    let Node::Mapping(entries) = node else { return None };
    entries.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
}

fn items(node: Option<&Node>) -> &[Node] {
    if let Some(Node::Sequence(items)) = node { items } else { &[] }
}

fn scalar(node: &Node) -> Option<&str> {
    if let Node::Scalar { text, .. } = node { Some(text) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_closed_file_asks_for_another_user() {
        let text =
            |kind: std::io::ErrorKind| io_error("read", Path::new("f"))(kind.into()).to_string();
        assert!(text(std::io::ErrorKind::PermissionDenied).contains("run this command as root"));
        assert!(!text(std::io::ErrorKind::NotFound).contains("root"));
    }

    #[test]
    fn variables_of_a_pod_expand_up_to_a_limit() {
        let pod = "spec:\n  containers:\n  - command: [etcd, '--name=$(A)-1']\n    env:\n    - {name: A, value: a}\n";
        let argument = |doublings| {
            let text = pod.to_owned() + &"    - {name: A, value: '$(A)$(A)'}\n".repeat(doublings);
            Launch::of_file(Path::new("file"), text.as_bytes()).unwrap().arguments.remove(0)
        };
        assert_eq!(argument(1), "--name=aa-1");
        assert!(argument(20).len() < WORD_BYTES_MAX && argument(20).contains(UNKNOWN));
    }

    #[test]
    fn settings_that_do_not_reach_the_member_are_reported() {
        for (text, expected) in [
            ("[Service]\nExecStart=/usr/bin/etcd\n --client-cert-auth\n", Outcome::Failed),
            ("[Service]\n[Install]\nEnvironment=ETCD_CLIENT_CERT_AUTH=true\n", Outcome::Failed),
            ("[Service]\nExecStart=/opt/wrapper\n", Outcome::Unchecked),
            ("[Service]\nExecStart=/opt/etcd\n# a \\\nEnvironment=ETCD_NAME=a\n", Outcome::Failed),
            ("DAEMON_ARGS='--name a'\n--client-cert-auth\n", Outcome::Failed),
            ("[Service]\nEnvironment=A=--name=a --client-cert-auth\n", Outcome::Failed),
            ("[Service]\nEnvironment=A=--client-cert-auth\nExecStart=etcd $B\n", Outcome::Warning),
            (
                "[Service]\nEnvironment='A=--name=a --client-crl-file=f'\nExecStart=etcd ${A}\n",
                Outcome::Warning,
            ),
            ("DAEMON_OPTS=--client-cert-auth\n", Outcome::Unchecked),
            ("#!/bin/sh\nETCD_CLIENT_CERT_AUTH=true\netcd\n", Outcome::Failed),
        ] {
            assert_eq!(
                Launch::of_file(Path::new("file"), text.as_bytes()).unwrap().notes[0].0,
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn member_is_found_behind_plain_wrappers_sidecars_and_comments() {
        for text in [
            "[Service]\nExecStart=/usr/bin/ionice -c 2 /usr/bin/etcd --name etcd",
            "[Service]\nExecStart=/usr/bin/etcd \\\n# --name old \\\n --name etcd",
            "spec:\n  containers:\n  - args: [--name=etcd]",
            "[Service]\nExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd --name=\\\"etcd\\\"\"",
            "spec:\n  containers:\n  - command: [sleep]\n  - command: [etcd, --name=etcd]",
            "; don't edit\n;ETCD_NAME=old\nDAEMON_ARGS='--name etcd'",
        ] {
            let launch = Launch::of_file(Path::new("file"), text.as_bytes()).unwrap();
            assert_eq!(launch.arguments, ["--name=etcd"], "{text}");
            assert!(
                launch.notes.iter().all(|(outcome, _)| *outcome == Outcome::Unchecked)
                    && !launch.variables.contains_key("ETCD_NAME"),
                "{launch:?}"
            );
        }
    }
}
