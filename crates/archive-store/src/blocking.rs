//! A store for callers without an async runtime.

use std::fmt;
use std::io::{self, Read};

use archive::{Catalog, Manifest, Segment, SegmentName};
use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

use crate::{Error, Location, Options, Store};

/// A [`Store`] with its own runtime. Do not use or drop it in async code. The methods fail like those of [`Store`].
#[derive(Debug)]
pub struct BlockingStore {
    store: Store,
    runtime: Runtime,
}

impl BlockingStore {
    /// See [`Store::open`].
    pub fn open(location: &Location, options: &Options) -> Result<Self, Error> {
        Self::new(Store::open(location, options)?)
    }

    /// Wraps an open store.
    pub fn new(store: Store) -> Result<Self, Error> {
        match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => Ok(Self { store, runtime }),
            Err(cause) => Err(Error::Io { action: "open", object: store.to_string(), cause }),
        }
    }

    /// See [`Store::catalog`].
    pub fn catalog(&self) -> Result<Catalog, Error> {
        self.runtime.block_on(self.store.catalog())
    }

    /// See [`Store::segment`].
    pub fn segment(&self, name: &SegmentName) -> Result<Segment, Error> {
        self.runtime.block_on(self.store.segment(name))
    }

    /// See [`Store::download`].
    pub fn download(
        &self,
        manifest: &Manifest,
        sink: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), Error> {
        self.runtime.block_on(self.store.download(manifest, sink))
    }

    /// See [`Store::publish`].
    pub fn publish(
        &self,
        manifest: &Manifest,
        snapshot: impl Read + Send + 'static,
    ) -> Result<(), Error> {
        self.runtime.block_on(self.store.publish(manifest, snapshot))
    }

    /// See [`Store::put_segment`].
    pub fn put_segment(&self, name: &SegmentName, bytes: Bytes) -> Result<(), Error> {
        self.runtime.block_on(self.store.put_segment(name, bytes))
    }
}

impl fmt::Display for BlockingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}
