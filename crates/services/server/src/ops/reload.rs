//! Reloads `--runtime-config-file`. Everything that can fail comes first, so an invalid file changes nothing.
//!
//! A reload is stricter than a start: it also refuses new values that cannot work, because it can keep the old ones. A mistake that is
//! already in force does not block other changes.
//!
//! The compactor and the backups follow the configuration in force themselves.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup_store::{Location, Store};
use diagnosis::Settings;
use rustix::fs::{Access, AtFlags, CWD};
use rustix::io::Errno;
use stages::apply::Request;
use tls::Names;

use crate::access::{ConnectionInfo, Tokens};
use crate::config::{AuditLog, AuditOutputs, Config, Reloaded, Reloader};
use crate::observe::audit::{Fields, Record, Verdict};
use crate::state::Server;

/// Limit on opening and reading all files. It is below the default timeout of etcdctl.
const FILES_TIMEOUT: Duration = Duration::from_secs(4);

/// A configuration that is valid, with its files opened.
struct Prepared {
    config: Config,
    /// `None` if the tokens stay.
    tokens: Option<Tokens>,
    audit_outputs: AuditOutputs,
    commit: Box<dyn FnOnce() + Send>,
}

/// The origin of a reload, for the audit log.
#[derive(Debug, Default)]
pub(crate) struct Requester {
    /// The gRPC method or the signal.
    pub(crate) via: &'static str,
    pub(crate) user: Option<String>,
    pub(crate) connection: ConnectionInfo,
}

/// Reloads, and logs the result. Returns why nothing has changed.
pub(crate) async fn reload(server: &Arc<Server>, requester: Requester) -> Result<(), String> {
    let reloader =
        server.config.reloader.clone().ok_or("this member has no --runtime-config-file")?;
    let guard = Arc::clone(&server.runtime.reloading).lock_owned().await;
    let server = Arc::clone(server);
    // It completes even if the caller leaves.
    let reloading = tokio::spawn(async move {
        let preparing = tokio::task::spawn_blocking({
            let server = Arc::clone(&server);
            move || prepare(&server, &reloader)
        });
        let result = match tokio::time::timeout(FILES_TIMEOUT, preparing).await {
            Ok(Ok(prepared)) => prepared.and_then(|prepared| apply(&server, prepared, &requester)),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => {
                Err("timed out opening the file, a JWT key, the backup store or an audit output"
                    .to_owned())
            }
        };
        if let Err(error) = &result {
            tracing::error!(
                error,
                "failed to reload the runtime configuration; nothing has changed"
            );
        }
        *server.runtime.error() = result.clone().err();
        drop(guard);
        result
    });
    reloading.await.map_err(|error| error.to_string())?
}

/// Blocks, and changes nothing.
fn prepare(server: &Server, Reloader(read): &Reloader) -> Result<Prepared, String> {
    let old = server.runtime.get();
    let Reloaded { config, commit } = read()?;
    let new = old.with_reloaded(config);
    check_quota(server, &old, &new)?;
    check_peer_names(&old, &new)?;
    new.check_backup()?;
    check_store(&old, &new)?;
    let tokens = Tokens::of_config(&new)
        .and_then(|tokens| tokens.check_version(server.local.version).map(|()| tokens));
    let tokens = tokens.map_err(|error| error.of_flag())?;
    let is_signed = tokens.is_signed() && server.access.tokens().is_signed();
    if !is_signed && new.auth_token != old.auth_token {
        return Err("--auth-token: only the options of jwt can change without a restart".to_owned());
    }
    let known = server.access.tokens().defects(&old);
    if let Some(defect) = tokens.defects(&new).into_iter().find(|defect| !known.contains(defect)) {
        return Err(defect.to_owned());
    }
    Ok(Prepared {
        audit_outputs: open_audit(&new)?,
        config: new,
        tokens: is_signed.then_some(tokens),
        commit,
    })
}

fn apply(server: &Server, prepared: Prepared, requester: &Requester) -> Result<(), String> {
    let (old, Prepared { config: new, tokens, audit_outputs, commit }) =
        (server.runtime.get(), prepared);
    let changed = new.settings.iter().filter(|new| {
        !old.settings.iter().any(|old| (&old.name, &old.value) == (&new.name, &new.value))
    });
    let mut details = Fields::default();
    details.text("via", requester.via);
    let of_audit = changed.clone().filter(|setting| setting.name.starts_with("audit-log-"));
    of_audit.clone().for_each(|setting| details.text(&setting.name, &setting.value));
    let change = (of_audit.count() > 0).then(|| Record {
        user: requester.user.as_deref(),
        common_name: requester.connection.client_name().map(Arc::as_ref),
        remote: requester.connection.remote,
        details: Some(&details),
        ..Record::new("AuditSettings", Verdict::Ok)
    });
    configure_audit(server, &new, audit_outputs, change.as_ref())
        .map_err(|error| format!("start the audit log: {error}"))?;
    if let Some(tokens) = tokens {
        server.access.set_tokens(tokens);
    }
    server.rate_limits.configure(&new);
    server.certificates.set_peer_names(&new.peer_tls.names);
    let changed: Vec<String> =
        changed.map(|setting| format!("{}={}", setting.name, setting.value)).collect();
    server.runtime.set(new);
    server.pipeline.node.send_all([Request::SetQuota(server.runtime.quota()).into()]);
    // Before the log level changes, which may hide this line.
    tracing::info!(?changed, "reloaded the runtime configuration");
    commit();
    Ok(())
}

