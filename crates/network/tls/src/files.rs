//! The files of an [`Acceptor`](crate::Acceptor) or a [`Connector`](crate::Connector), and their content in use.
//!
//! Each handshake begins with [`Files::refresh`], which reloads changed files on a blocking thread. So a mount that hangs stops no
//! thread that serves connections. It delays handshakes by [`RELOAD_LIMIT`], and they then use the last good content.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use locks::Mutex;
use rustls::sign::SingleCertAndKey;
use tokio::task::JoinHandle;

use crate::file_backed::FileBacked;
use crate::pair::LoadedPair;
use crate::rules::Rules;
use crate::verify::{Trusted, Verifier};
use crate::x509::Purpose;
use crate::{Certificate, Error, Pair, Pem, Settings, Validity, fingerprint, pem};

/// How long a handshake waits for its files. Peers give up on a handshake after five seconds by default.
const RELOAD_LIMIT: Duration = Duration::from_secs(2);

/// How often the CA file and the CRL are looked at between handshakes, for the open connections.
const TRUST_INTERVAL: Duration = Duration::from_secs(1);

const WAS_LOADED: &str = "the files were usable when they were first loaded";

/// The setting that names a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    /// [`Settings::pair`].
    Pair,
    /// The same, if this process got it from [`generate`](crate::generate). It is renewed before it expires.
    Generated,
    /// [`Settings::client_pair`].
    ClientPair,
    /// [`Settings::trusted_ca`].
    TrustedCa,
    /// [`Settings::revoked`].
    Crl,
}

/// The state of a file.
#[derive(Debug, Clone)]
pub struct FileStatus {
    /// Its setting.
    pub kind: FileKind,
    /// The certificates or CRLs in use. After an `error`, they are those of an earlier version of the file.
    pub in_use: Vec<InUse>,
    /// The number and the [`fingerprint()`] of the trusted CAs or revoked serial numbers in use, if there are any.
    pub trust: Option<String>,
    /// Why the current file is not in use.
    pub error: Option<String>,
}

/// A certificate, or a CRL with a time for its next update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InUse {
    /// Its subject, or the issuer of a CRL.
    pub subject: String,
    /// Its serial number; empty for a CRL.
    pub serial: String,
    /// Its validity.
    pub validity: Validity,
}

#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) settings: Settings,
    pair: Option<(FileKind, FileBacked<LoadedPair>)>,
    /// `None` if the other side is not verified.
    trusted: Option<FileBacked<Trusted>>,
    pub(crate) rules: Arc<Rules>,
    /// When the last reload for a handshake began. Locked while one runs, so that a hung mount takes only one thread.
    reloaded_at: Arc<tokio::sync::Mutex<Instant>>,
    /// The task of [`Files::keep_reloading`]. Locked only to start it.
    reloading: Mutex<Option<JoinHandle<()>>>,
}

impl Files {
    /// Reads the files for connections whose other side has this purpose.
    pub(crate) fn load(settings: &Settings, other: Purpose, rules: Rules) -> Result<Self, Error> {
        Self::with_pem(settings, Pem::default(), other, rules)
    }

    /// The same, but the parts of `texts` take the place of their files.
    pub(crate) fn with_pem(
        settings: &Settings,
        texts: Pem,
        other: Purpose,
        rules: Rules,
    ) -> Result<Self, Error> {
        let (client_pair, verifies) = match other {
            Purpose::Server => (settings.client_pair.clone(), !settings.skip_server_check),
            Purpose::Client => (None, settings.asks_for_certificates()),
        };
        let kind = match &settings.pair {
            #[cfg(unix)]
            Some(pair) if crate::generated::is_owned(pair) => FileKind::Generated,
            Some(_) | None => FileKind::Pair,
        };
        let pair = client_pair
            .map(|pair| (FileKind::ClientPair, pair))
            .or(settings.pair.clone().map(|pair| (kind, pair)));
        let watch = |pair: Pair| {
            FileBacked::new(vec![pair.certificate.clone(), pair.key.clone()], move |old| {
                LoadedPair::load(&pair, old)
            })
        };
        let ca = settings.trusted_ca.clone();
        let trusted = verifies.then(|| {
            if let Some(text) = texts.ca {
                return FileBacked::new(Vec::new(), move |_| {
                    trusted_in(
                        pem::Source { path: Path::new("the CA in memory"), text: Some(&text) },
                        other,
                    )
                });
            }
            FileBacked::new(Vec::from_iter(ca.clone()), move |_| {
                read_trusted(ca.as_deref(), other)
                    .inspect(|_| ca.iter().for_each(|path| pem::warn_if_skipped(path)))
            })
        });
        let identity = texts.identity.map(|(certificate, key)| {
            (
                FileKind::ClientPair,
                FileBacked::new(Vec::new(), move |_| LoadedPair::from_pem(&certificate, &key)),
            )
        });
        let files = Self {
            settings: settings.clone(),
            pair: identity.or(pair.map(|(kind, pair)| (kind, watch(pair)))),
            trusted,
            rules: Arc::new(rules),
            reloaded_at: Arc::new(tokio::sync::Mutex::new(Instant::now())),
            reloading: Mutex::default(),
        };
        files.reload()?;
        Ok(files)
    }

