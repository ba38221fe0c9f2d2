//! Lists a store, and deletes from it.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use backup_format::{
    Catalog, ChainId, Damage, Deletion, MANIFEST_BYTES_MAX, Manifest, Name, Object, Part,
    Retention, Scope, Time,
};
use bytes::Bytes;
use futures_util::future::join_all;

use super::Store;
use crate::backend::Level;
use crate::{Error, REQUESTS_MAX};

impl Store {
    /// Lists the top level, reads the manifests, and lists the logs of `scope`.
    ///
    /// # Errors
    /// The store fails. A damaged or unreadable chain is not an error, but is in [`Catalog::problems`].
    pub async fn catalog(&self, scope: Scope) -> Result<Catalog, Error> {
        let without_retries = Self { retry_timeout: Duration::ZERO, ..self.clone() };
        let mut catalog = self.retry(|| without_retries.top_level()).await?;
        self.list_logs(&mut catalog, scope).await?;
        Ok(catalog)
    }

    /// Adds the logs of `scope` to a catalogue.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn list_logs(&self, catalog: &mut Catalog, scope: Scope) -> Result<(), Error> {
        loop {
            let missing = catalog.missing_logs(scope);
            if missing.is_empty() {
                return Ok(());
            }
            for chain in missing {
                match self.list_folder(&format!("{chain}.log")).await {
                    Err(error) if error.is_outage() => return Err(error),
                    listed => catalog.add_log(chain, listed.map_err(|error| error.to_string())),
                }
            }
            catalog.update();
        }
    }

    /// Lists the top level and all logs, sorted by name.
    ///
    /// # Errors
    /// The store fails.
    pub async fn list(&self) -> Result<Vec<Object>, Error> {
        let Level { mut objects, folders } = self.list_level("").await?;
        for folder in folders.iter().filter(|folder| Name::log_folder_chain(folder).is_some()) {
            objects.extend(self.list_folder(folder).await?);
        }
        objects.sort();
        Ok(objects)
    }

    /// Deletes the chains that the backup `newest` supersedes and the remains of interrupted uploads, and summarises old logs.
    /// Unless that backup `is_verified`, it is read back first. Returns the number of deleted objects.
    ///
    /// # Errors
    /// The store fails. A chain that it refuses to delete does not keep the others. The next call continues the work.
    pub async fn prune(
        &self,
        retention: &Retention,
        newest: ChainId,
        is_verified: bool,
    ) -> Result<usize, Error> {
        let catalog = self.catalog(Scope::Prune(*retention, newest)).await?;
        let deletions = catalog.prune(retention, newest);
        if let Some(chain) = catalog.chain(newest).filter(|_| !is_verified)
            && deletions.iter().any(|deletion| deletion.part != Part::Leftovers)
        {
            self.verify(&chain.manifest).await?;
        }
        let mut refusal = Ok(());
        for deletion in &deletions {
            match self.delete_all(deletion).await {
                Err(error) if error.is_outage() => return Err(error),
                result => refusal = refusal.and(result),
            }
        }
        for summary in catalog.new_summaries(newest) {
            if deletions.iter().all(|deletion| deletion.chain != summary.chain()) {
                refusal = refusal.and(self.put_log(&summary, Bytes::new()).await);
            }
        }
        refusal.map(|()| deletions.iter().map(|deletion| deletion.names.len()).sum())
    }

    /// Deletes a part of a chain.
    ///
    /// # Errors
    /// The store fails.
    pub async fn delete_all(&self, deletion: &Deletion) -> Result<(), Error> {
        for name in &deletion.names {
            self.delete(name).await?;
        }
        Ok(())
    }

    async fn top_level(&self) -> Result<Catalog, Error> {
        let Level { objects, folders } = self.list_level("").await?;
        let chains = chains_with_manifests(&objects);
        let mut manifests = BTreeMap::new();
        for batch in chains.chunks(REQUESTS_MAX) {
            let results = join_all(batch.iter().map(|chain| self.manifest(*chain))).await;
            for (&chain, result) in batch.iter().zip(results) {
                let result = match result {
                    Err(error) if error.is_outage() => {
                        match self.returns_another(&chains, chain).await {
                            true => self.manifest(chain).await,
                            false => return Err(error),
                        }
                    }
                    result => result,
                };
                let manifest = match result {
                    Ok(manifest) => Ok(manifest),
                    Err(error) if error.is_not_found() => continue,
                    Err(Error::Damaged { cause, .. }) => Err(Damage::Manifest(cause)),
                    Err(error) => Err(Damage::Unreadable(error.to_string())),
                };
                manifests.insert(chain, manifest);
            }
        }
        let now = Time::from_unix(UNIX_EPOCH.elapsed().unwrap_or_default());
        Ok(Catalog::new(&objects, &folders, manifests, now))
    }

    /// Returns true if the store responds for another manifest, so that a failure concerns one object and is no outage.
    async fn returns_another(&self, chains: &[ChainId], failed: ChainId) -> bool {
        let Some(other) = chains.iter().rfind(|other| **other != failed) else { return false };
        !self.manifest(*other).await.is_err_and(|error| error.is_outage())
    }

    async fn manifest(&self, chain: ChainId) -> Result<Manifest, Error> {
        let name = Name::Manifest(chain).to_string();
        Manifest::decode(&self.get(&name, MANIFEST_BYTES_MAX).await?)
            .map_err(|cause| self.damaged(&name, cause))
    }

    async fn list_folder(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let mut objects = self.list_level(folder).await?.objects;
        objects.iter_mut().for_each(|object| object.name = format!("{folder}/{}", object.name));
        Ok(objects)
    }

    async fn list_level(&self, folder: &str) -> Result<Level, Error> {
        self.retry(|| async {
            self.backend.list(folder).await.map_err(|cause| self.failed("list", folder, cause))
        })
        .await
    }
}

fn chains_with_manifests(objects: &[Object]) -> Vec<ChainId> {
    let names = objects.iter().filter_map(|object| Name::parse(&object.name));
    names.filter(|name| matches!(name, Name::Manifest(_))).map(|name| name.chain()).collect()
}
