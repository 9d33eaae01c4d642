//! The reasons for which an apply or a rekey fails.

use crate::bundle::BundleFileError;
use crate::files::FileError;
use crate::pki::PkiError;
use crate::safeguard::Hazards;
use glocal_core::limits::VALIDITY_DAYS_MAX;
use std::path::PathBuf;

/// Error of an apply, or of a renewal of the bundle.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// Existing files do not match the plan. Nothing was written.
    #[error("{}", one_per_line(.0))]
    Conflicts(Vec<FileError>),
    /// There are conflicts, and one of them is a certificate that needs the root's private key. Nothing was written.
    #[error("{}", one_per_line(.0))]
    NeedsRootKey(Vec<FileError>),
    /// The change would open a closed tenant, or remove its last administrator. Nothing was written.
    #[error(transparent)]
    Hazards(#[from] Hazards),
    /// Another apply is running in the directory.
    #[error("{0}: another 'glocal fabric apply' is running in this directory")]
    Busy(PathBuf),
    /// The plan or the directory belongs to a controller, which may have revocations that the plan lacks.
    #[error("this fabric has a controller, so an apply with --out could undo its changes")]
    HasController,
    /// A file or directory could not be read or written, or is invalid.
    #[error(transparent)]
    File(#[from] FileError),
    /// A certificate could not be made.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The key of a sealed tenant could not be made.
    #[error("cannot make the key of a sealed tenant: {0}")]
    Wrap(#[from] glocal_pki::wrap::WrapError),
    /// The bundle could not be signed.
    #[error("cannot sign the bundle: {0}")]
    Sign(#[from] BundleFileError),
    /// The requested validity is out of range.
    #[error("--days: {0} is not between 1 and {VALIDITY_DAYS_MAX}")]
    Days(u32),
}

fn one_per_line(conflicts: &[FileError]) -> String {
    conflicts.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
