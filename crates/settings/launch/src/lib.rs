//! Finds the arguments and variables that a file gives to a member or to etcdctl. The crate `config-reader` decides what they mean.
//!
//! | File | Read as by |
//! | --- | --- |
//! | a unit, with its drop-ins and environment files | `systemd` |
//! | a Pod's manifest | the kubelet |
//! | a configuration file | `--config-file` |
//! | any other, such as an environment file or a script | a `shell` |
//!
//! [`Launch`] is the content of one such file. [`Installed`] is the member of this machine, for the tools that change its data.

mod host;
mod installed;
mod settings;
mod shell;
mod supervisor;
mod systemctl;
mod systemd;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config::flag::Kind;
use config_reader::yaml::{self, Node};
use serde::Serialize;

pub use installed::{Installed, NotFound, Runs};
use settings::flag_name;
pub use settings::locate_tls_files;
use supervisor::Supervisor;
use systemctl::Loaded;
use volumes::Volumes;

/// Marks a part of a value that is known only when the member starts, such as the output of a command. No text file has it.
const UNKNOWN: char = '\0';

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
    /// The arguments of a proxy's command, until the whole file is read.
    proxy_arguments: Option<Vec<String>>,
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
    /// The member's binary, if the file names one on the host.
    program: Option<String>,
    /// The image, if it runs in a container.
    image: Option<String>,
    /// Whether another command runs before it, which may write its settings.
    has_preparation: bool,
    /// Whether it has its own `/tmp` and `/var/tmp`.
    has_private_tmp: bool,
    /// Whether the file is one of Docker Compose, which is read like a script.
    is_compose: bool,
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
    /// Commands of any programs.
    Mixed,
}

impl Launch {
    /// Reads the content of a file, and the files that it refers to.
    pub fn of_file(path: &Path, bytes: &[u8]) -> Result<Self, Error> {
        Self::read(path, bytes, None)
    }

    /// If the file is a unit, what systemd has `loaded` takes the place of its directives.
    fn read(path: &Path, bytes: &[u8], loaded: Option<&Loaded>) -> Result<Self, Error> {
        let (mut launch, text) = (Self::default(), decode(path, bytes)?);
        let root = yaml::parse(&text).ok().map(|(root, _)| root);
        let key = |name| root.as_ref().and_then(|root| field(root, name));
        if text.lines().any(|line| line.trim() == "[Service]") {
            systemd::read_unit(&mut launch, path, bytes, loaded)?;
        } else if let Some(spec) = key("spec")
            && field(spec, "containers").is_some()
        {
            launch.add_pod(spec);
        } else if CONFIG_FILE_KEYS.into_iter().any(|name| key(name).is_some()) {
            launch.arguments.push(format!("--config-file={}", path.display()));
        } else {
            launch.is_compose = key("services").is_some();
            launch.check_encoding(path, bytes);
            if text.starts_with("#!") && bytes.contains(&b'\r') {
                launch.notes.push((
                    Outcome::Failed,
                    "the script has CRLF line ends, which a shell does not read".to_owned(),
                ));
            }
            launch.note_mentions(&text);
            launch.add_script(&text);
            launch.choose_program();
            launch.compare_with_systemd(&text);
            // The package's unit passes this variable as arguments.
            let more =
                launch.variables.iter().filter(|(_, value)| value.trim_start().starts_with("--"));
            let others = more.clone().filter(|(name, _)| *name != "DAEMON_ARGS");
            launch.notes.extend(others.map(|(name, _)| {
                (
                    Outcome::Unchecked,
                    format!("whether the member gets the flags in {name}; check its unit"),
                )
            }));
            let more: Vec<_> = more.flat_map(|(_, value)| systemd::split(value)).collect();
            launch.add_words(more, Words::Mixed);
        }
        launch.choose_program();
        launch.report_lost_settings();
        Ok(launch)
    }

