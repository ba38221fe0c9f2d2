//! Finds the member that is installed on this machine, and reads its settings with the paths of the host.
//!
//! The caller is about to change that member's data. So two members, or a directory or URL that is known only at the member's start, are
//! errors. So is a script or a container runtime in place of the member's binary. A settings file does not show who reads it, so the
//! caller needs more evidence unless the result [is exact](Installed::is_exact).

use std::collections::BTreeMap;
use std::path::{self, Path, PathBuf};

use config::{Config, JoinPassword};
use config_reader::Notice;

use crate::host::Host;
use crate::supervisor::{MANIFESTS_DIR, quoted};
use crate::systemd::{UNIT_DIRS, USER_NOTE};
use crate::{
    ADVICE, Error, Launch, Outcome, Supervisor, UNCERTAIN, UNKNOWN, Variables, io_error,
    locate_tls_files,
};

const UNIT: &str = "etcd.service";
const MANIFESTS: [&str; 2] = ["/etc/kubernetes/manifests/etcd.yaml", "/etc/kubernetes/etcd.yaml"];
/// These count only without a unit or a manifest, which would name the file if it were in use.
const CONFIG_FILES: [&str; 4] = [
    "/etc/etcd/etcd.conf.yml",
    "/etc/etcd/etcd.conf.yaml",
    "/etc/etcd/etcd.yml",
    "/etc/etcd/etcd.yaml",
];

/// The reason why this machine's member is unknown.
#[derive(Debug, thiserror::Error)]
pub enum NotFound {
    /// A file cannot be read.
    #[error(transparent)]
    Read(#[from] Error),
    /// None of the usual places has a member.
    #[error(
        "found no member on this machine: there is no unit {UNIT}, no etcd.yaml in {MANIFESTS_DIR} or its parent, and no configuration \
         file in /etc/etcd. Run this command on a member's machine, or name the member's unit, manifest or configuration file with --settings"
    )]
    Nowhere,
    /// The same, in a pod.
    #[error(
        "this is a pod, whose member cannot be stopped from inside. With the Helm chart, install a new release from the backups, or \
         from the volume of a remaining member: see \"Restore\" and \"Recover from a lost quorum\" in reference/chart.md of the manual. To work on a claim that no member uses, name a \
         file with the member's settings with --settings"
    )]
    InPod,
    /// The only unit is that of a package which may be installed just for its tools.
    #[error(
        "found no member on this machine: {0} is not configured or enabled, and has no data. Name the member's unit, manifest or \
         configuration file with --settings"
    )]
    Unused(PathBuf),
    /// Each of these lines selects one of several members.
    #[error("this machine has several members. Choose one:\n{}", .0.join("\n"))]
    Several(Vec<String>),
    /// A second file may describe a member too. For example, that file is the unit of a backup script or of a start script.
    #[error(
        "{} may run a member, but its settings are unknown. If this machine's member is the one in {}, repeat the command with:\n  \
         --settings {}\nIf it is not: {why}",
        file.display(),
        other.display(),
        quoted(other)
    )]
    MayBeAnother {
        /// The file whose settings are unknown.
        file: PathBuf,
        /// The reason.
        why: String,
        /// The file of the known member.
        other: PathBuf,
    },
    /// The settings are invalid or incomplete.
    #[error("{}: {why}", file.display())]
    Unusable {
        /// The unit, manifest or other file.
        file: PathBuf,
        /// The reason.
        why: String,
    },
}

