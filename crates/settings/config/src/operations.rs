//! Settings of the operator features that etcd does not have. All are off by default.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::Config;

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
        let location = backup_store::Location::parse(&self.url)
            .map_err(|error| format!("--backup-url: {error}"))?;
        if location.folder().is_some() {
            return Ok(());
        }
        self.store_options().check().map_err(|error| format!("--backup-s3-endpoint: {error}"))
    }

    /// Returns the arguments with which `etcdutl` reaches the store. Invalid ones are left out, because they may contain credentials.
    #[doc(hidden)]
    pub fn tool_arguments(&self, options: &BackupOptions) -> Vec<String> {
        if self.check().is_err() {
            return Vec::new();
        }
        let flags = [
            ("endpoint", self.s3_endpoint.clone()),
            ("endpoint-ca", self.s3_endpoint_ca.as_ref().map(|path| path.display().to_string())),
            (
                "addressing-style",
                options
                    .s3_path_style
                    .map(|is_path| if is_path { "path" } else { "virtual" }.to_owned()),
            ),
            ("region", self.s3_region.clone()),
            ("instance-credentials", self.s3_instance_credentials.then(|| "true".to_owned())),
        ];
        let flags =
            flags.into_iter().filter_map(|(name, value)| Some(format!("--s3-{name}={}", value?)));
        [self.url.clone()]
            .into_iter()
            .chain(flags.filter(|_| self.url.starts_with("s3://")))
            .collect()
    }

    #[doc(hidden)]
    pub fn store_options(&self) -> backup_store::Options {
        backup_store::Options {
            endpoint: self.s3_endpoint.clone(),
            endpoint_ca: self.s3_endpoint_ca.clone(),
            region: self.s3_region.clone(),
            instance_credentials: self.s3_instance_credentials,
            ..backup_store::Options::default()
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

/// Further settings of [`Backup`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Whether backups are compressed with zstd.
    pub compress: bool,
    /// Public keys of age for which backups are compressed and encrypted.
    pub recipients: Vec<String>,
    /// Number of days whose last full backup is kept too.
    pub keep_daily: usize,
    /// Number of weeks whose last full backup is kept too.
    pub keep_weekly: usize,
    /// Whether backups without recipients may be written to a store that has encrypted ones: `--backup-recipient=none`.
    pub allows_plain_text: bool,
    /// Names of the retention flags that are set explicitly, such as `backup-keep-daily`. A value that is not the default counts as explicit
    /// too. Only an explicit setting shortens the retention of a store.
    pub explicit_retention: Vec<String>,
    /// Whether the S3 bucket is in the path instead of the host name. The default is true with an endpoint.
    pub s3_path_style: Option<bool>,
}

impl BackupOptions {
    /// Returns true if the operator has chosen this value of a retention flag.
    #[doc(hidden)]
    #[must_use]
    pub fn is_explicit(&self, name: &str, value: &str) -> bool {
        self.explicit_retention.iter().any(|explicit| explicit == name)
            || crate::table::find(name).is_some_and(|flag| flag.default != value)
    }

    #[doc(hidden)]
    pub fn set_s3_addressing_style(&mut self, style: &str) -> Result<(), String> {
        self.s3_path_style = backup_store::Options::parse_addressing_style(style)
            .map_err(|error| format!("--backup-s3-addressing-style: {error}"))?;
        Ok(())
    }

    /// Checks the public keys.
    ///
    /// # Errors
    /// One is invalid. The message omits it.
    pub fn check(&self) -> Result<(), String> {
        self.codec().map(drop)
    }

    #[doc(hidden)]
    pub fn codec(&self) -> Result<backup_store::Codec, String> {
        backup_store::Codec::new(self.compress, &self.recipients)
            .map_err(|error| format!("--backup-recipient: {error}"))
    }
}

/// The audit log.
#[derive(Clone)]
pub struct AuditLog {
    /// Whether it also records reads.
    pub includes_reads: bool,
    /// Opens its outputs. The member calls it at the start and at each reload, on a thread that may block.
    pub open: Arc<dyn Fn() -> Result<AuditOutputs, String> + Send + Sync>,
}

/// An opened output of the audit log. Each write has whole lines.
pub trait AuditOutput: std::io::Write + fmt::Debug + Send {}

impl<T: std::io::Write + fmt::Debug + Send> AuditOutput for T {}

/// All outputs of the audit log.
pub type AuditOutputs = Vec<Box<dyn AuditOutput>>;

impl fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditLog")
            .field("includes_reads", &self.includes_reads)
            .finish_non_exhaustive()
    }
}

/// Reads the configuration again, on a thread that may block. It changes nothing itself.
#[derive(Clone)]
pub struct Reloader(pub Arc<dyn Fn() -> Result<Reloaded, String> + Send + Sync>);

/// The result of a [`Reloader`].
pub struct Reloaded {
    /// The new configuration. The member takes it through [`Config::with_reloaded`].
    pub config: Config,
    /// Called if the member accepts it, for settings of the process.
    pub commit: Box<dyn FnOnce() + Send>,
}

impl fmt::Debug for Reloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reloader")
    }
}

impl Config {
    #[doc(hidden)]
    pub fn check_backup(&self) -> Result<(), String> {
        self.backup
            .iter()
            .try_for_each(|backup| backup.check().and_then(|()| self.backup_options.check()))
    }

    /// Returns this configuration with the fields of `new` that can change while a member runs.
    #[must_use]
    pub fn with_reloaded(&self, new: Self) -> Self {
        let declared = self.with_reloaded_fields(&new);
        Self {
            auto_compaction: new.auto_compaction,
            rate_limits: new.rate_limits,
            address_rate_limits: new.address_rate_limits,
            audit: new.audit,
            backup: new.backup,
            backup_options: new.backup_options,
            peer_tls: tls::Settings { names: new.peer_tls.names, ..self.peer_tls.clone() },
            settings: new.settings,
            ..declared
        }
    }
}
