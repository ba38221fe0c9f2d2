//! Reads a service unit by the rules of `systemd.exec(5)` and `systemd.service(5)`, from its files or as systemd has [loaded](Loaded) it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use super::{Launch, UNKNOWN, Variables, Words, decode, is_member, is_variable_name};
use crate::shell::Script;
use crate::systemctl::{self, Loaded};
use crate::{Error, Outcome, Supervisor, Volumes, io_error};

/// The directories of system units. A drop-in in a later one hides those of the same name.
pub(super) const UNIT_DIRS: [&str; 5] = [
    "/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/usr/local/lib/systemd/system",
    "/run/systemd/system",
    "/etc/systemd/system",
];

/// Directives that change which files or variables the member sees.
const NOT_FOLLOWED: [&str; 6] = [
    "RootDirectory",
    "RootImage",
    "BindPaths",
    "BindReadOnlyPaths",
    "PassEnvironment",
    "TemporaryFileSystem",
];

/// The variables that systemd sets for a service, besides those for the directories that it creates.
const SET_BY_SYSTEMD: [&str; 5] = ["HOME", "USER", "LOGNAME", "SHELL", "INVOCATION_ID"];

/// These run the program that they are given on the host.
const WRAPPERS: [&str; 8] = ["bash", "sh", "env", "nice", "ionice", "chrt", "taskset", "numactl"];

/// Begins the note on the service's user, which does not concern the settings themselves.
pub(super) const USER_NOTE: &str = "whether the user";

pub(super) fn read_unit(
    launch: &mut Launch,
    path: &Path,
    bytes: &[u8],
    loaded: Option<&Loaded>,
) -> Result<(), Error> {
    launch.supervisor = Supervisor::Systemd;
    let mut service = Service::default();
    launch.check_encoding(path, bytes);
    service.add(&decode(path, bytes)?, launch);
    for drop_in in drop_ins(path)? {
        service.add(&read(launch, &drop_in)?, launch);
    }
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    launch.has_preparation = service.0.contains_key("ExecStartPre");
    if let Some(loaded) = loaded {
        service = service.as_loaded(loaded, &name);
    }
    let values =
        |key| service.0.get(key).into_iter().flatten().map(|value| with_specifiers(value, &name));
    for word in values("Environment").flat_map(|line| split(&line)) {
        match word.split_once('=').filter(|(name, _)| is_variable_name(name)) {
            Some((name, value)) => drop(launch.variables.insert(name.to_owned(), value.to_owned())),
            None => launch.notes.push((
                if word.starts_with('-') { Outcome::Failed } else { Outcome::Warning },
                "systemd ignores a word in Environment=; quote each assignment that has spaces"
                    .to_owned(),
            )),
        }
    }
    // The files override `Environment=`, whatever their order.
    for file in values("EnvironmentFile") {
        read_environment_file(launch, &file)?;
    }
    for word in values("UnsetEnvironment").flat_map(|line| split(&line)) {
        launch.variables.retain(|name, value| *name != word && format!("{name}={value}") != word);
    }
    for key in NOT_FOLLOWED.into_iter().filter(|key| service.0.contains_key(*key)) {
        launch.notes.push((Outcome::Unchecked, format!("the effect of {key}=")));
    }
    let is_on = |key| {
        values(key).next_back().is_some_and(|value| !["no", "false", "off", "0"].contains(&&*value))
    };
    launch.has_private_tmp = is_on("PrivateTmp") || is_on("DynamicUser");
    if let Some(user) = values("User").next_back() {
        launch.notes.push((
            Outcome::Unchecked,
            format!(
                "{USER_NOTE} {user:?} can read the files, unless you run this command as that user"
            ),
        ));
        // A dynamic user exists only while the service runs, and systemd gives it the files.
        if !is_on("DynamicUser") {
            launch.user = Some(user);
        }
    }
    launch.directory = values("WorkingDirectory")
        .next_back()
        .map_or("/".into(), |dir| dir.trim_start_matches('-').into());
    if values("ExecStart").count() > 1 && values("Type").next_back().as_deref() != Some("oneshot") {
        launch.notes.push((
            Outcome::Failed,
            "systemd refuses a second ExecStart=; put an empty ExecStart= before it".to_owned(),
        ));
    }
    if let Some(line) = values("ExecStart").next_back() {
        read_exec_start(launch, &line);
    }
    if values("RootDirectory").chain(values("RootImage")).next().is_some() {
        launch.program = None;
    }
    Ok(())
}

