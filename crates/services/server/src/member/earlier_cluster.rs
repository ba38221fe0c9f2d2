//! Looks for an earlier cluster in the store of `--backup-url`, before a member without data creates a new one.
//!
//! [`backup_format::Catalog::check_new_cluster`] has the rule. A store that cannot be listed may have backups, so it allows no new
//! cluster either. Nothing is written to the store.

use backup_format::{Catalog, FirstState, Scope, Target};
use backup_store::{BlockingStore, Identities, Location, Options, Store};

use crate::config::Config;

/// The restore that the image's entrypoint runs if this member is to create the cluster.
#[derive(Debug, Clone)]
pub struct PlannedRestore {
    /// The URL or the path of the source.
    pub url: String,
    /// The value of `--chain`.
    pub chain: Option<String>,
}

/// Checks that the member may create a cluster, which is empty without `restore`. The error is a message for the operator.
pub(super) async fn check_none(
    config: &Config,
    restore: Option<&PlannedRestore>,
) -> Result<(), String> {
    let Some(backup) = &config.backup else { return Ok(()) };
    let location =
        Location::parse(&backup.url).map_err(|error| format!("--backup-url: {error}"))?;
    let own_restore = restore
        .filter(|restore| Location::parse(&restore.url).is_ok_and(|source| source == location));
    let store = location.to_string();
    let options =
        Options { path_style: config.backup_options.s3_path_style, ..backup.store_options() };
    let listing = tokio::task::spawn_blocking(move || list(&location, &options));
    let listed = listing.await.map_err(|error| format!("list {store}: {error}"))?;
    let catalog = listed.map_err(|error| {
        format!(
            "no cluster is created until the backup store shows that it has no earlier one: {error}"
        )
    })?;
    let first_state = match own_restore {
        Some(restore) => {
            let named = restore.chain.as_deref().map(|text| catalog.find(text)).transpose();
            FirstState::Restored(named.map_err(|error| format!("ETCD_RESTORE_CHAIN: {error}"))?)
        }
        None => FirstState::Unrelated,
    };
    catalog.check_new_cluster(first_state).map_err(|why| {
        format!(
            "no cluster is created beside the backup store {store}: {why}. If the data volumes are not mounted, mount them. Otherwise \
             restore from that store, with `etcdutl snapshot restore --in-place`, with ETCD_RESTORE_URL and ETCD_RESTORE_CHAIN in the \
             image, or with the chart's `restore` values. Remove the revision, index or time of an earlier restore from those settings. \
             To leave those backups behind, or to restore another point of a cluster that \
             a restore has replaced, give the new cluster another --backup-url"
        )
    })
}

/// Blocks until the store has responded or timed out.
fn list(location: &Location, options: &Options) -> Result<Catalog, backup_store::Error> {
    let store = BlockingStore::new(Store::open(location, options)?, Identities::default())?;
    store.run(|store| store.catalog(Scope::Restore(Target::Latest)))
}