fn check_quota(server: &Server, old: &Config, new: &Config) -> Result<(), String> {
    let size = server.storage.backend.size_when_committed();
    match new.quota_bytes() {
        Some(quota) if quota <= size && old.quota_bytes().is_none_or(|old| quota < old) => {
            Err(format!(
                "--quota-backend-bytes: {quota} is below the size of the database, {size} bytes"
            ))
        }
        Some(_) | None => Ok(()),
    }
}

/// The start has decided from the list how it checks the members that it dials. So only the names in a list can change.
fn check_peer_names(old: &Config, new: &Config) -> Result<(), String> {
    let refusal = match (&old.peer_tls.names, &new.peer_tls.names) {
        (old, new) if old == new => return Ok(()),
        (Names::Common(_), Names::Common(_)) if new.peer_tls.client_pair.is_none() => return Ok(()),
        (Names::Common(_), Names::Common(_)) => {
            "with --peer-client-cert-file, a change needs a restart"
        }
        _ => "adding the first name, or removing the last, needs a restart",
    };
    Err(format!("--peer-cert-allowed-cn: {refusal}"))
}

/// Checks a backup store whose settings have changed, as far as that needs no request and creates no file.
fn check_store(old: &Config, new: &Config) -> Result<(), String> {
    if store_settings(old) == store_settings(new) {
        return Ok(());
    }
    let Some((url, options)) = store_settings(new) else { return Ok(()) };
    let location = Location::parse(url).map_err(|error| format!("--backup-url: {error}"))?;
    if let Some(folder) = location.folder() {
        return check_writable(folder);
    }
    Store::open(&location, &options)
        .map_err(|error| format!("cannot use the backup store: {error}"))?;
    Ok(())
}

fn store_settings(config: &Config) -> Option<(&str, backup_store::Options)> {
    let backup = config.backup.as_ref()?;
    let path_style = config.backup_options.s3_path_style;
    Some((&backup.url, backup_store::Options { path_style, ..backup.store_options() }))
}

/// Checks that this process can write to the folder, or else to its nearest parent that exists.
fn check_writable(folder: &Path) -> Result<(), String> {
    for path in folder.ancestors() {
        // With the dot, a file gives ENOTDIR.
        match rustix::fs::accessat(CWD, path.join("."), Access::WRITE_OK, AtFlags::EACCESS) {
            // A sandbox may lack the call. The first backup then shows whether the folder works.
            Ok(()) | Err(Errno::NOSYS | Errno::PERM) => break,
            Err(Errno::NOENT) => {}
            Err(error) => {
                let cause = gotext::system_error(&error.into());
                return Err(format!("--backup-url: cannot write to {}: {cause}", path.display()));
            }
        }
    }
    Ok(())
}

/// Opens the outputs of the audit log. Blocks.
pub(crate) fn open_audit(config: &Config) -> Result<AuditOutputs, String> {
    config.audit.as_ref().map_or(Ok(Vec::new()), |AuditLog { open, .. }| open())
}

/// Gives the audit log the outputs from [`open_audit`].
pub(crate) fn configure_audit(
    server: &Server,
    config: &Config,
    outputs: AuditOutputs,
    change: Option<&Record<'_>>,
) -> std::io::Result<()> {
    let includes_reads = config.audit.as_ref().is_some_and(|audit| audit.includes_reads);
    server.audit.configure(outputs, includes_reads, change)
}

/// Returns the settings in force.
pub(crate) fn settings(server: &Server) -> Settings {
    let config = server.runtime.get();
    let mut settings = config.settings.clone();
    // These defaults depend on the cluster.
    for setting in settings.iter_mut().filter(|setting| setting.source == "default") {
        match setting.name.as_str() {
            "snapshot-count" => {
                setting.value = config.snapshot_count(server.local.version).to_string()
            }
            "emulated-version" => setting.value = server.local.version.major_minor(),
            _ => {}
        }
    }
    Settings { settings, reload_error: server.runtime.error().clone() }
}
