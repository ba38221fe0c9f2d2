//! Reads a service unit from its files, by the rules of `systemd.exec(5)` and `systemd.service(5)`. A running systemd says
//! [which files](crate::systemctl) those are.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::command::is_script;
use crate::environment_file::{HIDING_COMMENT, is_comment, may_hide};
use crate::host::Host;
use crate::systemctl::{self, Answer, Loaded};
use crate::{
    ADVICE, EnvironmentFile, Error, Launch, Outcome, Supervisor, UNKNOWN, Variables, decode,
    io_error, is_variable_name,
};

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

/// Begins the note on the service's user, which does not concern the settings themselves.
pub(super) const USER_NOTE: &str = "whether the user";

pub(super) fn read_unit(
    launch: &mut Launch,
    host: &Host,
    path: &Path,
    text: &str,
) -> Result<(), Error> {
    launch.supervisor = Supervisor::Systemd;
    let mut name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let mut loaded_drop_ins = None;
    if let Some(loaded) = ask_systemd(launch, host, path) {
        if let Some(id) = loaded.id {
            name = id.trim_end_matches(".service").to_owned();
        }
        launch.variables = loaded.inherited;
        launch.needs_reload = loaded.needs_reload || has_new_drop_in(path, &loaded.drop_ins)?;
        if !launch.needs_reload {
            loaded_drop_ins = Some(loaded.drop_ins);
        }
    }
    let mut service = Service::default();
    service.add(path, text, launch);
    for drop_in in loaded_drop_ins.map_or_else(|| drop_ins(path), Ok)? {
        service.add(&drop_in, &read(launch, &drop_in)?, launch);
    }
    launch.has_preparation = service.0.contains_key("ExecStartPre");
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
    read_exec_start(launch, &values("ExecStart").next_back().unwrap_or_default());
    if values("RootDirectory").chain(values("RootImage")).next().is_some() {
        launch.program = None;
    }
    Ok(())
}

/// Returns the unit that systemd has loaded from this file.
fn ask_systemd(launch: &mut Launch, host: &Host, file: &Path) -> Option<Loaded> {
    match systemctl::ask(host, file) {
        Answer::Loaded(loaded) if loaded.is_from(file) => return Some(loaded),
        Answer::Loaded(loaded) => {
            let other = loaded.file.display();
            if UNIT_DIRS.iter().any(|dir| file.starts_with(host.path(dir))) {
                let reason = format!(
                    "systemd uses {other} instead. Name that, or run `systemctl daemon-reload`"
                );
                launch.give_up(Outcome::Unchecked, reason);
            } else {
                launch
                    .notes
                    .push((Outcome::Unchecked, format!("{other}, which systemd uses instead")));
            }
        }
        Answer::Failed => {
            let reason = "whether systemd has loaded this unit, because systemctl has failed";
            launch.notes.push((Outcome::Unchecked, reason.to_owned()));
        }
        Answer::NotLoaded => {}
    }
    None
}

/// Returns whether the unit has a drop-in that systemd has not loaded. systemd itself can miss the first one in a new directory.
///
/// Only the directories with the unit's full name count, because older versions of systemd never load the others.
fn has_new_drop_in(unit: &Path, loaded: &[PathBuf]) -> Result<bool, Error> {
    let own_directory = format!("{}.d", unit.file_name().unwrap_or_default().display());
    let is_own = |file: &Path| file.parent().is_some_and(|dir| dir.ends_with(&own_directory));
    let is_loaded = |file: &Path| loaded.iter().any(|known| known.file_name() == file.file_name());
    Ok(drop_ins(unit)?.iter().any(|file| file.is_file() && is_own(file) && !is_loaded(file)))
}

