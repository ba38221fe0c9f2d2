//! The files of a new member on a simulated disk, for the tests of single stages.

use std::sync::Arc;
use std::time::Duration;

use vfs::Dir;
use vfs::sim::SimDisk;
use wal::Wal;

use crate::{Environment, Volumes};

/// An environment whose clock stands still.
pub(crate) struct Frozen;

impl Environment for Frozen {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn next_request_id(&mut self) -> u64 {
        1
    }
}

pub(crate) struct Files {
    pub(crate) dir: Arc<dyn Dir>,
    pub(crate) snap: Arc<dyn Dir>,
    pub(crate) writer: backend::Writer,
    pub(crate) wal: Wal,
    pub(crate) volumes: Volumes,
}

impl Files {
    pub(crate) fn new() -> Self {
        let dir: Arc<dyn Dir> = SimDisk::new().dir();
        let snap = dir.create_subdir("snap").unwrap();
        let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
        let (writer, _) = backend::open(&snap, &options).unwrap();
        let options = wal::Options { segment_bytes: 1 << 20 };
        let wal = Wal::create(&dir, "wal", bytes::Bytes::new(), &options).unwrap();
        let volumes = Volumes::new(Arc::clone(&snap), &wal, writer.reader());
        Self { dir, snap, writer, wal, volumes }
    }
}