/// Reads a value of `EnvironmentFile=`.
fn read_environment_file(launch: &mut Launch, file: &str) -> Result<(), Error> {
    if file.contains(['*', '?', '[', UNKNOWN]) {
        launch.notes.push((
            Outcome::Unchecked,
            "an EnvironmentFile= with a wildcard or a specifier".to_owned(),
        ));
        return Ok(());
    }
    match read(launch, file.trim_start_matches('-').as_ref()) {
        Err(Error { source, .. })
            if file.starts_with('-') && source.kind() == ErrorKind::NotFound =>
        {
            if file.starts_with("-/run/") {
                let reason = format!("EnvironmentFile={file}, which a start may create");
                launch.notes.push((Outcome::Unchecked, reason));
            }
        }
        text => {
            let text = text?;
            launch.note_mentions(&text);
            if text.lines().any(|line| line.trim_start().starts_with("export ETCD_")) {
                launch.notes.push((
                    Outcome::Warning,
                    format!("systemd ignores the lines with export in EnvironmentFile={file}"),
                ));
            }
            let variables = environment(&text);
            for line in text
                .lines()
                .map(str::trim)
                .filter(|line| line.starts_with("--") || line.starts_with("ETCD_"))
            {
                let key = line.split([' ', '=', '"', '\'', '\\']).next().unwrap_or_default();
                if !variables.iter().any(|(name, value)| name == key || value.contains(key)) {
                    note_ignored(launch, line, "it is no assignment");
                }
            }
            launch.variables.extend(variables);
            launch.environment_file = Some(file.trim_start_matches('-').into());
        }
    }
    Ok(())
}

/// Reads the command of `ExecStart=`. All variables must be known by now.
fn read_exec_start(launch: &mut Launch, line: &str) {
    let unused = launch.variables.iter().filter(|(name, value)| {
        value.trim_start().starts_with("--")
            && !line.split(|next| !super::is_name_character(next)).any(|word| word == *name)
    });
    launch.notes.extend(unused.map(|(name, _)| {
        (Outcome::Warning, format!("ExecStart= does not use the flags in {name}"))
    }));
    let mut words = command(line, &launch.variables);
    let mut kind = Words::Arguments;
    if let Some(inner) = plain_shell_command(&words, &launch.variables) {
        (words, kind) = (inner, Words::Mixed);
    }
    let program = words.iter().find(|word| kind == Words::Arguments || !word.contains('='));
    launch.is_direct = program.is_some_and(|program| is_member(program));
    if let Some(program) = program.filter(|program| !launch.is_direct || is_script(program)) {
        launch.notes.push((
            Outcome::Unchecked,
            format!("which settings {program:?} passes to the member; see `etcdctl config show`"),
        ));
    }
    launch.volumes = Volumes::of_command(&words);
    launch.add_command(&words, kind);
    let is_wrapper =
        |program: &String| WRAPPERS.iter().any(|name| Path::new(program).ends_with(name));
    if launch.volumes.is_some() {
        launch.image = words.iter().rfind(|word| super::is_image(word)).cloned();
    }
    if !launch.is_direct && !words.first().is_some_and(is_wrapper) {
        launch.program = None;
    }
}

