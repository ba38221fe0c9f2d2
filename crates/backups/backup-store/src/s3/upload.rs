//! Uploads to a bucket.
//!
//! A bucket with Object Lock responds with status 400 to an upload without a checksum header, and not all S3-compatible servers know
//! that header. So a refused upload is repeated with the header, and later uploads have it if that helped.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt as _};

use super::to_io;

#[derive(Clone)]
pub(super) struct Uploader {
    plain: AmazonS3,
    with_checksums: AmazonS3,
    /// Relaxed, because a stale value only costs a request.
    needs_checksums: Arc<AtomicBool>,
}

impl Uploader {
    pub(super) fn new(plain: AmazonS3, with_checksums: AmazonS3) -> Self {
        Self { plain, with_checksums, needs_checksums: Arc::default() }
    }

    pub(super) async fn put(&self, path: &Path, bytes: Bytes) -> io::Result<()> {
        match self.client().put(path, bytes.clone().into()).await.map_err(to_io) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.with_checksums.put(path, bytes.into()).await.map_err(to_io)?;
                self.needs_checksums.store(true, Ordering::Relaxed);
                Ok(())
            }
            result => result.map(drop),
        }
    }

    pub(super) async fn create(&self, path: Path) -> io::Result<Multipart> {
        let parts = self.client().put_multipart(&path).await.map_err(to_io)?;
        Ok(Multipart { parts, unused: Some((self.clone(), path)) })
    }

    fn client(&self) -> &AmazonS3 {
        if self.needs_checksums.load(Ordering::Relaxed) {
            &self.with_checksums
        } else {
            &self.plain
        }
    }
}

/// A multipart upload.
pub(crate) struct Multipart {
    parts: Box<dyn MultipartUpload>,
    /// Set until the first part: the upload can still be started again.
    unused: Option<(Uploader, Path)>,
}

impl Multipart {
    pub(crate) async fn append(&mut self, piece: Bytes) -> io::Result<()> {
        let result = self.parts.put_part(piece.clone().into()).await.map_err(to_io);
        match (result, self.unused.take()) {
            (Err(error), Some((uploader, path))) if error.kind() == io::ErrorKind::InvalidInput => {
                // An upload without parts takes no space if it stays.
                let _ = self.abort().await;
                self.parts = uploader.with_checksums.put_multipart(&path).await.map_err(to_io)?;
                self.parts.put_part(piece.into()).await.map_err(to_io)?;
                uploader.needs_checksums.store(true, Ordering::Relaxed);
                Ok(())
            }
            (result, _) => result,
        }
    }

    pub(crate) async fn complete(&mut self) -> io::Result<()> {
        self.parts.complete().await.map(drop).map_err(to_io)
    }

    pub(crate) async fn abort(&mut self) -> io::Result<()> {
        self.parts.abort().await.map_err(to_io)
    }
}
