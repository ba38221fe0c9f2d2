//! `etcd`: one member of a cluster.
//!
//! This file reads the command line, runs the member ([`server::Member`]), and turns the outcome into output and an exit code. It
//! also owns the process: signals, systemd, the allocator, resource limits and the log.
//! `etcd gateway` and `etcd grpc-proxy` are separate commands, with their own command line syntax.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use config_reader::{Notice, Parsed, Stop};
use etcd_program::discovery::Discovery;
use etcd_program::log::print_stderr;
use etcd_program::{descriptors, discovery, gateway, grpc_proxy, log, memory, os_text, threads};
use server::signal::StopSignals;
use server::{BoundMember, V2ProxyOptions, systemd, version};
use tokio::signal::unix::{SignalKind, signal};

/// Chosen because requests make many small allocations, which are often freed on other threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for a configuration that cannot be used, and for errors while running.
const FAILED: u8 = 1;
/// Exit code of a command line that does not parse.
const USAGE: u8 = 2;

fn main() -> ExitCode {
    memory::use_small_pages();
    version::set_commit(buildinfo::commit!());
    descriptors::raise_limit();
    // If this fails, these signals keep their default effects.
    let _ = server::signal::handle_other_signals(print_stderr);
    let texts = os_text::arguments(std::env::args_os())
        .and_then(|args| Ok((args, os_text::environment(std::env::vars_os())?)));
    let code = match texts {
        Ok((args, environment)) => run_command(&args, &environment),
        Err(why) => {
            print_stderr(&format!("{why}\n"));
            ExitCode::from(USAGE)
        }
    };
    log::flush();
    code
}

/// Runs the command that the arguments ask for: a member, a proxy, or only a text.
fn run_command(args: &[String], environment: &[(String, String)]) -> ExitCode {
    let own_args = args.get(1..).unwrap_or_default();
    match own_args.first().map(String::as_str) {
        Some("gateway") => return gateway::run(args),
        Some("grpc-proxy") => return grpc_proxy::run(args),
        Some(_) | None => {}
    }
    let (only_asks, own_args) = match own_args {
        [first, rest @ ..] if first == "ask-peers" => (true, rest),
        all => (false, all),
    };
    let read = config_reader::read(own_args, environment);
    // The log needs a thread too.
    if read.is_ok()
        && let Err(error) = threads::check()
    {
        print_stderr(&format!("{error}\n"));
        return ExitCode::from(FAILED);
    }
    match read {
        Ok(parsed) if only_asks => ask_peers(&parsed.config),
        Ok(parsed) => run(args, parsed),
        Err(Stop::Help) => {
            print_stderr(config_reader::USAGE);
            print_stdout(&config_reader::long_help());
            ExitCode::SUCCESS
        }
        Err(Stop::Version) => {
            // The version that a new cluster would have.
            let chosen = environment.iter().find(|(name, _)| name == "ETCD_EMULATED_VERSION");
            let chosen = chosen.and_then(|(_, text)| version::parse_emulated(text).ok());
            let chosen = chosen.or_else(config_reader::stamped_version);
            print_stdout(&version::banner(chosen.unwrap_or(version::NEW_CLUSTER)));
            ExitCode::SUCCESS
        }
        Err(Stop::Usage(why)) => {
            print_stderr(&format!("{}\n{}", log::without_passwords(&why), config_reader::USAGE));
            ExitCode::from(USAGE)
        }
        Err(Stop::Printed(why)) => {
            print_stderr(&format!("{}\n", log::without_passwords(&why)));
            ExitCode::from(FAILED)
        }
        Err(Stop::Shadowed { variable }) => {
            log::install_default(log::Level::Info);
            log::build();
            tracing::error!(
                zap_level = "fatal",
                environment_variable = variable,
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment \
                 variable or disable flag))"
            );
            ExitCode::from(FAILED)
        }
        Err(Stop::Refused { notices, why, lacks_client_urls }) => {
            refuse(args, &notices, &why, lacks_client_urls)
        }
    }
}