/// Returns the words of `sh -c SCRIPT` if the script only sets variables and runs the member's binary, as in Fedora's unit.
fn plain_shell_command(words: &[String], variables: &Variables) -> Option<Vec<String>> {
    let [shell, flag, text] = words else { return None };
    if !["sh", "bash"].iter().any(|name| Path::new(shell).ends_with(name)) || flag != "-c" {
        return None;
    }
    let mut script = Script::new(text.trim());
    let mut inner = script.next_command(variables)?.ok()?;
    inner.retain(|word| word != "exec");
    let at = inner.iter().position(|word| !word.contains('='))?;
    // A shell also replaces `~` and wildcards.
    let is_literal = |word: &String| !word.contains([UNKNOWN, '~', '*']);
    let is_plain =
        inner[at].starts_with('/') && is_member(&inner[at]) && inner[at..].iter().all(is_literal);
    (is_plain && script.next_command(variables).is_none()).then_some(inner)
}

/// A script may have the name `etcd` too.
fn is_script(program: &str) -> bool {
    let mut start = [0; 2];
    let read = File::open(program).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == *b"#!"
}

/// Names only the line's first word, because its value may be a secret.
fn note_ignored(launch: &mut Launch, line: &str, cause: &str) {
    let key = line.split([' ', '=']).next().unwrap_or_default();
    launch.notes.push((Outcome::Failed, format!("systemd ignores the line with {key:?}: {cause}")));
}

fn read(launch: &mut Launch, path: &Path) -> Result<String, Error> {
    let bytes = textfile::read_bytes(path, textfile::BYTES_MAX).map_err(io_error("read", path))?;
    launch.check_encoding(path, &bytes);
    decode(path, &bytes)
}

/// Returns the drop-ins of a unit in their order. An installed unit has them in all unit directories.
fn drop_ins(unit: &Path) -> Result<Vec<PathBuf>, Error> {
    let unit = std::path::absolute(unit).map_err(io_error("open", unit))?;
    let (Some(parent), Some(name)) = (unit.parent(), unit.file_name()) else {
        return Ok(Vec::new());
    };
    let dirs = if UNIT_DIRS.iter().any(|dir| parent.starts_with(dir)) {
        UNIT_DIRS.map(Path::new).to_vec()
    } else {
        vec![parent]
    };
    let mut by_name = BTreeMap::new();
    // Drop-ins of all services and of the unit's template apply too.
    let name = name.to_string_lossy();
    let template = name.split_once('@').map(|(prefix, _)| format!("{prefix}@.service"));
    let names = Vec::from_iter(["service"].into_iter().chain(template.as_deref()).chain([&*name]));
    for dir in dirs
        .iter()
        .flat_map(|dir| names.iter().map(|name| dir.join(format!("{name}.d"))))
        .filter(|dir| dir.is_dir())
    {
        for entry in dir.read_dir().map_err(io_error("list", &dir))? {
            let entry = entry.map_err(io_error("list", &dir))?;
            by_name.insert(entry.file_name(), entry.path());
        }
    }
    Ok(by_name
        .into_values()
        .filter(|path| path.extension().is_some_and(|end| end == "conf"))
        .collect())
}

/// The values of each directive of `[Service]`.
#[derive(Default)]
struct Service(BTreeMap<String, Vec<String>>);

impl Service {
    /// Returns the directives that systemd has loaded. `self` is from the files of the unit `name`.
    fn as_loaded(&self, loaded: &Loaded, name: &str) -> Self {
        let mut service = Self::default();
        let mut add = |key: &str, value: &str| {
            service.0.entry(key.to_owned()).or_default().push(value.replace('%', "%%"));
        };
        for key in systemctl::PLAIN.into_iter().chain(["Environment"]) {
            loaded.values(key).for_each(|value| add(key, value));
        }
        loaded.environment_files().for_each(|file| add("EnvironmentFile", &file));
        loaded.working_directory().inspect(|dir| add("WorkingDirectory", dir));
        if let Some((program, arguments)) = loaded.command() {
            // Only the file shows which spaces are inside a word.
            let own = self.0.get("ExecStart").and_then(|lines| lines.last());
            let own = own.map(|line| with_specifiers(line, name)).unwrap_or_default();
            let (prefixes, words) = split_command(&own);
            let is_same = words.split_first().is_some_and(|(first, rest)| {
                Path::new(program).ends_with(first) && rest.join(" ") == arguments
            });
            let escaped = arguments.replace('\\', "\\\\").replace('"', "\\\"").replace('\'', "\\'");
            let no_variables = if prefixes.contains(':') { ":" } else { "" };
            add(
                "ExecStart",
                &if is_same { own } else { format!("{no_variables}{program} {escaped}") },
            );
        }
        service
    }

