//! Manages the files of the embedded store, and a reserve of disk space that lets deletions continue when the disk is
//! full.
//!
//! The database copies each page that it changes, so it needs free space even to delete. A reserve file holds this
//! space. A write that finds the disk full releases a piece of the reserve and retries.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use glocal_core::limits::STORE_DISK_PERCENT_MAX;
use redb::{BackendError, StorageBackend};
use rustix::fs::{Advice, FallocateFlags};

use crate::limits::{FREED_BYTES_MAX, STORE_RESERVE_BYTES};

/// Space that one retry releases from the reserve. It is small, because other processes can use the space too.
const PIECE_BYTES: u64 = 64 * 1024;
/// With at least this much free space, a full disk is not the reason why the broker failed to write a file.
const AMPLE_BYTES: u64 = STORE_RESERVE_BYTES / 4;

/// Directory of a store.
#[derive(Debug)]
pub(crate) struct Disk {
    state_dir: PathBuf,
    pub(crate) reserve: Reserve,
    #[cfg(test)]
    pub(crate) recorder: std::sync::Arc<crate::tests::Recorder>,
}

impl Disk {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self {
            state_dir: state_dir.to_owned(),
            reserve: Reserve(state_dir.join("streams.reserve")),
            #[cfg(test)]
            recorder: std::sync::Arc::default(),
        }
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.state_dir.join("streams.redb")
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.state_dir.join("streams.log")
    }

    /// Returns the directory of the segments.
    pub(crate) fn values(&self) -> PathBuf {
        self.state_dir.join("streams.values")
    }

    pub(crate) fn segment(&self, number: u64) -> PathBuf {
        self.values().join(number.to_string())
    }

    /// Prepares an open file for writing. `path` is its name, or will be.
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests record writes"))]
    pub(crate) fn wrap(&self, file: File, path: &Path) -> DataFile {
        DataFile {
            file,
            reserve: Some(self.reserve.clone()),
            #[cfg(test)]
            tap: self.recorder.tap(path),
        }
    }

    /// Creates an empty segment, with its name on stable storage.
    pub(crate) fn create(&self, path: &Path) -> io::Result<DataFile> {
        let file = self.wrap(self.reserve.retry_when_full(|| options().create_new(true).open(path))?, path);
        self.sync_values()?;
        Ok(file)
    }

    /// Deletes segments durably. They need not exist.
    pub(crate) fn remove_segments(&self, numbers: &[u64]) -> io::Result<()> {
        for number in numbers {
            let path = self.segment(*number);
            // If this fails, the deletion frees the rest.
            let _ = truncate_gradually(&path);
            match std::fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.sync_values()
    }

    fn sync_values(&self) -> io::Result<()> {
        #[cfg(test)]
        return self.recorder.sync_names();
        #[cfg(not(test))]
        File::open(self.values())?.sync_all()
    }
}

/// Frees most of a file in small steps. A file system can hold up the syncs of other files while it frees many blocks
/// at once: ext4 with `discard` takes 20 ms for a segment.
fn truncate_gradually(path: &Path) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    // Another hard link may still need the content.
    if metadata.is_file() && metadata.nlink() == 1 {
        let file = options().open(path)?;
        for steps in (1..metadata.len() / FREED_BYTES_MAX).rev() {
            file.set_len(steps * FREED_BYTES_MAX)?;
        }
    }
    Ok(())
}

/// Reserve file. Its length is the space that it holds.
#[derive(Clone, Debug)]
pub(crate) struct Reserve(pub(crate) PathBuf);

impl Reserve {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.metadata().map_or(0, |metadata| metadata.len())
    }

    /// Brings the reserve to its full size, or as near to it as the disk allows.
    pub(crate) fn fill(&self) -> io::Result<()> {
        let held = self.bytes();
        if held >= STORE_RESERVE_BYTES {
            return Ok(());
        }
        let mut file = options().create(true).append(true).open(&self.0)?;
        // Not every file system has `fallocate`.
        if rustix::fs::fallocate(&file, FallocateFlags::empty(), held, STORE_RESERVE_BYTES - held).is_err() {
            let missing_bytes = STORE_RESERVE_BYTES.saturating_sub(self.bytes());
            let mut zeros = io::Read::take(io::repeat(0), missing_bytes);
            io::copy(&mut zeros, &mut file)?;
        }
        Ok(())
    }

    /// Runs `write`. While the disk is full, releases a piece of the reserve and retries, until the reserve is empty.
    pub(crate) fn retry_when_full<T>(&self, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
        loop {
            match write() {
                Err(error) if is_no_space(&error) && self.bytes() > 0 => self.release(PIECE_BYTES)?,
                result => return result,
            }
        }
    }

    fn release(&self, bytes: u64) -> io::Result<()> {
        options().open(&self.0)?.set_len(self.bytes().saturating_sub(bytes))
    }
}

/// Writes files without which a broker cannot start. While `write` fails and the disk of `state_dir` is nearly full,
/// releases space from the store's reserve and retries. The store later reclaims the unused space.
///
/// # Errors
/// The last error of `write`.
pub fn with_reserve<T, E>(state_dir: &Path, mut write: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let reserve = Disk::new(state_dir).reserve;
    let is_disk_nearly_full = || available_bytes(state_dir) < AMPLE_BYTES;
    let mut piece_bytes = PIECE_BYTES;
    loop {
        let result = write();
        // The limit on `piece_bytes` stops the retries even if the store refills the reserve meanwhile.
        let may_retry =
            result.is_err() && piece_bytes <= STORE_RESERVE_BYTES && reserve.bytes() > 0 && is_disk_nearly_full();
        if !may_retry || reserve.release(piece_bytes).is_err() {
            return result;
        }
        piece_bytes *= 2;
    }
}

