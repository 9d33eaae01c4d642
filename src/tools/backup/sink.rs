//! Writes the parts of a backup: as files of a directory, or as one stream on standard output.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use glocal_files::{Draft, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_os::paced::Paced;

use crate::chunks::ChunkWriter;
use crate::error::{At as _, BackupError, Result};
use crate::host::Progress;
use crate::limits::BACKUP_DISK_PERCENT_MAX;
use crate::list::{MAGIC, Meter, Part};

/// Destination of the parts.
pub(crate) enum Sink {
    Directory { path: PathBuf, shares_disk: bool },
    Stream(BufWriter<File>),
}

impl Sink {
    /// Creates the directory. `store` is the directory of the broker's store, if it has one.
    pub(crate) fn directory(path: PathBuf, store: Option<&Path>) -> Result<Self> {
        make_directory(&path, SECRET_DIRECTORY).at(BackupError::Make, &path)?;
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        Ok(Self::Directory { shares_disk: store.and_then(device) == device(&path), path })
    }

    pub(crate) fn stdout() -> Result<Self> {
        // `Stdout` is line-buffered, and would scan all bytes for newlines.
        let mut out = BufWriter::new(File::from(io::stdout().as_fd().try_clone_to_owned()?));
        out.write_all(MAGIC.as_bytes())?;
        Ok(Self::Stream(out))
    }

    /// Writes one part. If `fill` fails, the part is discarded, and can be written again.
    pub(crate) fn write<T>(
        &mut self,
        name: &str,
        progress: &dyn Progress,
        fill: impl FnOnce(&mut dyn Write) -> Result<T>,
    ) -> Result<(Part, T)> {
        let metered = |out: &mut dyn Write| {
            let mut meter = Meter::new(out, progress);
            fill(&mut meter).map(|result| (meter.into_part(name), result))
        };
        match self {
            Self::Directory { path, shares_disk } => {
                let file = path.join(name);
                let draft = Draft::begin(&file, SECRET).at(BackupError::Write, &file)?;
                let file_on_store_disk = if *shares_disk { Some(draft.file()) } else { None };
                let mut out = FreeSpaceGuard { out: Paced::uncached(draft.file()), file_on_store_disk };
                let filled = metered(&mut out)?;
                out.flush().at(BackupError::Write, &file)?;
                draft.create().at(BackupError::Write, &file)?;
                Ok(filled)
            }
            Self::Stream(out) => {
                let mut part = ChunkWriter::begin(out, name).map_err(BackupError::Stdout)?;
                let filled = metered(&mut part);
                part.end(filled.is_ok()).map_err(BackupError::Stdout)?;
                filled
            }
        }
    }

    /// Returns true if [`Self::finish`] proves that the parts are stored.
    pub(crate) fn is_durable(&self) -> bool {
        let Self::Stream(out) = self else { return true };
        out.get_ref().metadata().is_ok_and(|metadata| metadata.is_file())
    }

    /// Returns when all parts are on stable storage, or in the pipe.
    pub(crate) fn finish(self) -> Result<()> {
        let Self::Stream(mut out) = self else { return Ok(()) };
        out.flush().map_err(BackupError::Stdout)?;
        if out.get_ref().metadata()?.is_file() {
            out.get_ref().sync_data().map_err(BackupError::Stdout)?;
        }
        Ok(())
    }
}

/// Writer that fails before it uses the free space that a store on the same disk needs.
struct FreeSpaceGuard<'f> {
    out: Paced<'f>,
    /// The file, if it is on the store's disk.
    file_on_store_disk: Option<&'f File>,
}

impl Write for FreeSpaceGuard<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.file_on_store_disk.is_some_and(is_nearly_full) {
            return Err(io::Error::other(format!(
                "the disk is {BACKUP_DISK_PERCENT_MAX} % full, and the broker's store on it would soon refuse messages; make room, or \
                 back up to another disk"
            )));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Returns true if the disk's usage exceeds the limit. Like `df` and the store, it ignores the blocks reserved for
/// root.
fn is_nearly_full(file: &File) -> bool {
    let Ok(disk) = rustix::fs::fstatvfs(file) else { return false };
    let used = disk.f_blocks.saturating_sub(disk.f_bfree);
    used.saturating_mul(100) > used.saturating_add(disk.f_bavail).saturating_mul(BACKUP_DISK_PERCENT_MAX)
}