    /// Reloads the files that have changed. Blocks. Once this has succeeded, it never fails.
    fn reload(&self) -> Result<(), Error> {
        if let Some(trusted) = &self.trusted {
            trusted.reload()?;
        }
        self.reload_pair().map(drop)
    }

    /// Waits for a reload that begins after this call, for at most [`RELOAD_LIMIT`].
    pub(crate) async fn refresh(self: &Arc<Self>) {
        let called_at = Instant::now();
        let reloading = async {
            let mut reloaded_at = Arc::clone(&self.reloaded_at).lock_owned().await;
            if *reloaded_at > called_at {
                return Ok(());
            }
            let files = Arc::clone(self);
            let reload = move || {
                *reloaded_at = Instant::now();
                if files.trusted.is_some() {
                    files.rules.reload();
                }
                let result = files.reload();
                drop(reloaded_at);
                result.map_err(|error| error.to_string())
            };
            tokio::task::spawn_blocking(reload).await.map_err(|error| error.to_string())?
        };
        let result = tokio::time::timeout(RELOAD_LIMIT, reloading).await;
        if let Err(error) = result.unwrap_or_else(|_| Err("reading the files timed out".to_owned()))
        {
            tracing::warn!(error, "failed to reload a TLS file; its previous content stays in use");
        }
    }

    /// Returns a number that grows with each change of the trusted CAs or the CRL; `None` if the other side is not verified.
    pub(crate) fn trust_version(&self) -> Option<u64> {
        Some(self.trusted.as_ref()?.version() + self.rules.version())
    }

    /// Makes sure that a task reloads the CA file and the CRL every [`TRUST_INTERVAL`], for as long as `self` exists.
    pub(crate) fn keep_reloading(self: &Arc<Self>) {
        let mut task = self.reloading.lock();
        // The task also ends with its runtime.
        if task.as_ref().is_none_or(JoinHandle::is_finished) {
            *task = Some(tokio::spawn(reload_trust(Arc::downgrade(self))));
        }
    }

    /// Returns the verifier for one handshake.
    pub(crate) fn verifier(&self, host: Option<&str>) -> Arc<Verifier> {
        Arc::new(Verifier {
            trusted: self.trusted.as_ref().map(|trusted| trusted.current().expect(WAS_LOADED)),
            rules: Arc::clone(&self.rules),
            host: host.map(str::to_owned),
        })
    }

    /// Returns this side's certificate for one handshake.
    pub(crate) fn resolver(&self) -> Option<Arc<SingleCertAndKey>> {
        let (_, pair) = self.pair.as_ref()?;
        Some(Arc::new(Arc::clone(&pair.current().expect(WAS_LOADED).key).into()))
    }

    /// Reloads the files that have changed, and describes all.
    pub(crate) fn status(&self) -> Vec<FileStatus> {
        let describe = |certificates: &[Certificate]| {
            let one = |found: &Certificate| InUse {
                subject: found.subject.clone(),
                serial: found.serial.clone(),
                validity: found.validity,
            };
            certificates.iter().map(one).collect()
        };
        let pair = self.pair.as_ref().map(|(kind, pair)| FileStatus {
            kind: *kind,
            in_use: self
                .reload_pair()
                .ok()
                .flatten()
                .map(|loaded| describe(&loaded.chain))
                .unwrap_or_default(),
            trust: None,
            error: pair.error(),
        });
        let trusted =
            self.trusted.as_ref().filter(|_| self.settings.trusted_ca.is_some()).map(|trusted| {
                FileStatus {
                    kind: FileKind::TrustedCa,
                    in_use: trusted
                        .reload()
                        .map(|loaded| describe(&loaded.certificates))
                        .unwrap_or_default(),
                    // A renewed CA admits the same certificates.
                    trust: trusted.current().ok().and_then(|loaded| {
                        summary(
                            "trusted",
                            loaded
                                .certificates
                                .iter()
                                .map(|ca| [&ca.raw_subject, ca.public_key()].concat())
                                .collect(),
                        )
                    }),
                    error: trusted.error(),
                }
            });
        [pair, trusted, self.trusted.as_ref().and_then(|_| self.rules.crl_status())]
            .into_iter()
            .flatten()
            .collect()
    }