/// Logs why the member is not started, as etcd does.
fn refuse(args: &[String], notices: &[Notice], why: &str, lacks_client_urls: bool) -> ExitCode {
    log::install_default(log::Level::Info);
    log::build();
    notices.iter().filter(|notice| !follows_command_line(notice)).for_each(report);
    log_arguments(args);
    tracing::warn!(error = why, "failed to verify flags");
    if lacks_client_urls {
        tracing::warn!(error = why, "advertise client URLs are not set");
    }
    ExitCode::from(FAILED)
}

/// `etcd ask-peers`: prints whether the other members have seen this one run. See [`server::Verdict`].
///
/// With `--auto-join` it prints whether this member bootstraps; see [`server::ask_auto_join`]. After `new` and `added-without-auth`,
/// it answers the probes until its standard input is closed, so that the caller has time to restore a backup and enable authentication.
/// That caller names the backup in `RETCD_PLANNED_RESTORE_URL` and `RETCD_PLANNED_RESTORE_CHAIN`. Without `--auto-join`, it sets
/// `RETCD_PLANNED_EMPTY_START` if it restores nothing.
fn ask_peers(config: &server::Config) -> ExitCode {
    // The log goes to standard error, whatever the flags say.
    log::install_default(log::Level::Info);
    let print = |verdict: server::Verdict| print_stdout(&format!("{}\n", verdict.name()));
    let report = async |verdict| {
        print(verdict);
        if matches!(verdict, server::Verdict::New | server::Verdict::AddedWithoutAuth) {
            // An error ends the wait, like the end of the input.
            let wait = || std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            let _ = tokio::task::spawn_blocking(wait).await;
        }
    };
    let ask = || -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let chain = std::env::var("RETCD_PLANNED_RESTORE_CHAIN").ok();
        let url = std::env::var("RETCD_PLANNED_RESTORE_URL").ok();
        let restore = url.map(|url| server::PlannedRestore { url, chain });
        let starts_empty = std::env::var_os("RETCD_PLANNED_EMPTY_START").is_some();
        let asked = match &config.auto_join {
            Some(settings) => {
                runtime.block_on(server::ask_auto_join(config, settings, restore, report))
            }
            None => runtime.block_on(server::ask_peers(config, starts_empty)).map(print),
        };
        runtime.shutdown_background();
        Ok(asked?)
    };
    match ask() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let error = with_causes(&error);
            tracing::error!(zap_level = "fatal", error, "failed to ask the other members");
            ExitCode::from(FAILED)
        }
    }
}

fn run(args: &[String], mut parsed: Parsed) -> ExitCode {
    parsed.config.command_line = without_secrets(args);
    let new_log_files = match log::install(&parsed.log) {
        Ok(files) => files,
        Err(why) => {
            log::install_default(log::Level::Info);
            log::build();
            log_arguments(args);
            tracing::warn!(error = why, "failed to verify flags");
            return ExitCode::from(FAILED);
        }
    };
    log::build();
    parsed.notices.iter().filter(|notice| !follows_command_line(notice)).for_each(report);
    log_arguments(args);
    parsed.notices.iter().filter(|notice| follows_command_line(notice)).for_each(report);
    match serve(parsed, &new_log_files) {
        Ok(None) => ExitCode::SUCCESS,
        // As in etcd, the process ends by the same signal, so that its parent sees it.
        Ok(Some(signal)) => {
            log::flush();
            server::signal::exit_by_signal(signal)
        }
        Err(Failure::Start(error)) => {
            let error = with_causes(&error);
            tracing::warn!(error, "failed to start etcd");
            // etcd logs this for any failed start, also without discovery.
            tracing::error!(zap_level = "fatal", error, "discovery failed");
            ExitCode::from(FAILED)
        }
        Err(Failure::Logged) => ExitCode::from(FAILED),
        Err(Failure::Run(error)) => {
            tracing::error!(zap_level = "fatal", error = with_causes(&error), "etcd stopped");
            ExitCode::from(FAILED)
        }
    }
}

/// Why the process ends without a signal.
enum Failure {
    /// The member did not start.
    Start(anyhow::Error),
    /// The member did not start, and the reason is in the log.
    Logged,
    /// The member failed while it was running.
    Run(anyhow::Error),
}