    fn add(&mut self, text: &str, launch: &mut Launch) {
        launch.note_mentions(text);
        // A comment does not end a continued line.
        let lines: String = text
            .split_inclusive('\n')
            .filter(|line| !line.trim_start().starts_with(['#', ';']))
            .collect();
        let mut is_service = false;
        for line in lines.replace("\\\n", " ").lines().map(str::trim) {
            let has_setting = |starts: &[&str]| starts.iter().any(|start| line.starts_with(start));
            match line.split_once('=').filter(|_| is_service) {
                _ if line.starts_with('[') => is_service = line == "[Service]",
                _ if has_setting(&["-", "\"", "ETCD_"]) => {
                    note_ignored(launch, line, "the line before it may lack a backslash")
                }
                None if has_setting(&["Environment", "ExecStart"]) => {
                    note_ignored(launch, line, "it is no assignment in [Service]")
                }
                Some((key, _))
                    if key.to_lowercase().starts_with("env")
                        && !["Environment", "EnvironmentFile"].contains(&key.trim()) =>
                {
                    note_ignored(launch, line, "it is misspelt")
                }
                Some((key, "")) => drop(self.0.remove(key.trim())),
                Some((key, value)) => {
                    self.0.entry(key.trim().to_owned()).or_default().push(value.trim().to_owned())
                }
                None => {}
            }
        }
    }
}

/// `unit` is the unit's name without its suffix.
fn with_specifiers(text: &str, unit: &str) -> String {
    let (prefix, instance) = unit.split_once('@').unwrap_or((unit, ""));
    let host = || {
        std::fs::read_to_string("/proc/sys/kernel/hostname")
            .map_or(UNKNOWN.into(), |name| name.trim().to_owned())
    };
    let (mut result, mut characters) = (String::new(), text.chars().peekable());
    while let Some(character) = characters.next() {
        match characters
            .next_if(|next| character == '%' && (next.is_ascii_alphabetic() || *next == '%'))
        {
            None | Some('%') => result.push(character),
            Some('H') => result += &host(),
            Some('l') => result.extend(host().split('.').take(1)),
            Some('N') => result += unit,
            Some('p') => result += prefix,
            Some('i') if !instance.is_empty() => result += instance,
            Some('E') => result += "/etc",
            Some('S') => result += "/var/lib",
            Some(_) => result.push(UNKNOWN),
        }
    }
    result
}

/// Returns the prefixes of an `ExecStart=`, and its words before their variables are replaced.
fn split_command(line: &str) -> (&str, Vec<String>) {
    let rest = line.trim_start_matches(['@', '-', ':', '+', '!']);
    let (prefixes, mut words) = (&line[..line.len() - rest.len()], split(rest));
    // The second word is then the name of the process.
    if prefixes.contains('@') && words.len() > 1 {
        words.remove(1);
    }
    (prefixes, words)
}

/// Returns the words of an `ExecStart=`. `$NAME` is split into words, and counts only as a whole word. `${NAME}` is never split.
fn command(line: &str, variables: &Variables) -> Vec<String> {
    let (prefixes, words) = split_command(line);
    let value = |name: &str| match variables.get(name) {
        Some(value) => value.clone(),
        None if name.ends_with("_DIRECTORY") || SET_BY_SYSTEMD.contains(&name) => UNKNOWN.into(),
        None => String::new(),
    };
    let substitute = |text: &str| {
        let mut parts = text.split("${");
        let first = parts.next().unwrap_or_default().to_owned();
        parts.fold(first, |all, part| {
            all + &part
                .split_once('}')
                .map_or(format!("${{{part}"), |(name, rest)| value(name) + rest)
        })
    };
    let expand = |word: String| match word.strip_prefix('$').filter(|name| is_variable_name(name)) {
        _ if prefixes.contains(':') => vec![word.clone()],
        Some(name) => split(&value(name)),
        None => vec![word.split("$$").map(substitute).collect::<Vec<_>>().join("$")],
    };
    words.into_iter().flat_map(expand).collect()
}