    /// Makes this the launch of a proxy, if the file starts one and has no arguments for a member. A proxy reads no variables.
    fn choose_program(&mut self) {
        let Some(arguments) = self.proxy_arguments.take() else { return };
        if self.arguments.is_empty() {
            (self.arguments, self.is_proxy) = (arguments, true);
            self.variables.clear();
        } else {
            self.notes.push((Outcome::Unchecked, "the proxy that it starts too".to_owned()));
        }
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
            self.proxy_arguments = Some(join_proxy_values(&words[at + 1..]));
            return;
        } else if before_start.first().is_some_and(|word| word == "gateway") {
            let reason =
                "the gateway, which passes TLS through; the members' certificates need its address";
            return self.notes.push((Outcome::Unchecked, reason.to_owned()));
        }
        let (mut words, mut is_switch) = (words.into_iter(), false);
        while let Some(word) = words.next() {
            let (name, inline) = word
                .split_once('=')
                .map_or((&*word, None), |(name, value)| (name, Some(value.to_owned())));
            let flag = name.strip_prefix("--").or(name.strip_prefix('-')).unwrap_or_default();
            let follows_switch = std::mem::replace(
                &mut is_switch,
                config_reader::find(flag).is_some_and(|known| known.kind == Kind::Bool),
            );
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
            } else if kind == Words::WithClient {
                self.arguments.push(word);
            } else if gotext::strconv::parse_bool(name).is_ok() && follows_switch {
                // A member takes it for a stray argument.
                self.arguments.push(word);
            } else if name.starts_with("--") && flag.starts_with(char::is_alphabetic) {
                self.notes.push((
                    Outcome::Warning,
                    format!("skipped {name:?}; a member would refuse that flag"),
                ));
            }
        }
    }

    /// Adds a command line. The member's binary or a shell may follow a wrapper such as `ionice` or `docker run`, whose flags do not count.
    fn add_command(&mut self, words: &[String], kind: Words) {
        let takes_value = |word: &String| {
            word.ends_with('>')
                || word.starts_with('-')
                    && config_reader::find(word.trim_start_matches('-'))
                        .is_some_and(|flag| flag.kind != Kind::Bool)
        };
        let is_program =
            |at: &usize| is_member(&words[*at]) && !words[..*at].last().is_some_and(takes_value);
        let program = (0..words.len())
            .take(1)
            .find(is_program)
            .or_else(|| (0..words.len()).rfind(is_program));
        let shell = words.windows(3).position(|next| {
            next[0].ends_with("sh") && next[1].starts_with('-') && next[1].ends_with('c')
        });
        // A script is not searched for further shells, so this ends.
        let shell = shell.filter(|_| kind == Words::Arguments && program != Some(0));
        // A container's image may run the member itself.
        let image = || words.iter().rposition(|word| is_image(word));
        if let Some(at) = program.filter(|_| shell.is_none()) {
            self.program = Some(words[at].clone());
        }
        let (program, kind) =
            if program.is_some() { (program, kind) } else { (image(), Words::Mixed) };
        let Some(at) = shell.or(program) else {
            return self.add_words(words.to_vec(), Words::Mixed);
        };
        let assignments =
            words[..at].iter().filter_map(|word| word.trim_start_matches("--env=").split_once('='));
        self.variables.extend(
            assignments
                .filter(|(name, _)| is_variable_name(name))
                .map(|(name, value)| (name.into(), value.into())),
        );
        match shell {
            Some(_) => self.add_script(&words[at + 2]),
            None => self.add_words(words[at + 1..].to_vec(), kind),
        }
    }

    fn add_script(&mut self, text: &str) {
        let (mut script, mut exported) =
            (shell::Script::new(text), Vec::from_iter(self.variables.keys().cloned()));
        let (mut is_program, mut is_in_array) = (text.starts_with("#!"), false);
        let (mut has_only_flags, mut exports_all) = (!is_program, false);
        while let Some(command) = script.next_command(&self.variables) {
            let words = command
                .inspect_err(|reason| self.notes.push((Outcome::Failed, (*reason).to_owned())))
                .unwrap_or_default();
            let name = |word: &String| word.split('=').next().unwrap_or_default().to_owned();
            let Some(first) = words.first() else { continue };
            let is_flag = first
                .strip_prefix("--")
                .is_some_and(|rest| rest.split('=').next().and_then(config_reader::find).is_some())
                && first != "--version";
            has_only_flags &= first.starts_with('-');
            if is_flag && !has_only_flags && !is_in_array {
                let cause = "the line before it is a comment, or does not end with a backslash";
                self.notes
                    .push((Outcome::Failed, format!("no command gets {:?}: {cause}", name(first))));
            } else if let ("." | "source", Some(file)) = (&**first, words.get(1)) {
                let (file, advice) = (
                    file.replace(UNKNOWN, "$"),
                    "check a copy of the script with that file pasted in",
                );
                self.notes
                    .push((Outcome::Unchecked, format!("the settings in {file:?}; {advice}")));
            } else if !words.iter().any(|word| word == "--version") {
                // `export`, or assignments before a command.
                if !["local", "readonly"].contains(&&**first)
                    && !words.iter().all(|word| word.contains('='))
                {
                    exported.extend(words.iter().map(name));
                }
                // An environment file has only assignments, perhaps with spaces around the sign.
                let program =
                    words.iter().find(|word| !word.contains('=') && !word.starts_with("ETCD_"));
                is_program |= !has_only_flags
                    && !words.contains(&"=".to_owned())
                    && program.is_some_and(|word| {
                        word != "export"
                            && !word.starts_with(['-', '['])
                            && (!first.contains('=') || word.contains("etcd"))
                    });
                exports_all |= first == "set"
                    && words.iter().any(|word| {
                        word == "allexport" || (word.starts_with('-') && word.contains('a'))
                    });
                self.add_command(&words, Words::Mixed);
            }
            is_in_array |= words.iter().any(|word| word.contains("=("));
            is_in_array &= !words.last().is_some_and(|word| word.ends_with(')'));
        }
        // A script may keep the value of a flag in a variable that the member does not get.
        let of_flags = self.arguments.iter().filter_map(|word| {
            Some(config_reader::variable(word.trim_start_matches('-').split_once('=')?.0))
        });
        for name in of_flags.filter(|name| !exported.contains(name)) {
            self.variables.remove(&name);
        }
        if is_program {
            let is_lost = |name: &&String| {
                !exports_all
                    && !exported.contains(name)
                    && name.starts_with("ETCD_")
                    && config_reader::find(&flag_name(name)).is_some()
            };
            let lost = self.variables.keys().filter(is_lost);
            self.notes.extend(lost.map(|name| {
                (Outcome::Warning, format!("{name} is not exported, so the member does not get it"))
            }));
            let reason = "which of its settings the script passes to the member, because it is not run; see `etcdctl config show`";
            self.notes.push((Outcome::Unchecked, reason.to_owned()));
        }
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
        let first = items(field(container, "command")).first().and_then(scalar);
        self.is_direct = first.is_none_or(is_member);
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
        self.add_command(
            &Vec::from_iter(command(container).map(|word| expand(word, &self.variables))),
            Words::Arguments,
        );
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
        self.notes.push((Outcome::Failed, reason));
    }

    /// Warns where a file that a shell has read would mean something else in `EnvironmentFile=`.
    fn compare_with_systemd(&mut self, text: &str) {
        if !text.starts_with("#!")
            && text.lines().any(|line| {
                line.trim_start()
                    .strip_prefix("export ")
                    .is_some_and(|rest| !rest.starts_with("ETCDCTL_"))
            })
        {
            self.notes.push((
                Outcome::Unchecked,
                "whether a shell reads this file: systemd ignores the lines with export".to_owned(),
            ));
        }
        for (name, value) in systemd::environment(text)
            .into_iter()
            .filter(|(name, _)| name.starts_with("ETCD_") && !text.starts_with("#!"))
        {
            if self.variables.get(&name).is_some_and(|own| *own != value) {
                let reason = format!(
                    "read {name} as a shell does. systemd keeps spaces, comments and $ in a value; to check that, pass the unit"
                );
                self.notes.push((Outcome::Warning, reason));
            }
        }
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

fn is_member(program: &str) -> bool {
    !program.contains(['=', ':', ' '])
        && Path::new(program).file_name().is_some_and(|name| name == "etcd")
}

fn is_image(word: &str) -> bool {
    word.contains("etcd:") && !word.contains(":/") && !word.contains('=') && word.contains('/')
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
    fn flags_after_a_broken_continuation_line_fail() {
        for gap in ["\\\n# --name a \\\n", "\n", "\\ \n", "\\\r\n", "\\\n"] {
            let text = format!("#!/bin/sh\nexec etcd {gap} --client-cert-auth\n");
            let notes = Launch::of_file(Path::new("file"), text.as_bytes()).unwrap().notes;
            assert_eq!(
                notes.iter().any(|(outcome, _)| *outcome == Outcome::Failed),
                gap != "\\\n",
                "{text:?}"
            );
        }
    }

    #[test]
    fn settings_that_do_not_reach_the_member_are_reported() {
        for (text, expected) in [
            ("[Service]\nExecStart=/usr/bin/etcd\n --client-cert-auth\n", Outcome::Failed),
            ("[Service]\n[Install]\nEnvironment=ETCD_CLIENT_CERT_AUTH=true\n", Outcome::Failed),
            ("[Service]\nExecStart=/opt/wrapper\n", Outcome::Unchecked),
            ("DAEMON_ARGS='--name a'\n--client-cert-auth\n", Outcome::Failed),
            ("[Service]\nEnvironment=A=--name=a --client-cert-auth\n", Outcome::Failed),
            ("[Service]\nEnvironment=A=--client-cert-auth\nExecStart=etcd $B\n", Outcome::Warning),
            (
                "[Service]\nEnvironment='A=--name=a --client-crl-file=f'\nExecStart=etcd ${A}\n",
                Outcome::Warning,
            ),
            ("DAEMON_OPTS=--client-cert-auth\n", Outcome::Unchecked),
            ("#!/bin/sh\n${BIN:-etcd}\n --client-cert-auth\n", Outcome::Failed),
            ("#!/bin/sh\nETCD_CLIENT_CERT_AUTH=true\netcd\n", Outcome::Warning),
            (
                "#!/bin/bash\nargs=(\n --name a\n)\nETCD_CLIENT_CERT_AUTH=true etcd ${args[@]}\n",
                Outcome::Unchecked,
            ),
        ] {
            assert_eq!(
                Launch::of_file(Path::new("file"), text.as_bytes()).unwrap().notes[0].0,
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn member_is_found_behind_wrappers_sidecars_and_comments() {
        for text in [
            "[Service]\nExecStart=/usr/bin/ionice -c 2 /usr/bin/etcd --name etcd",
            "[Service]\nExecStart=/usr/bin/docker run --name other -v /d:/var/lib/etcd quay.io/coreos/etcd:v3.5.9 etcd --name etcd",
            "[Service]\nExecStart=/usr/bin/docker run --name other quay.io/coreos/etcd:v3.5.9 --name etcd",
            "[Service]\nExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd --name=\\\"etcd\\\"\"",
            "spec:\n  containers:\n  - command: [sleep]\n  - command: [etcd, --name=etcd]",
            "#!/bin/sh\nETCD_NAME=etcd\netcd --version\nexec etcd --name=$ETCD_NAME",
            "nohup etcd --name etcd >> /var/log/etcd",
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