/// Reads a value of `EnvironmentFile=`.
fn read_environment_file(launch: &mut Launch, file: &str) -> Result<(), Error> {
    if file.contains(['*', '?', '[', UNKNOWN]) {
        let reason =
            format!("an EnvironmentFile= with a wildcard or an unknown specifier. {ADVICE}");
        launch.give_up(Outcome::Unchecked, reason);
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
            let parsed = EnvironmentFile::parse(&text);
            if let Some(cause) = parsed.unclear() {
                launch
                    .give_up(Outcome::Failed, format!("{}, {cause}", file.trim_start_matches('-')));
            }
            if parsed.exports_settings() {
                launch.notes.push((
                    Outcome::Warning,
                    format!("systemd ignores the lines with export in EnvironmentFile={file}"),
                ));
            }
            for line in parsed.stray_lines() {
                if line.starts_with("--") || line.starts_with("ETCD_") {
                    note_ignored(launch, line, "it is no assignment");
                }
            }
            launch.variables.extend(parsed.for_systemd());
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
    launch.add_command(&command(line, &launch.variables));
    if let Some(program) = launch.program.as_deref().filter(|program| is_script(program)) {
        let reason = format!("{program} is a script, and its settings are not read. {ADVICE}");
        launch.give_up(Outcome::Unchecked, reason);
    }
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

/// Returns the drop-ins that systemd would load for a unit, in their order. An installed unit has them in all unit directories.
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
    // For `etcd-a@b.service`, those of `service`, `etcd-.service` and `etcd-a@.service` apply too.
    let name = name.to_string_lossy();
    let mut names = vec!["service".to_owned()];
    for (at, _) in name.match_indices(['-', '@']) {
        names.push(format!("{}.service", &name[..=at]));
    }
    names.push(name.into_owned());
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
    fn add(&mut self, path: &Path, text: &str, launch: &mut Launch) {
        launch.note_mentions(text);
        let joined = join_lines(launch, path, text);
        let mut is_service = false;
        for line in joined.lines().map(str::trim) {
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

/// Drops the comments of a unit, and joins its continued lines. Gives up where versions of systemd get different results.
fn join_lines(launch: &mut Launch, path: &Path, text: &str) -> String {
    let place = path.display();
    let mut joined = String::new();
    let mut is_continued = false;
    let mut lines = text.lines().zip(1..).peekable();
    while let Some((line, number)) = lines.next() {
        if is_comment(line) {
            // A comment does not end a continued line. Old versions pass it to the member, which then does not start at all.
            if !is_continued && lines.peek().is_some_and(|(next, _)| may_hide(line, next)) {
                launch
                    .give_up(Outcome::Failed, format!("{place}, line {number}: {HIDING_COMMENT}"));
            }
        } else if line.starts_with(".include") {
            let cause = "only old versions of systemd read .include. Use a drop-in";
            launch.give_up(Outcome::Failed, format!("{place}, line {number}: {cause}"));
        } else {
            let backslashes = line.len() - line.trim_end_matches('\\').len();
            is_continued = backslashes % 2 == 1;
            joined += &line[..line.len() - usize::from(is_continued)];
            joined.push(if is_continued { ' ' } else { '\n' });
        }
    }
    joined
}

/// `unit` is the unit's name without its suffix.
fn with_specifiers(text: &str, unit: &str) -> String {
    let (prefix, instance) = unit.split_once('@').unwrap_or((unit, ""));
    let content = |path: &str| {
        std::fs::read_to_string(path).map_or(UNKNOWN.to_string(), |text| text.trim().to_owned())
    };
    let host = || content("/proc/sys/kernel/hostname");
    let (mut result, mut characters) = (String::new(), text.chars().peekable());
    while let Some(character) = characters.next() {
        match characters
            .next_if(|next| character == '%' && (next.is_ascii_alphabetic() || *next == '%'))
        {
            None | Some('%') => result.push(character),
            Some('H') => result += &host(),
            Some('l') => result.extend(host().split('.').take(1)),
            Some('m') => result += &content("/etc/machine-id"),
            Some('n') => result += &format!("{unit}.service"),
            Some('j') => result.extend(prefix.rsplit('-').take(1)),
            Some('N') => result += unit,
            Some('p') => result += prefix,
            Some('i') if !instance.is_empty() => result += instance,
            Some('I') if !instance.is_empty() && !instance.contains(['-', '\\']) => {
                result += instance
            }
            Some('t') => result += "/run",
            Some('L') => result += "/var/log",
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

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
