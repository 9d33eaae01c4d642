//! Finds the files of a fabric's directory near a given file, so that their flags can be left out.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::shared::terminal::failure::WithHint as _;

/// Number of directories that are searched for a fabric's layout: that of the given file, and three above it.
const SEARCH_DEPTH: usize = 4;

/// File of a fabric that commands find by themselves, near a file that the user has named.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nearby {
    /// Name in the directory of the named file.
    pub(crate) name: &'static str,
    /// Path in the directory that `glocal fabric apply` writes.
    pub(crate) in_fabric: &'static str,
    /// Name in messages.
    pub(crate) what: &'static str,
    /// Flag with which the user gives the file.
    pub(crate) flag: &'static str,
}

/// Root certificate.
pub(crate) const ROOT: Nearby =
    Nearby { name: "root.pem", in_fabric: "root/root.pem", what: "root certificate", flag: "--root" };

impl Nearby {
    pub(crate) fn given_or_near(self, given: Option<&Path>, file: &Path) -> anyhow::Result<PathBuf> {
        if let Some(given) = given {
            return Ok(given.to_owned());
        }
        self.near(file)
            .with_context(|| format!("no {} is found near {}", self.what, file.display()))
            .hint(format!("give it with {} FILE", self.flag))
    }

    /// Looks in the directory of `file`, and for the layout of a fabric in this directory and the three above it.
    pub(crate) fn near(self, file: &Path) -> Option<PathBuf> {
        // A relative path has no ancestors above the working directory.
        let file = std::path::absolute(file).ok()?;
        let parent = file.parent()?;
        let beside = parent.join(self.name);
        if beside.is_file() {
            return Some(beside);
        }
        parent
            .ancestors()
            .take(SEARCH_DEPTH)
            .map(|directory| directory.join(self.in_fabric))
            .find(|path| path.is_file())
    }
}
