//! Chooses and writes the output file of `glocal object get`. Any client of the tenant can choose the name of an
//! object. So a name is never allowed to select a directory, or to follow a symbolic link.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::anyhow;
use glocal_core::text::is_unprintable;
use glocal_files::Draft;

use crate::shared::terminal::failure::{WithHint as _, with_hint};

/// Permission bits of a file's mode.
const PERMISSION_BITS: u32 = 0o777;
/// Mode of a new file, before the umask is applied.
const NEW_FILE_MODE: u32 = 0o666;

/// Destination to which an object is written.
#[derive(Debug)]
pub(super) enum Target {
    File(RegularFile),
    /// A device or a FIFO that the user has named. It is written directly.
    Device(PathBuf),
}

/// Path of a new regular file.
#[derive(Debug)]
pub(super) struct RegularFile {
    path: PathBuf,
    may_replace: bool,
}

impl Target {
    /// Chooses the target for the user's `--output` and the name of an object.
    pub(super) fn choose(output: &Path, name: &str, may_replace: bool) -> anyhow::Result<Self> {
        let path = match fs::metadata(output) {
            Ok(metadata) if metadata.is_dir() => output.join(file_name(name)?),
            Ok(metadata) if !metadata.is_file() => return Ok(Self::Device(output.to_owned())),
            // The user has named this link, so it stays, and its target is replaced.
            Ok(_) if output.is_symlink() => glocal_files::follow(output)?,
            Err(_) if output.as_os_str().as_bytes().ends_with(b"/") => {
                return Err(anyhow!("there is no directory '{}'", output.display())).hint("create it first");
            }
            _ => output.to_owned(),
        };
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => {
                Err(anyhow!("'{}' is a directory", path.display())).hint("name a file with --output")
            }
            Ok(_) if !may_replace => Err(anyhow!("'{}' exists", path.display()))
                .hint("add --force to replace it, or name a file with --output"),
            _ => Ok(Self::File(RegularFile { path, may_replace })),
        }
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::File(RegularFile { path, .. }) | Self::Device(path) => path,
        }
    }
}

impl RegularFile {
    /// Makes a temporary file in the same directory. It has the permissions of the file that it will replace.
    pub(super) fn begin(&self) -> io::Result<Draft> {
        let old = fs::symlink_metadata(&self.path).ok().filter(fs::Metadata::is_file);
        let mode = old.map(|metadata| metadata.permissions().mode() & PERMISSION_BITS);
        let draft = Draft::begin(&self.path, mode.unwrap_or(NEW_FILE_MODE))?;
        if let Some(mode) = mode {
            // Restore the bits that the umask has removed. Errors are ignored, because some file systems have no
            // permissions.
            let _ = draft.set_mode(mode);
        }
        Ok(draft)
    }

    /// Gives the complete file its name.
    pub(super) fn finish(&self, draft: Draft) -> io::Result<()> {
        if self.may_replace { draft.replace() } else { draft.create() }
    }
}

/// Returns the last part of an object's name, if it is an ordinary name of a file.
fn file_name(name: &str) -> anyhow::Result<&str> {
    let last = name.rsplit(['/', '\\']).next().unwrap_or_default();
    // Hidden files, such as '.profile', configure programs. This also excludes '.' and '..'.
    if last.is_empty() || last.starts_with('.') || last.contains(is_unprintable) {
        let error = anyhow!("the name '{name}' does not end with an ordinary name of a file");
        return Err(with_hint(error, "name a file with --output"));
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn save(output: &Path, name: &str, may_replace: bool) -> anyhow::Result<()> {
        let Target::File(target) = Target::choose(output, name, may_replace)? else { panic!("not a file") };
        let mut file = target.begin()?;
        file.write_all(b"new")?;
        Ok(target.finish(file)?)
    }

    #[test]
    fn a_name_never_leaves_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["../../x", "/etc/x", "a/x", "..\\x", "x"] {
            assert_eq!(Target::choose(directory.path(), name, false).unwrap().path(), directory.path().join("x"));
        }
        for name in ["..", "a/..", ".", "a/", "/", ".profile", "a\nb", "a\u{1b}[2J", "a\0"] {
            assert!(Target::choose(directory.path(), name, true).is_err(), "{name:?}");
        }
    }

    #[test]
    fn only_a_link_that_the_user_names_is_followed() {
        let directory = tempfile::tempdir().unwrap();
        let outside = directory.path().join("outside");
        let inside = directory.path().join("inside");
        fs::create_dir(&inside).unwrap();
        fs::write(&outside, "old").unwrap();
        fs::set_permissions(&outside, fs::Permissions::from_mode(0o600)).unwrap();
        for link in ["a", "b"] {
            std::os::unix::fs::symlink(&outside, inside.join(link)).unwrap();
        }

        assert!(save(&inside, "a", false).unwrap_err().to_string().contains("exists"));
        save(&inside, "a", true).unwrap();
        assert_eq!(fs::read(&outside).unwrap(), b"old");
        save(&inside.join("b"), "a", true).unwrap();
        assert_eq!(fs::read(&outside).unwrap(), b"new");
        assert_eq!(fs::metadata(&outside).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
