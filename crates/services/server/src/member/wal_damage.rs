//! The remedy for a start that finds its WAL damaged or outdated: the member comes back under a new ID.
//!
//! The files stay unchanged until the old ID is removed, so an interrupted start finds the same damage again.

use gotext::shell_quote;
use prost::Message as _;
use proto::etcdserverpb::Metadata;

use super::auto_join;
use super::bootstrap::{self, StartError};
use super::joining::Joining;
use super::probes::Probes;
use super::serve::Listeners;
use super::start::run_blocking;
use super::tls_setup::MemberTls;
use crate::config::Config;
use crate::observe::log_format;

/// Logs the commands that replace the member. Replaces it if `--auto-join` can, and otherwise returns the error.
pub(super) async fn replace_member(
    error: ::bootstrap::Error,
    config: &mut Config,
    tls: &MemberTls,
    listeners: &mut Listeners,
    probes: &Probes,
) -> Result<Joining, StartError> {
    let own_config = config.clone();
    let advice = run_blocking(move || advice(&own_config)).await?;
    tracing::error!(%error, advice, "the WAL is damaged or outdated, so this member must not vote again");
    auto_join::rejoin(config, tls, listeners, probes).await?.ok_or(StartError::Open(error))
}

fn advice(config: &Config) -> Result<String, StartError> {
    let dirs = bootstrap::open_dirs(config)?;
    // The damage may include the ID.
    let id = wal::metadata(&dirs.wal_parent, &dirs.wal_name)
        .ok()
        .and_then(|metadata| Metadata::decode(metadata).ok())
        .map_or("MEMBER_ID".to_owned(), |metadata| ids::MemberId(metadata.node_id).to_string());
    let urls = log_format::urls(&config.initial_advertise_peer_urls).join(",");
    let data = config.data_dir.display().to_string();
    let wal = config.has_dedicated_wal_dir().then(|| {
        format!(
            " --source-wal-dir {}",
            shell_quote(&format!("{data}={}", config.wal_path().display()))
        )
    });
    let (name, urls, data) = (shell_quote(&config.name), shell_quote(&urls), shell_quote(&data));
    Ok(format!(
        "If this member was just restored, restore it again. Otherwise check the disk. \
         If the other members have a quorum, move this member's data and WAL away, and run `etcdctl member replace {id} \
         {name} --peer-urls {urls}` against them; --auto-join does that by itself. If it is the only member, or a majority is damaged, \
         stop all members and run `etcdutl recover {data}{} --data-dir NEW_DIRECTORY --name {name} --initial-advertise-peer-urls {urls}`, \
         with the other members' directories as further arguments",
        wal.unwrap_or_default()
    ))
}
