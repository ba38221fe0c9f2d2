//! The manifest, which describes a verified full backup, and the check of a snapshot against it.

use ids::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};
use sha256::Sha256;

use crate::{
    Base, Branch, ChainId, Encoding, FORMAT, FORMAT_CONTINUED, FORMAT_ENCODED, FORMAT_V2_DATA,
    FormatError, HistoryIds, Name, Origin, Point, RetentionRules, Time,
};

/// Largest manifest. Real ones have about 500 bytes.
pub const MANIFEST_BYTES_MAX: usize = 64 * 1024;

/// Length of the SHA-256 that ends a snapshot.
const TRAILER_BYTES: u64 = 32;

/// Describes the start of a chain. All values come from one database transaction. In a continuation, the entries take the place of
/// the snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The chain that starts with this backup.
    pub chain: ChainId,
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// Id of the member that took the backup.
    pub member_id: MemberId,
    /// Name of that member.
    pub member_name: String,
    /// The etcd version that the member reported.
    pub version: String,
    /// Term of the last applied entry.
    pub term: u64,
    /// The state in the backup, and the time at which the copy started.
    pub point: Point,
    /// When the member last saw the cluster empty although the store had backups with keys. This backup does not continue those.
    pub empty_at: Option<Time>,
    /// The ids that the member knew. The checksum leaves them out, because earlier releases must compute the same one; a damaged id
    /// only fails to match.
    pub history_ids: HistoryIds,
    /// Size of the snapshot, including its trailer.
    pub size_bytes: u64,
    /// SHA-256 of the snapshot without its trailer. The trailer has the same value.
    pub sha256: [u8; 32],
    /// `None` in the manifests of earlier releases.
    pub origin: Option<Origin>,
    /// `None` in format 1, which stores the snapshot as it is.
    pub stored: Option<Stored>,
    /// `None` for a full backup.
    pub base: Option<Base>,
    /// `None` in the manifests of earlier releases.
    pub writer: Option<Writer>,
}

/// The settings with which a chain was written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    /// See [`Catalog::retention_in_force`](crate::Catalog::retention_in_force).
    pub retention: RetentionRules,
    /// Whether the writer meant to append a log.
    pub archives_log: bool,
    /// The last request in the chain's first state.
    pub request: Option<crate::RequestMark>,
    /// The last index of the archived log just before. If the log ends earlier now, somebody has deleted a part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_end: Option<u64>,
    /// Duration of the capture. The chain's time is from its end, and the first state can lack the writes since its start.
    #[serde(default)]
    pub capture_ms: u64,
    /// Whether the chain's first state has keys, users or roles of the v2 API.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_v2_data: bool,
}

/// Describes the object of a compressed snapshot, so that it can be verified without a private key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// Its size.
    pub size_bytes: u64,
    /// Its SHA-256, in hexadecimal.
    pub sha256: String,
    /// The public keys for which the chain is encrypted, if it is.
    pub recipients: Vec<String>,
}

/// The JSON form. Ids are hexadecimal strings, as in etcd's logs.
#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    chain: String,
    cluster_id: String,
    member_id: String,
    member_name: String,
    version: String,
    term: u64,
    index: u64,
    revision: i64,
    time_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    empty_at_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "HistoryIds::is_empty")]
    history_ids: HistoryIds,
    size_bytes: u64,
    sha256: String,
    checksum: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<Origin>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stored: Option<Stored>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extension_checksum: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    base: Option<Base>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writer: Option<Writer>,
}

/// The field that manifests of all formats have.
#[derive(Deserialize)]
struct Versioned {
    format: u32,
}