/// A member, as its next start would configure it.
pub struct Installed {
    /// The unit, manifest or other file.
    pub file: PathBuf,
    /// The file in which to change a [setting](Self::setting).
    pub settings_file: PathBuf,
    /// Its settings. The directories, the certificates and the backup store have absolute paths of the host.
    pub config: Config,
    /// Its environment, which may have the credentials for S3.
    pub variables: Variables,
    /// The name or the ID of its user, if the file says.
    pub user: Option<String>,
    /// The reasons why the member may get other settings than these.
    pub doubts: Vec<String>,
    /// Whether the member is known to get these settings and to see the host's directories: a unit or a static pod runs it directly.
    pub is_exact: bool,
    /// Whether its unit was changed, and systemd would still start the old version. [`Self::config`] has the new settings.
    pub needs_reload: bool,
    /// The program that runs it.
    pub runs: Runs,
    /// The form of its settings.
    form: Form,
    pub(crate) supervisor: Supervisor,
    /// Whether its unit starts at boot.
    pub(crate) is_enabled: bool,
    /// Whether this process runs in a pod.
    pub(crate) is_in_pod: bool,
}

/// The program of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Runs {
    /// A binary of the host: an absolute path, or a name to search for.
    Binary(PathBuf),
    /// A container image.
    Image(String),
    /// The file does not say.
    Unknown,
}

enum Form {
    Flags,
    Variables,
    ConfigFile(PathBuf),
}

impl Installed {
    /// Looks in the usual places.
    pub fn find() -> Result<Self, NotFound> {
        Self::find_on(&Host::this())
    }

    fn find_on(host: &Host) -> Result<Self, NotFound> {
        let existing = |path| Some(host.path(path)).filter(|file| file.exists());
        let mut files = member_units(host);
        files.extend(MANIFESTS.into_iter().find_map(existing));
        if files.is_empty() {
            files.extend(CONFIG_FILES.into_iter().filter_map(existing));
        }
        if files.is_empty() && host.is_in_pod {
            return Err(NotFound::InPod);
        }
        Self::choose(host, &files)
    }

    /// Returns the only member that these files describe. A unit that nobody has configured is no member: the package may be
    /// installed only for its tools, as on a node of kubeadm.
    fn choose(host: &Host, files: &[PathBuf]) -> Result<Self, NotFound> {
        let mut members: Vec<Self> = Vec::new();
        for file in files {
            let member = match (Self::read_on(host, file), members.first()) {
                (Err(NotFound::Unusable { file, why }), Some(other)) => {
                    return Err(NotFound::MayBeAnother { file, why, other: other.file.clone() });
                }
                (member, _) => member?,
            };
            if members.iter().all(|known| known.config.data_dir != member.config.data_dir) {
                members.push(member);
            }
        }
        if members.iter().any(Self::is_in_use) {
            members.retain(Self::is_in_use);
        }
        if members.len() > 1 {
            let line = |Self { file, config, .. }: &Self| {
                format!(
                    "  --settings {}   # {}, in {}",
                    quoted(file),
                    config.name,
                    config.data_dir.display()
                )
            };
            return Err(NotFound::Several(members.iter().map(line).collect()));
        }
        let member = members.pop().ok_or(NotFound::Nowhere)?;
        let mut client_urls = member.config.advertise_client_urls.iter();
        let is_configured = member.config.backup.is_some()
            || client_urls.any(|url| url.to_string() != "http://localhost:2379");
        if member.supervisor == Supervisor::Systemd
            && !(member.is_in_use() || is_configured || member.is_enabled)
        {
            return Err(NotFound::Unused(member.file));
        }
        Ok(member)
    }

    /// Reads a unit, a pod's manifest, a configuration file or an environment file.
    pub fn read(file: &Path) -> Result<Self, NotFound> {
        Self::read_on(&Host::this(), file)
    }

