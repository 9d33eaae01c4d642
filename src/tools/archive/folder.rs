//! Safe access to a directory whose contents are not trusted. Entries are opened relative to the directory's
//! descriptor, links are not followed, and only regular files are read or written. No entry can therefore lead outside
//! the directory, and no pipe or device can block a command.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use glocal_files::{SECRET, SECRET_DIRECTORY};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, mkdirat, openat, renameat, syncfs, unlinkat};
use rustix::io::Errno;

use crate::error::{ArchiveError, Result};

/// Name of a file that is being written. Only one export writes at a time.
const DRAFT: &str = ".glocal-draft.part";

pub(crate) struct Folder {
    directory: File,
    path: PathBuf,
}

/// An open regular file, with its path for error messages.
pub(crate) struct OpenFile {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

impl Folder {
    /// Opens the directory that the user has named. This path is trusted, and may contain symbolic links.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self { directory: rustix::fs::open(path, flags, Mode::empty())?.into(), path: path.to_owned() })
    }

    /// Returns the path of an entry, for errors.
    pub(crate) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Locks the directory until this value is dropped. Returns false if another export holds the lock.
    pub(crate) fn lock(&self) -> bool {
        self.directory.try_lock().is_ok()
    }

    /// Opens a directory in this one. Returns `None` if it is missing.
    pub(crate) fn folder(&self, name: &str) -> Result<Option<Self>> {
        let path = self.path_of(name);
        let directory = missing_is_none(self.open_entry(name, OFlags::RDONLY)).map_err(ArchiveError::reading(&path))?;
        let Some(directory) = directory else { return Ok(None) };
        if !directory.metadata().is_ok_and(|of| of.is_dir()) {
            return Err(ArchiveError::damaged(&path, "it is no directory"));
        }
        Ok(Some(Self { directory, path }))
    }

    /// Opens a subdirectory, and creates it if it is missing.
    pub(crate) fn make_folder(&self, name: &str) -> Result<Self> {
        if let Some(folder) = self.folder(name)? {
            return Ok(folder);
        }
        let path = self.path_of(name);
        let made = mkdirat(&self.directory, name, Mode::from_raw_mode(SECRET_DIRECTORY)).map_err(io::Error::from);
        made.and_then(|()| self.sync()).map_err(ArchiveError::writing(&path))?;
        self.folder(name)?.ok_or_else(|| ArchiveError::damaged(&path, "it has disappeared"))
    }

    /// Opens a file for reading. Returns `None` if it is missing.
    pub(crate) fn read(&self, name: &str) -> Result<Option<OpenFile>> {
        missing_is_none(self.open_regular_file(name, OFlags::RDONLY))
            .map_err(ArchiveError::reading(&self.path_of(name)))
    }

    /// Opens a file for reading and appending, and creates it if it is missing.
    pub(crate) fn append(&self, name: &str) -> Result<OpenFile> {
        let open = || {
            let opened = self.open_regular_file(name, OFlags::RDWR | OFlags::APPEND | OFlags::CREATE)?;
            if opened.file.metadata()?.nlink() > 1 {
                return Err(io::Error::other("it has a hard link, which would change, too"));
            }
            Ok(opened)
        };
        open().map_err(ArchiveError::writing(&self.path_of(name)))
    }

    /// Creates an empty file, replacing any entry with this name.
    pub(crate) fn create(&self, name: &str) -> Result<OpenFile> {
        self.remove(name)?;
        self.open_regular_file(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
            .map_err(ArchiveError::writing(&self.path_of(name)))
    }

    /// Creates a temporary file, which [`Self::finish`] renames to `name`.
    pub(crate) fn draft(&self, name: &str) -> Result<OpenFile> {
        Ok(OpenFile { path: self.path_of(name), ..self.create(DRAFT)? })
    }

    /// Syncs the draft, and renames it durably.
    pub(crate) fn finish(&self, draft: &OpenFile, name: &str) -> Result<()> {
        let rename = || {
            draft.file.sync_all()?;
            renameat(&self.directory, DRAFT, &self.directory, name)?;
            self.sync()
        };
        rename().map_err(ArchiveError::writing(&draft.path))
    }

    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        let removed = unlinkat(&self.directory, name, AtFlags::empty()).map_err(io::Error::from);
        missing_is_none(removed).map(drop).map_err(ArchiveError::writing(&self.path_of(name)))
    }

