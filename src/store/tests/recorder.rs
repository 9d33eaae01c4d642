//! Disk that records writes, and builds the files that a power cut could leave.
//!
//! The real file stands for the kernel's cache. Blocks written since the last sync can each be old, new, zero or noise; the file can
//! have any length that it had since then. Only the first sector is never torn, as disks guarantee.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::Random;
use crate::disk::Backend;

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// `None` if writes are not recorded.
    pub(super) platter: Mutex<Option<Platter>>,
    /// Number of syncs that have begun.
    pub(super) syncs: AtomicU64,
    /// Syncs wait while a test holds this lock.
    pub(super) gate: Mutex<()>,
}

#[derive(Debug, Default)]
pub(super) struct Platter {
    durable: Vec<u8>,
    writes: Vec<(usize, Vec<u8>)>,
    lengths: Vec<usize>,
    random: Random,
    /// Number of the sync that fails. Its lost blocks stay in the cache, and no later sync writes them.
    pub(super) failing_sync: Option<u64>,
    /// True if only the failing sync is cut, because the file is large.
    pub(super) skips_cuts: bool,
    /// Name and content of the file after a cut in each sync.
    pub(super) cuts: Vec<(&'static str, Vec<u8>)>,
}

impl Platter {
    pub(super) fn new(durable: Vec<u8>, seed: u64) -> Self {
        Self { durable, random: Random(seed), ..Self::default() }
    }

    pub(super) fn cut(&mut self) -> Vec<u8> {
        let length = self.random.pick(&[&self.lengths[..], &[self.durable.len()]].concat());
        let mut image = self.damaged();
        image.resize(length, 0);
        image
    }

    fn damaged(&mut self) -> Vec<u8> {
        let mut image = self.durable.clone();
        let random = &mut self.random;
        let size = random.pick(&[512, 4096]);
        let lost_percent = random.pick(&[0, 0, 5, 50, 100]);
        let harm = random.below(3);
        let blocks = self.writes.iter().flat_map(|(offset, data)| (*offset..).step_by(size).zip(data.chunks(size)));
        let single = random.below(blocks.clone().count() as u64 + 1);
        for (number, (offset, block)) in (0..).zip(blocks) {
            let is_lost = number == single || random.below(100) < if offset == 0 { 30 } else { lost_percent };
            match (is_lost, if offset == 0 { 0 } else { harm }) {
                (false, _) => put(&mut image, offset, block),
                (true, 0) => {}
                (true, 1) => put(&mut image, offset, &vec![0; block.len()]),
                (true, _) => put(&mut image, offset, &random.bytes(block.len())),
            }
        }
        image
    }

    fn sync(&mut self, name: &'static str, number: u64) -> std::io::Result<()> {
        let fails = self.failing_sync == Some(number);
        if fails || !self.skips_cuts {
            let image = self.cut();
            self.cuts.push((name, image));
        }
        if fails {
            self.durable = self.damaged();
            self.writes.clear();
        }
        self.writes.drain(..).for_each(|(offset, data)| put(&mut self.durable, offset, &data));
        if let Some(length) = std::mem::take(&mut self.lengths).pop() {
            self.durable.resize(length, 0);
        }
        if fails { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }
}

fn put(image: &mut Vec<u8>, offset: usize, data: &[u8]) {
    image.extend_from_slice(&vec![0; (offset + data.len()).saturating_sub(image.len())]);
    image[offset..][..data.len()].copy_from_slice(data);
}

impl Recorder {
    pub(crate) fn wrap(self: &Arc<Self>, file: Backend, path: &Path) -> impl StorageBackend {
        Recording { file, recorder: Arc::clone(self), path: path.to_owned() }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Platter) -> T) -> Option<T> {
        self.platter.lock().as_mut().map(work)
    }
}

#[derive(Debug)]
struct Recording {
    file: Backend,
    recorder: Arc<Recorder>,
    path: PathBuf,
}

impl StorageBackend for Recording {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.recorder.with(|platter| platter.lengths.push(length.try_into().unwrap()));
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let number = self.recorder.syncs.fetch_add(1, Ordering::SeqCst);
        let _open = self.recorder.gate.lock();
        let name = if self.path.exists() { "streams.redb" } else { "streams.redb.draft" };
        Ok(self.recorder.with(|platter| platter.sync(name, number)).unwrap_or(Ok(()))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.recorder.with(|platter| platter.writes.push((offset.try_into().unwrap(), data.to_vec())));
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }
}