    fn read_on(host: &Host, file: &Path) -> Result<Self, NotFound> {
        let file = path::absolute(file).map_err(io_error("open", file))?;
        let mut launch = read_launch(host, &file)?;
        let variables = launch.variables.clone();
        let (config, form) = match read_config(&mut launch) {
            Ok(read) => read,
            Err(why) => return Err(NotFound::Unusable { file, why }),
        };
        let is_private = |dir: &PathBuf| dir.starts_with("/tmp") || dir.starts_with("/var/tmp");
        if launch.has_private_tmp
            && [config.data_dir.clone(), config.wal_path()].iter().any(is_private)
        {
            launch.notes.push((Outcome::Unchecked, "the effect of PrivateTmp=".to_owned()));
        }
        // The default of `--data-dir` in a unit's default directory suggests settings that only a start creates.
        if launch.has_preparation && config.data_dir == Path::new(&format!("/{}.etcd", config.name))
        {
            launch
                .notes
                .push((Outcome::Unchecked, "where the member gets its --data-dir".to_owned()));
        }
        let mut is_exact = launch.is_direct;
        let mut doubts = Vec::new();
        for (outcome, note) in launch.notes {
            match outcome {
                Outcome::Unchecked if note.starts_with(USER_NOTE) => {}
                Outcome::Unchecked => {
                    is_exact = false;
                    doubts.push(format!("not checked: {note}"));
                }
                Outcome::Ok | Outcome::Warning | Outcome::Failed => doubts.push(note),
            }
        }
        let settings_file = match (&form, launch.environment_file) {
            (Form::ConfigFile(path), _) => path.clone(),
            (Form::Variables, Some(path)) => path,
            (Form::Variables | Form::Flags, _) => file.clone(),
        };
        let runs = match (launch.image, launch.program) {
            (Some(image), _) => Runs::Image(image),
            (None, Some(program)) => Runs::Binary(program.into()),
            (None, None) => Runs::Unknown,
        };
        Ok(Self {
            is_exact,
            needs_reload: launch.needs_reload,
            runs,
            is_enabled: host.is_enabled(&file),
            is_in_pod: host.is_in_pod,
            file,
            settings_file,
            config,
            variables,
            user: launch.user,
            doubts,
            form,
            supervisor: launch.supervisor,
        })
    }

    /// Returns whether it has data or its own peer URL, unlike the unit of a package that nobody has configured.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        !self.has_default_peer_url() || self.config.member_dir().exists()
    }

    /// Returns whether its peer URL is the default, which no other machine can reach.
    #[must_use]
    pub fn has_default_peer_url(&self) -> bool {
        let urls = &self.config.initial_advertise_peer_urls;
        urls.iter().all(|url| url.to_string() == "http://localhost:2380")
    }

    /// Returns a setting in the form that this member's other settings have.
    #[must_use]
    pub fn setting(&self, flag: &str, value: &str) -> String {
        match self.form {
            Form::Flags => format!("--{flag}={value}"),
            Form::Variables => format!("{}={value}", config_reader::variable(flag)),
            Form::ConfigFile(_) => format!("{flag}: {value}"),
        }
    }
}

fn read_launch(host: &Host, file: &Path) -> Result<Launch, Error> {
    let bytes = textfile::read_bytes(file, textfile::BYTES_MAX).map_err(io_error("open", file))?;
    Launch::read(host, file, &bytes)
}

/// Returns `etcd.service`, and then the units such as `etcd-events.service` that run a member too. A template's instance counts if it is
/// enabled, and so does another program that gets a member's URLs. While `etcd.service` is disabled, any enabled unit may be the
/// real member.
fn member_units(host: &Host) -> Vec<PathBuf> {
    let mut by_name = BTreeMap::new();
    // Most systems lack some of these directories.
    let enabled = std::fs::read_dir(host.enabled_dir()).into_iter().flatten().flatten();
    let instances = enabled.filter(|entry| entry.file_name().to_string_lossy().contains('@'));
    let dirs = UNIT_DIRS.into_iter().flat_map(|dir| std::fs::read_dir(host.path(dir)));
    for entry in instances.chain(dirs.flatten().flatten()) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_service = name.ends_with(".service") && !name.ends_with("@.service");
        // The mask of a unit is no file, so it does not hide the settings.
        if name.contains("etcd") && is_service && entry.path().is_file() {
            by_name.insert(name, entry.path());
        }
    }
    let mut units = Vec::from_iter(by_name.remove(UNIT));
    let is_main_disabled = units.iter().any(|main| !host.is_enabled(main));
    for (name, unit) in by_name {
        let runs_member = |launch: Launch| {
            let has_urls = |word: &String| {
                ["-peer-urls", "-client-urls", "-initial-cluster"]
                    .iter()
                    .any(|flag| word.contains(flag))
            };
            let is_wrapped = host.is_enabled(&unit)
                && (is_main_disabled || launch.other_command.iter().any(has_urls));
            (launch.is_direct || is_wrapped) && !launch.is_proxy
        };
        // Such as Debian's etcd2.service. `systemctl link` keeps the name.
        let is_alias = unit.read_link().is_ok_and(|target| !target.ends_with(&name));
        if (!is_alias || name.contains('@')) && read_launch(host, &unit).is_ok_and(runs_member) {
            units.push(unit);
        }
    }
    units
}

