//! Files of the store, and the space on their disk.
//!
//! The database copies each page that it changes, so it needs free space even to delete. A reserve file holds such space. A write
//! that finds the disk full takes a piece of the reserve and tries again. Pieces are small, because other programs can take them, too.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use glocal_core::limits::{STORE_DISK_PERCENT_MAX, STORE_RESERVE_BYTES};
use redb::{BackendError, StorageBackend};
use rustix::fs::FallocateFlags;

const PIECE_BYTES: u64 = 64 * 1024;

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

    /// Repeats a write while the disk is full and the reserve has space to give.
    fn support(&self, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match write() {
                Err(error) if is_no_space(&error) && self.bytes() > 0 => {
                    options().open(&self.0)?.set_len(self.bytes().saturating_sub(PIECE_BYTES))?;
                }
                result => return result,
            }
        }
    }
}

/// File of the database, locked against other processes.
#[derive(Debug)]
pub(crate) struct Backend {
    file: File,
    reserve: Reserve,
}

impl Backend {
    pub(crate) fn new(file: File, reserve: Reserve) -> io::Result<Self> {
        file.try_lock().map_err(|error| io::Error::other(format!("another process may be using the file: {error}")))?;
        Ok(Self { file, reserve })
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_exact_at(out, offset)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.reserve.support(|| self.file.set_len(length))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.file.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.reserve.support(|| self.file.write_all_at(data, offset))?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.file.unlock()?)
    }
}

pub(crate) fn options() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}

pub(crate) fn is_no_space(error: &io::Error) -> bool {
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

/// Creates a file that is complete or absent after a crash. `fill` must sync the content. Never replaces a file.
pub(crate) fn create_whole<E: From<io::Error>>(path: &Path, fill: impl FnOnce(File) -> Result<(), E>) -> Result<(), E> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    // A crash may have left a draft.
    let _ = std::fs::remove_file(&draft);
    let file = options().create_new(true).open(&draft)?;

    // A link fails if the name exists. A rename would replace the file.
    let linked = fill(file).and_then(|()| Ok(std::fs::hard_link(&draft, path)?));
    std::fs::remove_file(&draft)?;
    linked?;
    Ok(sync_name(path)?)
}

/// Syncs the directory that contains a file.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}
