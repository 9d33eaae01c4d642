//! Disk that records writes, and builds the files that a power cut could leave.
//!
//! The real files stand for the kernel's cache. Blocks written since the last sync can each be old, new, zero or noise;
//! a file can have any length that it had since then. Only the first sector is never torn, as disks guarantee. A
//! segment that was created or deleted since the last sync of its directory may exist or not.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::{Image, Random};

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// `None` if writes are not recorded.
    pub(super) platter: Mutex<Option<Platter>>,
    pub(super) fault: Mutex<Option<Fault>>,
    /// Number of syncs that have begun.
    pub(super) syncs: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    /// Syncs wait while a test holds this lock.
    pub(super) gate: Mutex<()>,
    pub(super) database: Gate,
    pub(super) segments: Gate,
}

/// Gate for the syncs of some files.
#[derive(Debug, Default)]
pub(super) struct Gate {
    lock: Mutex<()>,
    pub(super) arrivals: AtomicU64,
}

impl Gate {
    /// Runs `held` on another thread, and does `work` while that waits for its first sync at this gate.
    pub(super) fn hold<T>(&self, held: impl FnOnce() + Send, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|threads| {
            let _closed = self.lock.lock();
            let before = self.arrivals.load(Ordering::SeqCst);
            threads.spawn(held);
            super::cluster::await_that(|| self.arrivals.load(Ordering::SeqCst) > before);
            work()
        })
    }

    fn pass(&self) {
        self.arrivals.fetch_add(1, Ordering::SeqCst);
        drop(self.lock.lock());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The sync with this number fails. Its lost blocks stay in the cache, and no later sync writes them.
    Sync(u64),
    /// After this number of syncs, no write finds room.
    Full(u64),
}

/// Content of the disk.
#[derive(Debug)]
pub(super) struct Platter {
    dir: PathBuf,
    files: BTreeMap<PathBuf, Recorded>,
    /// Files that existed at the last sync of the segments' directory.
    named: BTreeSet<PathBuf>,
    random: Random,
    /// True if only a failing sync is cut.
    pub(super) skips_cuts: bool,
    /// Files after a cut in each sync.
    pub(super) cuts: Vec<Image>,
}

#[derive(Debug, Default)]
struct Recorded {
    durable: Vec<u8>,
    writes: Vec<(usize, Vec<u8>)>,
    lengths: Vec<usize>,
}

impl Platter {
    /// Begins with the files of a directory, as if they were synced.
    pub(super) fn new(dir: &Path, seed: u64) -> Self {
        let recorded = |(name, durable)| (dir.join(name), Recorded { durable, ..Recorded::default() });
        let files: BTreeMap<_, _> = Image::of(dir).files.into_iter().map(recorded).collect();
        let named = files.keys().cloned().collect();
        Self { dir: dir.to_owned(), files, named, random: Random(seed), skips_cuts: false, cuts: Vec::new() }
    }

    pub(super) fn cut(&mut self) -> Image {
        let mut image = Image { has_values: self.dir.join("streams.values").exists(), files: BTreeMap::new() };
        for (path, file) in &self.files {
            let mut name = path.strip_prefix(&self.dir).unwrap().to_owned();
            if name.starts_with("streams.values") {
                if !self.random.pick(&[path.exists(), self.named.contains(path)]) {
                    continue;
                }
            } else if !path.exists() {
                name.as_mut_os_string().push(".draft");
            }
            image.files.insert(name, file.cut(&mut self.random));
        }
        // The master key is synced before it is used.
        image.files.extend(std::fs::read(self.dir.join("stream-key")).map(|key| ("stream-key".into(), key)));
        image
    }

    fn file(&mut self, path: &Path) -> &mut Recorded {
        self.files.entry(path.to_owned()).or_default()
    }
}

impl Recorded {
    fn cut(&self, random: &mut Random) -> Vec<u8> {
        let length = random.pick(&[&self.lengths[..], &[self.durable.len()]].concat());
        let mut image = self.damaged(random);
        image.resize(length, 0);
        image
    }

    fn damaged(&self, random: &mut Random) -> Vec<u8> {
        let mut image = self.durable.clone();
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

    fn write(&mut self, offset: usize, data: Vec<u8>) {
        if offset + data.len() > self.lengths.last().copied().unwrap_or(self.durable.len()) {
            self.lengths.push(offset + data.len());
        }
        self.writes.push((offset, data));
    }

    fn sync(&mut self, fails: bool, random: &mut Random) {
        if fails {
            self.durable = self.damaged(random);
            self.writes.clear();
        }
        self.writes.drain(..).for_each(|(offset, data)| put(&mut self.durable, offset, &data));
        if let Some(length) = std::mem::take(&mut self.lengths).pop() {
            self.durable.resize(length, 0);
        }
    }
}

fn put(image: &mut Vec<u8>, offset: usize, data: &[u8]) {
    image.extend_from_slice(&vec![0; (offset + data.len()).saturating_sub(image.len())]);
    image[offset..][..data.len()].copy_from_slice(data);
}

impl Recorder {
    pub(crate) fn tap(self: &Arc<Self>, path: &Path) -> Tap {
        self.with(|platter| {
            // A draft begins empty.
            if !path.exists() {
                platter.files.remove(path);
            }
            platter.file(path);
        });
        Tap { recorder: Arc::clone(self), path: path.to_owned() }
    }

    pub(crate) fn sync_names(&self) -> io::Result<()> {
        self.sync(|platter, fails| {
            if !fails {
                platter.named = platter.files.keys().filter(|path| path.exists()).cloned().collect();
            }
        })
    }

    fn sync(&self, store: impl FnOnce(&mut Platter, bool)) -> io::Result<()> {
        let number = self.syncs.fetch_add(1, Ordering::SeqCst);
        let _open = self.gate.lock();
        let fails = *self.fault.lock() == Some(Fault::Sync(number));
        self.with(|platter| {
            if fails || !platter.skips_cuts {
                let image = platter.cut();
                platter.cuts.push(image);
            }
            store(platter, fails);
        });
        if fails { Err(Errno::IO.into()) } else { Ok(()) }
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Platter) -> T) -> Option<T> {
        self.platter.lock().as_mut().map(work)
    }
}

/// Recorder of one file.
#[derive(Debug)]
pub(crate) struct Tap {
    recorder: Arc<Recorder>,
    path: PathBuf,
}

impl Tap {
    pub(crate) fn set_len(&self, length: u64) {
        self.recorder.with(|platter| platter.file(&self.path).lengths.push(length.try_into().unwrap()));
    }

    pub(crate) fn write(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let recorder = &self.recorder;
        if matches!(*recorder.fault.lock(), Some(Fault::Full(from)) if from <= recorder.syncs.load(Ordering::SeqCst)) {
            return Err(Errno::NOSPC.into());
        }
        recorder.written_bytes.fetch_add(parts.iter().map(|part| part.len() as u64).sum(), Ordering::SeqCst);
        recorder.with(|platter| {
            let parts: Vec<&[u8]> = parts.iter().map(|part| &**part).collect();
            platter.file(&self.path).write(offset.try_into().unwrap(), parts.concat());
        });
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        if self.path.ends_with("streams.redb") {
            self.recorder.database.pass();
        } else if self.path.parent().is_some_and(|directory| directory.ends_with("streams.values")) {
            self.recorder.segments.pass();
        }
        self.recorder.sync(|platter, fails| {
            let mut random = Random(platter.random.next());
            platter.file(&self.path).sync(fails, &mut random);
        })
    }
}
