//! Settings of the operator features that etcd does not have. All are off by default.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Automatic defragmentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoDefrag {
    /// A database with fewer free bytes is defragmented only to stay below the quota.
    pub min_bytes: u64,
}

/// Scheduled backups.
#[derive(Clone, PartialEq, Eq)]
pub struct Backup {
    /// A directory, or `s3://bucket/prefix`.
    pub url: String,
    /// Time between two full backups.
    pub interval: Duration,
    /// Number of full backups to keep. At least 1.
    pub retention: usize,
    /// Time between two uploads of applied entries; `None` if they are not archived.
    pub log_interval: Option<Duration>,
    /// URL of an S3-compatible server; `None` for AWS.
    pub s3_endpoint: Option<String>,
    /// CA file for that server.
    pub s3_endpoint_ca: Option<PathBuf>,
    /// Region of the bucket.
    pub s3_region: Option<String>,
    /// Whether credentials may come from the cloud's metadata service.
    pub s3_instance_credentials: bool,
}

impl Backup {
    /// Checks the URLs, without any I/O.
    ///
    /// # Errors
    /// The backup URL or the S3 endpoint is invalid. The message omits the URL, which may contain credentials.
    pub fn check(&self) -> Result<(), String> {
        let location = archive_store::Location::parse(&self.url)
            .map_err(|error| format!("--backup-url: {error}"))?;
        if location.folder().is_some() {
            return Ok(());
        }
        self.store_options().check().map_err(|error| format!("--backup-s3-endpoint: {error}"))
    }

    pub(crate) fn store_options(&self) -> archive_store::Options {
        archive_store::Options {
            endpoint: self.s3_endpoint.clone(),
            endpoint_ca: self.s3_endpoint_ca.clone(),
            region: self.s3_region.clone(),
            instance_credentials: self.s3_instance_credentials,
            ..archive_store::Options::default()
        }
    }
}

/// Omits the URLs, into which an operator may have put credentials.
impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("interval", &self.interval)
            .field("retention", &self.retention)
            .field("log_interval", &self.log_interval)
            .finish_non_exhaustive()
    }
}