    fn reload_pair(&self) -> Result<Option<Arc<LoadedPair>>, Error> {
        let Some((kind, pair)) = &self.pair else { return Ok(None) };
        let loaded = pair.reload()?;
        match self.settings.pair.as_ref().filter(|_| *kind == FileKind::Generated) {
            #[cfg(unix)]
            Some(files) if crate::generated::renew_if_due(files, &loaded.chain[0]) => {
                pair.reload().map(Some)
            }
            Some(_) | None => Ok(Some(loaded)),
        }
    }
}

/// A mount that hangs stops this task and one blocking thread.
async fn reload_trust(files: Weak<Files>) {
    loop {
        tokio::time::sleep(TRUST_INTERVAL).await;
        let Some(files) = files.upgrade() else { return };
        let reload = move || {
            files.rules.reload();
            if let Some(trusted) = &files.trusted {
                trusted.reload().expect(WAS_LOADED);
            }
        };
        if let Err(error) = tokio::task::spawn_blocking(reload).await {
            tracing::debug!(%error, "stopped reloading TLS files");
            return;
        }
    }
}

/// See [`FileStatus::trust`].
pub(crate) fn summary(what: &str, items: BTreeSet<impl AsRef<[u8]>>) -> Option<String> {
    (!items.is_empty()).then(|| format!("{} {what} (hash {})", items.len(), fingerprint(&items)))
}

pub(crate) fn read_trusted(file: Option<&Path>, purpose: Purpose) -> Result<Trusted, Error> {
    let Some(path) = file else { return Ok(Trusted::system()?) };
    trusted_in(pem::Source::file(path), purpose)
}

fn trusted_in(source: pem::Source<'_>, purpose: Purpose) -> Result<Trusted, Error> {
    pem::load(|selection| {
        let certificates = pem::authorities(source, purpose, selection)?
            .into_iter()
            .map(|der| Certificate::parse_in(source.path, &der));
        Ok(Trusted::new(certificates.collect::<Result<_, _>>()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn handshakes_use_the_last_content_while_a_reload_hangs() {
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let ended = Mutex::new(ended);
        let file = tempfile::NamedTempFile::new().unwrap();
        let trusted = FileBacked::new(vec![file.path().to_owned()], move |previous| {
            if previous.is_some() {
                ended.lock_for_long().recv().unwrap_err();
            }
            Ok(Trusted::new(Vec::new()))
        });
        let first = trusted.reload().unwrap();
        let files = Arc::new(Files {
            settings: Settings::default(),
            pair: None,
            trusted: Some(trusted),
            rules: Arc::default(),
            reloaded_at: Arc::new(tokio::sync::Mutex::new(Instant::now())),
            reloading: Mutex::default(),
        });
        let is_first = || Arc::ptr_eq(files.verifier(None).trusted.as_ref().unwrap(), &first);
        std::fs::write(&file, "changed").unwrap();
        tokio::join!(files.refresh(), files.refresh());
        assert!(is_first());
        drop(end);
        drop(files.reloaded_at.lock().await);
        assert!(!is_first());
    }

    #[test]
    fn ascii_block_after_utf_16_is_reported() {
        let block = pem::encode("X509 CRL", b"list");
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut bytes: Vec<u8> =
            format!("\u{feff}{block}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        // With an even length, the whole file is valid UTF-16.
        bytes.extend(block.repeat(2).into_bytes());
        std::fs::write(&file, bytes).unwrap();
        let problem = pem::parse(&pem::read(file.path()).unwrap()).problem.unwrap();
        assert!(problem.contains("a mix of formats"), "{problem}");
    }

    #[test]
    fn bundle_has_all_its_cas_however_it_is_saved() {
        let [a, b] = ["a", "b"]
            .map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap().cert.pem());
        let invalid = pem::encode("CERTIFICATE", b"etcd skips this after a space");
        let file = tempfile::NamedTempFile::new().unwrap();
        let bundles: [Vec<u8>; 5] = [
            format!("\u{feff}{a}\u{feff}{b}").into(),
            format!("{}{b}", a.trim_end()).into(),
            format!("{a}{b}").replace('\n', "\r").into(),
            format!("\u{feff}{a}{b}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            format!("{a} {invalid}{b}").into(),
        ];
        for bundle in bundles {
            std::fs::write(&file, bundle).unwrap();
            assert_eq!(
                read_trusted(Some(file.path()), Purpose::Client).unwrap().certificates.len(),
                2
            );
        }
    }
}