impl Manifest {
    /// Returns the content of the manifest's object.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let document = Document {
            format: self.format(),
            chain: self.chain.to_string(),
            cluster_id: self.cluster_id.to_string(),
            member_id: self.member_id.to_string(),
            member_name: self.member_name.clone(),
            version: self.version.clone(),
            term: self.term,
            index: self.point.index,
            revision: self.point.revision,
            time_ms: self.point.time.0,
            empty_at_ms: self.empty_at.map(|time| time.0),
            history_ids: self.history_ids.clone(),
            size_bytes: self.size_bytes,
            sha256: self.sha256.iter().map(|byte| format!("{byte:02x}")).collect(),
            checksum: self.checksum(),
            origin: self.origin.clone(),
            stored: self.stored.clone(),
            base: self.base,
            writer: self.writer,
            extension_checksum: self.extension_checksum(),
        };
        let mut json = serde_json::to_vec_pretty(&document).expect("strings and numbers are JSON");
        json.push(b'\n');
        json
    }

    /// Decodes a manifest. Unknown fields are ignored.
    ///
    /// # Errors
    /// The manifest is damaged, or has another format version.
    pub fn decode(json: &[u8]) -> Result<Self, FormatError> {
        if json.len() > MANIFEST_BYTES_MAX {
            return Err(FormatError::TooLarge(MANIFEST_BYTES_MAX));
        }
        let malformed = |error: serde_json::Error| FormatError::Malformed(error.to_string());
        let Versioned { format } = serde_json::from_slice(json).map_err(malformed)?;
        if !matches!(format, FORMAT | FORMAT_ENCODED | FORMAT_CONTINUED | FORMAT_V2_DATA) {
            return Err(FormatError::Version(format));
        }
        let document: Document = serde_json::from_slice(json).map_err(malformed)?;
        let id =
            |text| u64::from_str_radix(text, 16).map_err(|_| FormatError::malformed("invalid id"));
        let Document { term, index, revision, time_ms, size_bytes, .. } = document;
        let manifest = Self {
            chain: document.chain.parse()?,
            cluster_id: ClusterId(id(&document.cluster_id)?),
            member_id: MemberId(id(&document.member_id)?),
            member_name: document.member_name,
            version: document.version,
            term,
            point: Point { index, revision, time: Time(time_ms) },
            empty_at: document.empty_at_ms.map(Time),
            history_ids: document.history_ids,
            size_bytes,
            sha256: parse_hash(&document.sha256)
                .ok_or_else(|| FormatError::malformed("invalid SHA-256"))?,
            origin: document.origin,
            stored: document.stored,
            base: document.base,
            writer: document.writer,
        };
        if manifest.checksum() != document.checksum
            || manifest.extension_checksum() != document.extension_checksum
            || manifest.format() != format
        {
            return Err(FormatError::Checksum);
        }
        if revision < 0 || manifest.first().index > index || size_bytes < TRAILER_BYTES {
            return Err(FormatError::malformed("revision or size out of range"));
        }
        Ok(manifest)
    }

    /// Returns how the chain is stored.
    #[must_use]
    pub fn encoding(&self) -> Encoding {
        match &self.stored {
            None => Encoding::Plain,
            Some(stored) if stored.recipients.is_empty() => Encoding::Zstd,
            Some(_) => Encoding::ZstdAge,
        }
    }

    /// Returns the public keys for which the chain is encrypted.
    #[must_use]
    pub fn recipients(&self) -> &[String] {
        self.stored.as_ref().map_or(&[], |stored| &stored.recipients)
    }

    /// Returns the name of the snapshot's object.
    #[must_use]
    pub fn snapshot_name(&self) -> Name {
        self.snapshot_name_in(self.encoding())
    }

    /// Returns the name that the snapshot's object has in this encoding.
    #[must_use]
    pub fn snapshot_name_in(&self, encoding: Encoding) -> Name {
        match self.base {
            None => Name::Snapshot(self.chain, encoding),
            Some(_) => Name::Entries(self.chain, encoding),
        }
    }

    /// Returns the chain with the full backup: this one, unless it is a continuation.
    #[must_use]
    pub fn backup(&self) -> ChainId {
        self.base.map_or(self.chain, |base| base.backup)
    }

    /// Returns the first state that the chain restores. The states from there to [`Manifest::point`] have no times.
    #[must_use]
    pub fn first(&self) -> Point {
        self.base.map_or(self.point, |base| base.point)
    }

    /// Returns the size of the snapshot's object.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.stored.as_ref().map_or(self.size_bytes, |stored| stored.size_bytes)
    }

    /// Returns the branch of the backup's timeline. Earlier releases know only the first one.
    #[must_use]
    pub fn branch(&self) -> Branch {
        self.origin.as_ref().map(|origin| origin.lineage.branch).unwrap_or_default()
    }

    /// Starts to check a snapshot against this manifest.
    #[must_use]
    pub fn check(&self) -> SnapshotCheck {
        SnapshotCheck {
            size_bytes: self.size_bytes,
            sha256: self.sha256,
            seen_bytes: 0,
            hasher: Sha256::new(),
            trailer: Vec::new(),
        }
    }

    /// See [`Writer::has_v2_data`]. False for the chains of releases that did not save the v2 store.
    #[must_use]
    pub fn has_v2_data(&self) -> bool {
        self.writer.is_some_and(|writer| writer.has_v2_data)
    }

    fn format(&self) -> u32 {
        if self.has_v2_data() {
            return FORMAT_V2_DATA;
        }
        match (self.base, &self.stored) {
            (Some(_), _) => FORMAT_CONTINUED,
            (None, Some(_)) => FORMAT_ENCODED,
            (None, None) => FORMAT,
        }
    }

    /// Covers the fields that earlier releases ignore, and that their checksum therefore lacks.
    fn extension_checksum(&self) -> Option<u32> {
        // A reader that knows this checksum but not the predecessors must get the same result.
        let mut origin = self.origin.clone();
        if let Some(parent) = origin.as_mut().and_then(|origin| origin.lineage.parent.as_mut()) {
            parent.predecessors.clear();
        }
        let json = match self.base {
            None => serde_json::to_vec(&(&origin, &self.stored)),
            Some(base) => serde_json::to_vec(&(&origin, &self.stored, base)),
        };
        let json = json.expect("strings and numbers are JSON");
        (self.origin.is_some() || self.stored.is_some()).then(|| crc32c::crc32c(&json))
    }

    /// Covers the values that decide about restores and retention. It does not depend on the layout of the JSON.
    fn checksum(&self) -> u32 {
        let Point { index, revision, time } = self.point;
        let numbers = [
            self.chain.seconds,
            self.chain.random,
            self.cluster_id.0,
            self.member_id.0,
            self.term,
            index,
            revision.cast_unsigned(),
            time.0,
            self.size_bytes,
        ];
        let crc = crc32c::crc32c(numbers.map(u64::to_le_bytes).as_flattened());
        let crc = crc32c::crc32c_append(crc, &self.sha256);
        self.empty_at.map_or(crc, |time| crc32c::crc32c_append(crc, &time.0.to_le_bytes()))
    }
}