/// Database, log or segment.
#[derive(Debug)]
pub(crate) struct DataFile {
    file: File,
    reserve: Option<Reserve>,
    #[cfg(test)]
    tap: crate::tests::Tap,
}

impl DataFile {
    pub(crate) fn read_only(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: File::open(path)?,
            reserve: None,
            #[cfg(test)]
            tap: std::sync::Arc::<crate::tests::Recorder>::default().tap(path),
        })
    }

    pub(crate) fn without_reserve(self) -> Self {
        Self { reserve: None, ..self }
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    pub(crate) fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(out, offset)
    }

    /// Asks the kernel to drop the file from its cache. After a large read, the cache would keep it in large units, and
    /// each small write would make a whole unit dirty.
    pub(crate) fn evict(&self) {
        let _ = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
    }

    /// Asks the kernel to begin writing a range to the disk, and does not wait. Only [`Self::sync`] makes the range
    /// durable.
    ///
    /// Linux starts the writeback of dirty pages on this advice, and keeps them cached. rustix has no
    /// `sync_file_range`.
    pub(crate) fn start_writeback(&self, range: Range<u64>) {
        if let Some(length) = NonZeroU64::new(range.end - range.start) {
            let _ = rustix::fs::fadvise(&self.file, range.start, Some(length), Advice::DontNeed);
        }
    }

    pub(crate) fn set_len(&self, length: u64) -> io::Result<()> {
        #[cfg(test)]
        self.tap.set_len(length);
        self.write_with_reserve(|| self.file.set_len(length))
    }

    pub(crate) fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        #[cfg(test)]
        self.tap.write(offset, &[IoSlice::new(data)])?;
        self.write_with_reserve(|| self.file.write_all_at(data, offset))
    }

    /// Writes several parts one after the other, without copying them.
    pub(crate) fn write_parts(&self, offset: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        #[cfg(test)]
        self.tap.write(offset, parts)?;
        self.write_with_reserve(|| {
            let mut file = &self.file;
            file.seek(SeekFrom::Start(offset))?;
            let mut parts = parts.to_vec();
            let mut rest = parts.as_mut_slice();
            while !rest.is_empty() {
                match file.write_vectored(rest) {
                    Ok(0) => return Err(ErrorKind::WriteZero.into()),
                    Ok(written) => IoSlice::advance_slices(&mut rest, written),
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        #[cfg(test)]
        return self.tap.sync();
        #[cfg(not(test))]
        self.file.sync_data()
    }

    fn write_with_reserve(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match &self.reserve {
            Some(reserve) => reserve.retry_when_full(write),
            None => write(),
        }
    }
}

/// File of the database. Its lock excludes other processes from the whole store.
#[derive(Debug)]
pub(crate) struct Backend(DataFile);

impl Backend {
    pub(crate) fn new(data: DataFile) -> io::Result<Self> {
        let locked = data.file.try_lock();
        locked.map_err(|error| io::Error::other(format!("another process may be using the file: {error}")))?;
        Ok(Self(data))
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(length)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.0.file.unlock()?)
    }
}

/// Returns the options for the store's files: reading and writing, with access only for the owner.
pub(crate) fn options() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}

/// Returns true if a write has failed because the disk or the user's quota is full.
#[must_use]
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Returns true if the disk of a file is nearly full, by the percentage of `df`. `reusable_bytes` count as free.
pub(crate) fn is_nearly_full(path: &Path, reusable_bytes: u64) -> bool {
    let Ok(disk) = rustix::fs::statvfs(path) else { return false };
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    let needed = used.saturating_sub(reusable_bytes / disk.f_frsize.max(1));
    // Blocks that only root may use do not count.
    let usable = used.saturating_add(disk.f_bavail);
    needed.saturating_mul(100) > usable.saturating_mul(STORE_DISK_PERCENT_MAX)
}

/// Returns the bytes that can be added before [`is_nearly_full`] returns true, or `None` if `statvfs` fails.
pub(crate) fn headroom_bytes(path: &Path, reusable_bytes: u64) -> Option<u64> {
    let disk = rustix::fs::statvfs(path).ok()?;
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    let allowed = used.saturating_add(disk.f_bavail).saturating_mul(STORE_DISK_PERCENT_MAX) / 100;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Some(bytes(allowed).saturating_sub(bytes(used).saturating_sub(reusable_bytes)))
}

/// Returns the free bytes on the disk of a file, or `u64::MAX` if `statvfs` fails.
pub(crate) fn available_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Creates a file that is complete or absent after a crash. `fill` must sync the content. Never replaces a file.
pub(crate) fn create_atomically<E: From<io::Error>>(
    path: &Path,
    fill: impl FnOnce(File) -> Result<(), E>,
) -> Result<(), E> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    // A crash may have left a draft.
    let _ = std::fs::remove_file(&draft);
    let file = options().create_new(true).open(&draft)?;

    // A link fails if the name exists. A rename would replace the file.
    let linked = fill(file).and_then(|()| Ok(std::fs::hard_link(&draft, path)?));
    std::fs::remove_file(&draft)?;
    linked?;
    Ok(sync_parent_directory(path)?)
}

/// Syncs the directory that contains a file.
pub(crate) fn sync_parent_directory(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}
