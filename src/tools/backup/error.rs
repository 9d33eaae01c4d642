//! The error of a backup or a restore, with a hint for the user.
//!
//! Both share one type, because they read the same files, and their only caller just prints the text and the hint.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use glocal_core::format::{NewerFormat, UPGRADE_HINT};
use glocal_fabric::words::quoted_path;

pub(crate) type Result<T> = std::result::Result<T, BackupError>;
/// Error of another crate.
type Cause = Box<dyn Error + Send + Sync>;

/// Reason why a backup or a restore has failed. In the texts, "it" is the backup, which an outer error names.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum BackupError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Other(Cause),
    /// A callback of the calling application has failed.
    #[error("{cause}")]
    Host { cause: String, hint: Option<String> },
    /// The broker refused an export, or failed during it.
    #[error("{0}")]
    Declined(String),

    // Files.
    #[error("{}", .0.display())]
    File(PathBuf, #[source] Cause),
    #[error("'{}' cannot be read", .0.display())]
    Read(PathBuf, #[source] Cause),
    #[error("cannot make '{}'", .0.display())]
    Make(PathBuf, #[source] Cause),
    #[error("cannot write '{}'", .0.display())]
    Write(PathBuf, #[source] Cause),
    #[error("cannot write to '{}'", .0.display())]
    WriteInto(PathBuf, #[source] Cause),
    #[error("cannot write to standard output")]
    Stdout(#[source] io::Error),

    // Gathering a broker's files.
    #[error("the broker names no state_dir")]
    NoStateDirectory,
    #[error("{} cannot be saved", .0.display())]
    Save(PathBuf, #[source] Cause),
    #[error("{key}: {} cannot be saved", path.display())]
    SaveNamed { key: String, path: PathBuf, source: io::Error },
    #[error("the master key of the cell cannot be saved")]
    SaveMasterKey(#[source] io::Error),
    #[error("the broker's bundle is malformed")]
    MalformedBundle,
    #[error("{} is too deep, or part of a circle of links", .0.display())]
    TooDeep(PathBuf),
    #[error("the broker's files are too large for a backup")]
    FilesTooLarge,
    #[error("the files of the proxy {0} are too large for a backup")]
    ProxyTooLarge(String),
    #[error("the broker has too many tenants for one backup")]
    TooManyTenants,

    // Writing a backup.
    #[error("the disk of {} is not mounted; no backup was made", quoted_path(point))]
    NotMounted { point: PathBuf, other_way: String },
    #[error("'{}' is a backup itself; name the directory above it", .0.display())]
    ShelfIsBackup(PathBuf),
    #[error("another backup of {broker} is being written to '{}'", path.display())]
    ShelfLocked { broker: String, path: PathBuf },
    #[error("the backup has failed in the streams of '{0}'")]
    Export(String, #[source] Box<BackupError>),
    #[error("the new backup reads back wrong, so all older ones stay; check the disk")]
    ReadBack(#[source] Box<BackupError>),
    #[error("the old backup '{}' cannot be deleted", .0.display())]
    Prune(PathBuf, #[source] Cause),

    // Reading a backup.
    #[error("'{}' has backups of several brokers: {brokers}", path.display())]
    SeveralBrokers { path: PathBuf, brokers: String, example: PathBuf },
    #[error("'{}' has no finished backup", .0.display())]
    NoBackup(PathBuf),
    #[error("it is empty")]
    Empty,
    #[error("'glocal backup' has not written it")]
    Foreign,
    #[error("it {0}; {hint}", hint = UPGRADE_HINT)]
    Newer(NewerFormat),
    #[error("it is a backup of {broker} in the fabric '{fabric}', and is encrypted with another key")]
    OtherKey { broker: String, fabric: String },
    #[error("it is incomplete, and lacks {0}")]
    Incomplete(String),
    #[error("it lacks {0}")]
    Abandoned(&'static str),
    #[error("it is damaged, and does not begin with {0}")]
    WrongFirstPart(&'static str),
    #[error("it is damaged, and has the unknown part '{0}'")]
    UnknownPart(String),
    #[error("it has {read} parts, but its list has {listed}")]
    PartCount { read: usize, listed: usize },
    #[error("{0}")]
    Part(String, #[source] Box<BackupError>),
    #[error("{0} cannot be read")]
    PartUnreadable(String, #[source] io::Error),
    #[error("{0} is damaged")]
    PartDamaged(&'static str),
    #[error("{0} is malformed")]
    PartMalformed(&'static str),
    #[error("{0} is encrypted with another key")]
    PartWithOtherKey(&'static str),
    #[error("{0} is from another backup")]
    PartOfOther(String),
    #[error("{name} is incomplete or from another backup: it has {found} bytes, not {listed}")]
    PartSize { name: String, found: u64, listed: u64 },

    // Restoring.
    #[error("{0} is refused")]
    Refused(String, #[source] Box<BackupError>),
    #[error("{0} has changed meanwhile")]
    Changed(String),
    #[error("{backup} is incomplete: it lacks the streams of {tenants}")]
    LacksTenants { backup: String, tenants: String },
    #[error("the configuration has no directory")]
    NoConfigDirectory,
    #[error("{0} cannot be set in the configuration")]
    Unsettable(String),
    #[error("'{}' has the unfinished restore of another backup", .0.display())]
    OtherRestore(PathBuf),
    #[error("the configuration names the master key {}, which is missing; nothing was changed", quoted_path(.0))]
    NoMasterKey(PathBuf),
    #[error("'{}' exists, and a restore replaces nothing", .0.display())]
    Exists(PathBuf),
    #[error("'{}' already has the broker {present}; the backup is of {saved}; nothing was changed", dir.display())]
    Occupied { dir: PathBuf, present: String, saved: String, config_outside: Option<PathBuf> },
    #[error("the directory cannot be locked for the restore")]
    Lock(#[source] Box<BackupError>),
    #[error("{0} is not restored")]
    NotRestored(String, #[source] Box<BackupError>),
    #[error(transparent)]
    Unfinished(Box<BackupError>),
    #[error("cannot write to {0}")]
    UnitFiles(&'static str, #[source] Box<BackupError>),
    #[error("the {command} '{}' has an unusual name", name.escape_debug())]
    UnitName { command: &'static str, name: String },
}

impl BackupError {
    /// Returns the next step for the user, if there is one.
    #[must_use]
    pub fn hint(&self) -> Option<String> {
        let fixed = match self {
            Self::Host { hint, .. } => return hint.clone(),
            Self::Export(_, source) => return source.hint(),
            Self::NotMounted { other_way, .. } => {
                return Some(format!("mount it; if it is gone for good, {other_way}"));
            }
            Self::SeveralBrokers { example, .. } => {
                return Some(format!("name one backup, such as {}", example.display()));
            }
            Self::NoMasterKey(file) => {
                let file = quoted_path(file);
                return Some(format!(
                    "any new key will do: write 'openssl rand -hex 32' to {file}, with mode 600 for the broker's user"
                ));
            }
            Self::Occupied { config_outside, .. } => {
                let too =
                    config_outside.as_deref().map(|file| format!(" and {}", quoted_path(file))).unwrap_or_default();
                return Some(format!("pass another --dir; or stop that broker, and move its directory{too} away"));
            }
            Self::Refused(..) => "nothing was changed; check the key, and try another copy or an earlier backup",
            Self::LacksTenants { .. } => {
                "name an earlier backup; or add --partial, and import these tenants from an earlier one"
            }
            Self::OtherRestore(_) => "repeat that restore, or delete the directory",
            Self::Exists(_) => "move it away, or pass another --dir",
            Self::Unfinished(_) => "the restore is unfinished; remove the cause, and repeat it",
            _ => return None,
        };
        Some(fixed.to_owned())
    }

    /// Returns true for a usage error, which the user must fix with different arguments.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::SeveralBrokers { .. })
    }

    /// Returns the error message, followed by the messages of all its causes.
    pub(crate) fn with_causes(&self) -> String {
        let chain = std::iter::successors(Some(self as &dyn Error), |error| (*error).source());
        chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }

    pub(crate) fn other(error: impl Into<Cause>) -> Self {
        Self::Other(error.into())
    }
}

/// Names the file at which an operation has failed.
pub(crate) trait At<T> {
    /// Wraps the error in `variant`, a constructor of [`BackupError`] such as `Write`.
    fn at(self, variant: fn(PathBuf, Cause) -> BackupError, path: &Path) -> Result<T>;
}

impl<T, E: Into<Cause>> At<T> for std::result::Result<T, E> {
    fn at(self, variant: fn(PathBuf, Cause) -> BackupError, path: &Path) -> Result<T> {
        self.map_err(|error| variant(path.to_owned(), error.into()))
    }
}