    /// Returns the names of all entries but the hidden ones.
    pub(crate) fn names(&self) -> Result<impl Iterator<Item = Result<String>> + '_> {
        let failed = |errno: Errno| ArchiveError::reading(&self.path)(errno.into());
        let entries = Dir::read_from(&self.directory).map_err(failed)?;
        let names = entries.map(move |entry| Ok(entry.map_err(failed)?.file_name().to_string_lossy().into_owned()));
        Ok(names.filter(|name: &Result<String>| !name.as_ref().is_ok_and(|name| name.starts_with('.'))))
    }

    /// Returns true if the file system is case-insensitive.
    pub(crate) fn ignores_case(&self) -> Result<bool> {
        self.create(DRAFT)?;
        let twin = self.read(&DRAFT.to_uppercase());
        self.remove(DRAFT)?;
        Ok(twin?.is_some())
    }

    /// Syncs the whole file system. Syncing each file would take hours for a million keys.
    pub(crate) fn sync_files(&self) -> Result<()> {
        syncfs(&self.directory).map_err(|errno| ArchiveError::writing(&self.path)(errno.into()))
    }

    fn sync(&self) -> io::Result<()> {
        match self.directory.sync_all() {
            // Some network file systems cannot sync a directory.
            Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }

    fn open_regular_file(&self, name: &str, flags: OFlags) -> io::Result<OpenFile> {
        let file = self.open_entry(name, flags)?;
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is no plain file"));
        }
        Ok(OpenFile { file, path: self.path_of(name), bytes: metadata.len() })
    }

    fn open_entry(&self, name: &str, flags: OFlags) -> io::Result<File> {
        if name.contains('/') || matches!(name, "." | "..") {
            return Err(ErrorKind::InvalidFilename.into());
        }
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        match openat(&self.directory, name, flags, Mode::from_raw_mode(SECRET)) {
            Ok(descriptor) => Ok(descriptor.into()),
            Err(Errno::LOOP) => Err(io::Error::other("it is a symbolic link; put its target in its place")),
            Err(errno) => Err(errno.into()),
        }
    }
}

fn missing_is_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_entry_leads_outside() {
        let [inside, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let secret = outside.path().join("secret");
        std::fs::write(&secret, "secret").unwrap();
        symlink(&secret, inside.path().join("link")).unwrap();
        symlink(&secret, inside.path().join(DRAFT)).unwrap();
        symlink(outside.path(), inside.path().join("directory")).unwrap();
        std::fs::hard_link(&secret, inside.path().join("hard")).unwrap();
        let folder = Folder::open(inside.path()).unwrap();
        rustix::fs::mkfifoat(&folder.directory, "pipe", Mode::RWXU).unwrap();

        for name in ["link", "pipe", "directory", "directory/secret", ".."] {
            assert!(folder.read(name).is_err() && folder.append(name).is_err(), "{name}");
            assert!(folder.folder(name).is_err() && folder.make_folder(name).is_err(), "{name}");
        }
        assert!(folder.append("hard").is_err());
        for name in ["link", "hard"] {
            folder.create(name).unwrap().file.write_all(b"new").unwrap();
        }
        folder.finish(&folder.draft("pipe").unwrap(), "pipe").unwrap();
        assert_eq!(std::fs::read(&secret).unwrap(), b"secret");
        assert_eq!(outside.path().read_dir().unwrap().count(), 1);
    }
}