fn read_config(launch: &mut Launch) -> Result<(Config, Form), String> {
    if let Some(reason) = launch.unreadable.take() {
        return Err(reason);
    }
    if launch.is_proxy {
        return Err("it starts a proxy, not a member".to_owned());
    }
    for flag in launch.drop_unknown() {
        if flag.contains(UNKNOWN) {
            return Err(format!("an argument {UNCERTAIN}. {ADVICE}"));
        }
        if flag == "name"
            || ["-dir", "-url", "-urls", "-file"].iter().any(|end| flag.ends_with(end))
        {
            return Err(format!("--{flag} {UNCERTAIN}. {ADVICE}"));
        }
    }
    let locate = |path: &Path| match &launch.volumes {
        Some(volumes) => volumes.on_host(path).unwrap_or_else(|| path.to_owned()),
        None if launch.is_direct => launch.directory.join(path),
        // A settings file does not say in which directory the member runs.
        None => path.to_owned(),
    };
    let parsed = launch
        .read_settings(locate)
        .map_err(|stop| format!("the member does not start: {stop}"))?;
    let mut config = parsed.config;

    let loaded =
        parsed.notices.into_iter().find(|notice| matches!(notice, Notice::FileLoaded { .. }));
    let form = if let Some(Notice::FileLoaded { path }) = loaded {
        locate_files(&mut config, &locate);
        Form::ConfigFile(path.into())
    } else if launch.arguments.iter().any(|word| word.starts_with("--initial-")) {
        Form::Flags
    } else {
        Form::Variables
    };
    if config.data_dir.is_relative() {
        config.data_dir = locate(&config.data_dir);
    }
    if let Some(backup) = &mut config.backup {
        let folder = backup.url.strip_prefix("file://").unwrap_or(&backup.url);
        let located = locate(Path::new(folder));
        if !folder.contains("://") && located != Path::new(folder) {
            backup.url = located.display().to_string();
        }
    }

    for dir in [config.data_dir.clone(), config.wal_path()] {
        if dir.is_relative()
            || launch.volumes.as_ref().is_some_and(|volumes| !volumes.contain(&dir))
        {
            let unread = match launch.volumes {
                Some(_) => " (only hostPath volumes are followed)",
                None => "",
            };
            return Err(format!(
                "cannot tell where this machine has the member's directory {dir:?}{unread}. {ADVICE}"
            ));
        }
    }
    Ok((config, form))
}

/// Locates those paths of a configuration file that the tools use.
fn locate_files(config: &mut Config, locate: &impl Fn(&Path) -> PathBuf) {
    locate_tls_files(&mut config.client_tls, locate);
    locate_tls_files(&mut config.peer_tls, locate);
    let mut paths = vec![&mut config.data_dir];
    paths.extend(&mut config.wal_dir);
    if let Some(backup) = &mut config.backup {
        paths.extend(&mut backup.s3_endpoint_ca);
    }
    if let Some(join) = &mut config.auto_join {
        paths.extend(&mut join.trusted_ca);
        if let Some(pair) = &mut join.certificate {
            paths.extend([&mut pair.certificate, &mut pair.key]);
        }
        if let Some(JoinPassword::File(file)) = &mut join.password {
            paths.push(file);
        }
    }
    for path in paths {
        *path = locate(path);
    }
}

#[cfg(test)]
mod tests;