/// Splits a value at white space outside of quotes.
pub(super) fn split(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote, mut characters) =
        (Vec::new(), None::<String>, None, text.chars());
    while let Some(character) = characters.next() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => (quote, word) = (Some(character), word.or(Some(String::new()))),
            (None, ' ' | '\t' | '\n') => words.extend(word.take()),
            (_, '\\') => word.get_or_insert_default().extend(
                characters
                    .next()
                    .map(|next| if next.is_ascii_alphanumeric() { UNKNOWN } else { next }),
            ),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// Parses an environment file. Unlike in a shell, a value runs to the end of its line, and quotes count only at its start.
pub(super) fn environment(text: &str) -> Variables {
    let (mut variables, mut rest) = (Variables::new(), text.trim_start());
    while let Some(line) = rest.lines().next() {
        let Some((name, _)) = line.split_once('=').filter(|_| !line.starts_with(['#', ';'])) else {
            rest = rest[line.len()..].trim_start();
            continue;
        };
        let (mut value, mut quote, mut is_bare, mut characters) =
            (String::new(), None, false, rest[name.len() + 1..].chars());
        while let Some(character) = characters.next() {
            match (quote, character) {
                (Some(open), _) if open == character => quote = None,
                (None, '\n') => break,
                (None, '\'' | '"') if !is_bare => quote = Some(character),
                (None, ' ' | '\t') if !is_bare => {}
                (Some('"'), '\\')
                    if !characters.as_str().starts_with(['"', '\\', '`', '$', '\n']) =>
                {
                    value.push(character)
                }
                (None | Some('"'), '\\') => {
                    value.extend(characters.next().filter(|next| *next != '\n'))
                }
                _ => {
                    is_bare |= quote.is_none();
                    value.push(character);
                }
            }
        }
        if is_variable_name(name.trim_end()) {
            variables.insert(
                name.trim_end().to_owned(),
                if is_bare { value.trim_end().to_owned() } else { value },
            );
        }
        rest = characters.as_str().trim_start();
    }
    variables
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn backslash_in_double_quotes_escapes_only_what_it_does_in_a_shell() {
        assert_eq!(environment(r#"A="/a\b\"c\\d\$e""#)["A"], r#"/a\b"c\d$e"#);
    }

    #[test]
    fn packaged_unit_is_read_with_its_drop_ins_and_environment_files() {
        let folder = tempfile::tempdir().unwrap();
        let (unit, file) = (folder.path().join("etcd.service"), folder.path().join("settings"));
        let settings = "ETCD_NAME = a # b \r\nexport ETCD_KEY_FILE=k\nDAEMON_ARGS=\"--cert-file 'a b' \\\n--auto-tls\"";
        fs::write(&file, settings).unwrap();
        fs::create_dir(folder.path().join("etcd.service.d")).unwrap();
        let drop_in = format!(
            "[Service]\nEnvironmentFile=\nEnvironmentFile={}\nEnvironment=ETCD_NAME=late",
            file.display()
        );
        fs::write(folder.path().join("etcd.service.d/own.conf"), drop_in).unwrap();
        let launch =
            Launch::of_file(&unit, include_bytes!("../../../../packaging/etcd.service")).unwrap();
        assert_eq!(launch.arguments, ["--cert-file=a b", "--auto-tls=true"]);
        assert_eq!(
            (&*launch.variables["ETCD_NAME"], launch.variables.get("ETCD_KEY_FILE")),
            ("a # b", None)
        );
        assert_eq!(launch.directory, Path::new("/var/lib/etcd"));
    }
}