fn parse_hash(text: &str) -> Option<[u8; 32]> {
    let (high, low) = text.split_at_checked(32).filter(|_| text.len() == 64)?;
    let half = |text| u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes);
    [half(high)?, half(low)?].as_flattened().try_into().ok()
}

/// Checks the size, hash and trailer of a snapshot that arrives in pieces.
#[derive(Debug, Clone)]
pub struct SnapshotCheck {
    size_bytes: u64,
    sha256: [u8; 32],
    seen_bytes: u64,
    hasher: Sha256,
    trailer: Vec<u8>,
}

impl SnapshotCheck {
    /// Adds the next piece.
    pub fn update(&mut self, piece: &[u8]) {
        let left = self.size_bytes.saturating_sub(TRAILER_BYTES).saturating_sub(self.seen_bytes);
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        let (database, trailer) = piece.split_at(left.min(piece.len()));
        self.hasher.update(database);
        self.trailer.extend(trailer.iter().take(self.sha256.len() - self.trailer.len()));
        self.seen_bytes = self.seen_bytes.saturating_add(piece.len() as u64);
    }

    /// Returns true if the snapshot is already too long, so that the caller can stop reading.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        self.seen_bytes > self.size_bytes
    }

    /// Ends the check.
    ///
    /// # Errors
    /// The snapshot is not the one that the manifest describes.
    pub fn finish(self) -> Result<(), FormatError> {
        if self.seen_bytes != self.size_bytes {
            return Err(FormatError::Size { expected: self.size_bytes, found: self.seen_bytes });
        }
        let hash: [u8; 32] = self.hasher.finalize();
        if hash != self.sha256 || self.trailer != self.sha256 {
            return Err(FormatError::Checksum);
        }
        Ok(())
    }
}