/// The error followed by its causes. A cause is left out if the text already ends with it.
fn with_causes(error: &anyhow::Error) -> String {
    error.chain().skip(1).fold(error.to_string(), |text, cause| {
        let cause = cause.to_string();
        if text.ends_with(&cause) { text } else { format!("{text}: {cause}") }
    })
}

/// Runs the member until a signal or an error stops it; returns the signal.
fn serve(
    parsed: Parsed,
    new_log_files: &[PathBuf],
) -> Result<Option<server::signal::Stop>, Failure> {
    let Parsed { mut config, discovery, memory_mlock, v2_proxy, .. } = parsed;
    if !descriptors::suffice() {
        return Err(Failure::Logged);
    }
    if memory_mlock {
        memory::lock().map_err(|error| {
            Failure::Start(anyhow::Error::new(error).context("--memory-mlock: lock memory"))
        })?;
    }
    let mut v2_proxy = match check_data_dir(&config.data_dir).map_err(Failure::Start)? {
        DataDir::Empty => v2_proxy,
        DataDir::Member => None,
        DataDir::Proxy => Some(v2_proxy.unwrap_or_default()),
    };
    let is_new = !config.has_log();
    if !is_new && matches!(discovery, Some(Discovery::Registry(_) | Discovery::Keys(_))) {
        tracing::warn!(
            wal_dir = %config.wal_path().display(),
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    // The service may be gone by the time that the proxy starts again.
    let cluster_file = config.v2_proxy_cluster_file();
    let knows_members = v2_proxy.is_some() && cluster_file.exists();
    if knows_members && discovery.is_some() {
        tracing::warn!(
            cluster_file = %cluster_file.display(),
            "discovery token ignored since the proxy has already been initialized; valid cluster file found"
        );
    }
    let discovery = discovery.filter(|_| !knows_members);
    // The node loop gets a core: one more worker would displace it, which costs a fifth of the CPU time of a small request.
    let runtime = etcd_program::runtime("rpc").map_err(|error| Failure::Start(error.into()))?;
    let ended = runtime.block_on(async {
        // One listener for the whole start: a signal between two would be lost.
        let mut signals = StopSignals::listen().map_err(|error| Failure::Start(error.into()))?;
        if is_new && discovery.is_none() && v2_proxy.is_none() && config.auto_join.is_none() {
            // This may wait for DNS. It runs on a thread that does not delay the end of the process.
            let own = config.clone();
            let (sender, checking) = tokio::sync::oneshot::channel();
            std::thread::spawn(move || {
                // Fails only if a signal came first, so that the result is not needed.
                let _ = sender.send(own.check_initial_cluster());
            });
            let checked = match signals.unless_received(checking).await {
                Ok(checked) => checked.map_err(|error| Failure::Start(error.into()))?,
                Err(signal) => return Ok(Some(signal)),
            };
            checked.map_err(|why| Failure::Start(anyhow::anyhow!(why)))?;
        }
        if let Some(discovery) = discovery.filter(|_| is_new) {
            let finding = find_members(&discovery, &mut config, &mut v2_proxy);
            let found = match signals.unless_received(finding).await {
                Ok(found) => found,
                Err(signal) => return Ok(Some(signal)),
            };
            found.map_err(|error| match discovery::explain(&error, &discovery, &config) {
                true => Failure::Logged,
                false => Failure::Start(error.into()),
            })?;
        }
        if let Some(options) = v2_proxy {
            let stopped = server::run_v2_proxy(config, options, signals).await;
            return stopped.map(Some).map_err(|error| Failure::Start(error.into()));
        }
        run_member(config, new_log_files, signals).await
    });
    // The member has stopped. Do not wait for threads that ask the network.
    runtime.shutdown_background();
    ended
}

/// Takes the member through its life cycle. Returns the signal that stopped it, or `None` if it was removed from its cluster.
async fn run_member(
    config: server::Config,
    new_log_files: &[PathBuf],
    mut signals: StopSignals,
) -> Result<Option<server::signal::Stop>, Failure> {
    let not_started = |error: server::StartError| Failure::Start(error.into());
    let failed = |error: server::Failure| Failure::Run(error.into());
    let rejoins = config.auto_join.as_ref().is_some_and(|settings| settings.after_removal);
    // Without a file to reload, SIGHUP ends the process, as it ends etcd. The unit sends SIGUSR2, which etcd ignores.
    let kinds =
        config.reloader.iter().map(|_| SignalKind::hangup()).chain([SignalKind::user_defined2()]);
    let reloads: Vec<_> = kinds
        .map(signal)
        .collect::<Result<_, _>>()
        .map_err(|error| Failure::Start(error.into()))?;
    let bound = BoundMember::bind(config).await.map_err(not_started)?;
    let mut member = match signals.unless_received(bound.start()).await {
        Ok(started) => started.map_err(not_started)?,
        Err(signal) => return Ok(Some(signal)),
    };
    if log::Rotation::is_private_in(member.version()) {
        log::make_private(new_log_files);
    }
    for mut requests in reloads {
        let handle = member.reload_handle();
        tokio::spawn(async move {
            while requests.recv().await.is_some() {
                handle.reload().await;
            }
        });
    }
    let serving = async {
        if member.ready().await {
            systemd::member_ready(&mut member);
        }
        member.stopped().await
    };
    let signal = match signals.unless_received(serving).await {
        // After a failure, the process ends without waiting for a disk that may hang.
        Ok(stopped) => stopped.map(|()| None).map_err(failed)?,
        Err(signal) => {
            signal.log_shutdown();
            Some(signal)
        }
    };
    member.shutdown().await.map_err(failed)?;
    if signal.is_none() && rejoins {
        // The member joins again at its next start, and systemd restarts only a service that has failed.
        return Err(Failure::Logged);
    }
    Ok(signal)
}

/// Finds the members by discovery. If the cluster is full, this process may become a v2 proxy.
async fn find_members(
    discovery: &Discovery,
    config: &mut server::Config,
    v2_proxy: &mut Option<V2ProxyOptions>,
) -> Result<(), discovery::Error> {
    if v2_proxy.is_some() {
        return discovery::find_for_proxy(discovery, config).await;
    }
    let Err(error) = discovery::find(discovery, config).await else { return Ok(()) };
    match discovery::members_for_proxy(&error, discovery) {
        Some(members) => {
            config.initial_cluster = members;
            *v2_proxy = Some(V2ProxyOptions::default());
            Ok(())
        }
        None => Err(error),
    }
}

/// The kind of a data directory. It decides what starts there again, whatever `--proxy` says.
#[derive(Debug, PartialEq, Eq)]
enum DataDir {
    Empty,
    Member,
    /// The v2 proxy.
    Proxy,
}

/// Checks the data directory: logs what it has, and warns about unknown files and the mode.
fn check_data_dir(data_dir: &std::path::Path) -> anyhow::Result<DataDir> {
    // A missing or unreadable directory is handled later in the start.
    let Ok(entries) = std::fs::read_dir(data_dir) else { return Ok(DataDir::Empty) };
    warn_of_permissions(data_dir);
    let data_dir = data_dir.display().to_string();
    let mut found = DataDir::Empty;
    for entry in entries.filter_map(Result::ok) {
        let name = entry.file_name().to_string_lossy().into_owned();
        match name.as_str() {
            kind @ ("member" | "proxy") => {
                anyhow::ensure!(
                    found == DataDir::Empty,
                    "invalid datadir; both member and proxy directories exist"
                );
                tracing::info!(data_dir, dir_type = kind, "server has already been initialized");
                found = if kind == "member" { DataDir::Member } else { DataDir::Proxy };
            }
            // These hold generated certificates, and the data that `--auto-join` or etcdutl has moved aside.
            "fixtures" | "removed" => {}
            name if name.starts_with("old-") => {}
            _ => {
                tracing::warn!(filename = name, data_dir, "found invalid file under data directory")
            }
        }
    }
    Ok(found)
}

/// Warns if other users may have access to the data directory. As in etcd, the member starts all the same.
fn warn_of_permissions(data_dir: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt as _;
    const PRIVATE: u32 = 0o700;
    let Ok(found) = std::fs::metadata(data_dir) else { return };
    let mode = found.permissions().mode() & 0o777;
    if mode != PRIVATE {
        let error = format!(
            "directory {:?} exist, but the permission is \"{mode:o}\". The recommended permission is \"{PRIVATE:o}\" to prevent \
             possible unprivileged access to the data",
            data_dir.display().to_string()
        );
        tracing::warn!(error, "check file permission");
    }
}

fn log_arguments(args: &[String]) {
    tracing::info!(args = ?without_secrets(args), "Running: ");
}

/// Returns the command line without passwords.
fn without_secrets(args: &[String]) -> Vec<String> {
    let mut is_secret = false;
    let mut previous = "";
    args.iter()
        .map(|arg| {
            let was_secret = std::mem::take(&mut is_secret);
            let bare = arg.trim_start_matches('-');
            let flag = std::mem::replace(&mut previous, bare);
            match bare.split_once('=') {
                _ if was_secret || config_reader::without_store_credentials(flag, arg) != arg => {
                    "***".to_owned()
                }
                Some((name, value))
                    if config_reader::without_store_credentials(name, value) != value =>
                {
                    format!("--{name}=***")
                }
                Some((name, _)) if config_reader::may_have_password(name) => {
                    format!("--{name}=***")
                }
                _ => {
                    is_secret = arg.starts_with('-') && config_reader::may_have_password(bare);
                    log::without_passwords(arg)
                }
            }
        })
        .collect()
}

/// Whether etcd logs this notice after the command line.
fn follows_command_line(notice: &Notice) -> bool {
    matches!(notice, Notice::DataDirDefault { .. })
}

fn report(notice: &Notice) {
    match notice {
        Notice::EnvironmentUsed { name, value } => {
            tracing::info!(
                variable_name = name,
                variable_value = value,
                "recognized and used environment variable"
            );
        }
        Notice::EnvironmentUnknown { name } => {
            // etcd logs the value too. It may be a password, since the variable may be a misspelt one.
            tracing::warn!(
                environment_variable = format!("{name}=***"),
                "unrecognized environment variable"
            );
        }
        Notice::EnvironmentSpecial { key, value } => {
            tracing::warn!(key, value, "cannot set special environment variable");
        }
        Notice::FileLoaded { path } => tracing::info!(
            path,
            "loaded server configuration, other configuration command line flags and environment variables will be ignored if \
             provided"
        ),
        Notice::KeyUnknown { key } => {
            tracing::warn!(key, "unknown key in the configuration file; it has no effect");
        }
        Notice::Sources { command_line, environment, file, ignored } => {
            tracing::info!(
                command_line = ?command_line,
                environment = ?environment,
                config_file = ?file,
                "configuration values that are not defaults"
            );
            if !ignored.is_empty() {
                tracing::warn!(
                    ignored = ?ignored,
                    "flags and environment variables are ignored next to a configuration file"
                );
            }
        }
        Notice::DataDirDefault { path } => {
            tracing::warn!(data_dir = path, "'data-dir' was empty; using default");
        }
        Notice::DefaultName => tracing::warn!(
            name = "default",
            "it isn't recommended to use default name, please set a value for --name. Note that etcd might run into issue when \
             multiple members have the same default name"
        ),
        Notice::Warning(text) => tracing::warn!("{text}"),
        Notice::Information(text) => tracing::info!("{text}"),
    }
}

fn print_stdout(text: &str) {
    // If the pipe is closed, the reader wants no more.
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_is_shown_without_the_credentials_of_a_store() {
        let args =
            ["--backup-url=s3://k:a/b@c", "--backup-s3-endpoint", "h?key=a", "--backup-url=/b"];
        let shown = without_secrets(&args.map(str::to_owned));
        assert_eq!(shown, ["--backup-url=***", "--backup-s3-endpoint", "***", "--backup-url=/b"]);
    }

    #[test]
    fn library_has_the_defaults_of_the_flags() {
        let mut of_flags = config_reader::read(&["--data-dir=d".to_owned()], &[]).unwrap().config;
        // This list is only for the log and the metrics. The effects of the gates have fields of their own.
        of_flags.features.clear();
        // And this one is only for `etcdctl config show`.
        of_flags.settings.clear();
        // Only `etcdctl doctor` calls this.
        of_flags.restart_check = None;
        assert_eq!(format!("{:?}", server::Config::new("d")), format!("{of_flags:?}"));
    }
}
