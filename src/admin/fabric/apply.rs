//! Generates the keys, certificates, configurations and bundles of a fabric in a directory, from the *plan* that
//! describes it. Missing files are made, matching files are kept, and conflicts are refused.
//!
//! All files are prepared in memory first. Nothing is written if any file conflicts. A second apply of the same plan
//! creates nothing. Only bundles, the state files in `bundle/`, unedited configurations and renewed certificates are
//! ever replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use glocal_core::access::bundle::{Bundle, Head, Home};
use glocal_core::access::identity::LeafName;
use glocal_core::name::{NodeId, SiteName, TenantId};
use glocal_core::time::UnixTime;
use glocal_files::{PUBLIC_DIRECTORY, SECRET, SECRET_DIRECTORY, make_directory};
use glocal_wire::bundle::Envelope;

use crate::bundle::{BundleFileError, Revocations};
pub use crate::error::ApplyError;
use crate::files::FileError;
use crate::plan::Plan;
use crate::safeguard::Consent;

mod prepare;

/// File in the directory of a controller with the plan of its last apply.
pub const APPLIED_PLAN: &str = "applied.toml";

/// Returns the path, in a controller's directory, of the newest certificate that a joined broker has presented.
#[must_use]
pub fn shown_certificate(node: &NodeId) -> PathBuf {
    format!("brokers/{node}.pem").into()
}

/// Result for one file, done or planned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The file was missing and is made.
    Made,
    /// The file exists and matches the plan.
    Kept,
    /// The file is replaced by a newer version.
    Updated,
}

impl Action {
    /// Returns the word for progress lines and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Made => "made",
            Self::Kept => "kept",
            Self::Updated => "updated",
        }
    }
}

/// One file of the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Result for the file.
    pub action: Action,
    /// Path below the output directory.
    pub path: PathBuf,
    /// Description of the file.
    pub what: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<7} {}  {}", self.action.as_str(), self.path.display(), self.what)
    }
}

/// The bundle in force that the new bundle must supersede, if it is not derived from the directory's last bundle.
#[derive(Clone, Debug)]
pub enum Above {
    /// Version of the bundle in force.
    Version(u64),
    /// File of the bundle in force, from the re-signer. The file also has the changes of tenants' administrators.
    Bundle(PathBuf),
}

/// Certificates that an apply renews if two thirds of their lifetime have passed. Revoked ones are never renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renew {
    /// No certificate is renewed, and the apply only warns.
    Nothing,
    /// The certificates of the brokers and agents in the plan.
    Planned,
    /// The planned certificates, plus those that `glocal pki issue` wrote below `agents/` and `nodes/`.
    All,
}

/// Options of an apply.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bundle that the new one must replace.
    pub above: Above,
    /// Certificates to renew.
    pub renew: Renew,
    /// Sealed tenants that get a new key, even if their members stay.
    pub rotate: Vec<TenantId>,
    /// State of the fabric's controller; `None` if the operator copies the files.
    pub running: Option<Running>,
    /// Hazards that the user accepts.
    pub consent: Consent,
}

/// Sites whose brokers admit no client of their tenant for a short time. The next apply lifts the pause.
#[derive(Clone, Debug)]
pub struct Pause {
    /// The sites, each with its tenant.
    pub sites: Vec<(TenantId, SiteName)>,
    /// Time at which the pause expires.
    pub end: UnixTime,
}

/// Inputs of an apply in the directory of a controller. Such an apply never lifts a revocation, because the plan may be
/// an old copy.
#[derive(Clone, Default)]
pub struct Running {
    /// File of the bundle in force at the controller, if it has one.
    pub in_force: Option<PathBuf>,
    /// New revocations.
    pub revocations: Revocations,
    /// PEM text of the root's key, if it is not in the directory.
    pub root_key: Option<Vec<u8>>,
    /// True if brokers may have revocations that the controller lacks. A renewed certificate then keeps its start of
    /// validity, so that those revocations still cover it.
    pub is_in_doubt: bool,
    /// Certificates that have been issued to administrators.
    pub administrators: Vec<LeafName>,
    /// Sites to pause.
    pub pause: Option<Pause>,
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Running").field("in_force", &self.in_force).finish_non_exhaustive()
    }
}

impl From<Above> for Options {
    fn from(above: Above) -> Self {
        Self { above, renew: Renew::Nothing, rotate: Vec::new(), running: None, consent: Consent::default() }
    }
}

impl From<u64> for Options {
    fn from(version: u64) -> Self {
        Above::Version(version).into()
    }
}

/// A revocation that the previous bundle did not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRevocation {
    /// Position among the revocations of the plan, from 0.
    pub index: usize,
    /// Description of the revocation.
    pub what: String,
    /// Certificates in the directory that the revocation covers.
    pub hits: Vec<Hit>,
}

/// A certificate that a revocation covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hit {
    /// Path below the output directory.
    pub path: PathBuf,
    /// Agent or broker, in words.
    pub owner: String,
    /// Serial number in hex digits.
    pub serial: String,
}

/// Result of an apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Number of files made.
    pub made: usize,
    /// Number of files kept.
    pub kept: usize,
    /// Number of files replaced by newer versions.
    pub updated: usize,
    /// Epoch of the bundle.
    pub bundle_epoch: u64,
    /// Version of the bundle.
    pub bundle_version: u64,
    /// Expiry date of the bundle.
    pub bundle_expires: UnixTime,
    /// Notes for the operator: parts of the plan that have no effect or need further steps.
    pub notes: Vec<String>,
    /// Warnings: results that the operator may not have meant, and certificates that need a renewal.
    pub warnings: Vec<String>,
    /// Revocations that the previous bundle did not have.
    pub revocations: Vec<NewRevocation>,
    /// Re-signer in the bundle. The directory can change the plan's default.
    pub resigner: Option<NodeId>,
    /// Homes of streams in the bundle. The directory can change the plan's defaults.
    pub homes: BTreeMap<TenantId, Home>,
}

impl Applied {
    /// Returns the result of a change that has only signed the bundle with this head.
    #[must_use]
    pub fn of(head: &Head) -> Self {
        Self {
            made: 0,
            kept: 0,
            updated: 1,
            bundle_epoch: head.epoch,
            bundle_version: head.version,
            bundle_expires: head.expires,
            notes: Vec::new(),
            warnings: Vec::new(),
            revocations: Vec::new(),
            resigner: head.resigner.clone(),
            homes: BTreeMap::new(),
        }
    }

    /// Returns true if all files were kept.
    pub const fn is_unchanged(&self) -> bool {
        self.made == 0 && self.updated == 0
    }
}

/// One file of the plan, to be written or kept.
struct Item {
    path: PathBuf,
    what: String,
    /// Contents to write; `None` if the file is kept.
    write: Option<Write>,
}

/// Contents and permissions of a file to write.
struct Write {
    bytes: Vec<u8>,
    mode: u32,
    replace: bool,
}

impl Item {
    const fn action(&self) -> Action {
        match &self.write {
            None => Action::Kept,
            Some(Write { replace: false, .. }) => Action::Made,
            Some(Write { replace: true, .. }) => Action::Updated,
        }
    }

    fn event(&self) -> Event {
        Event { action: self.action(), path: self.path.clone(), what: self.what.clone() }
    }
}

/// Returns the current time.
#[must_use]
pub fn now() -> UnixTime {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    UnixTime(i64::try_from(since.as_secs()).unwrap_or(i64::MAX))
}

/// Applies a plan to a directory, which is created if missing. Calls `progress` for every file after it is synced to
/// disk.
///
/// # Errors
/// [`ApplyError::Conflicts`] or [`ApplyError::NeedsRootKey`] if nothing was written, otherwise the error that stopped
/// the apply. The next apply completes the remaining files.
pub fn apply(plan: &Plan, out: &Path, progress: &mut dyn FnMut(Event)) -> Result<Applied, ApplyError> {
    apply_at(plan, out, 0, now(), progress)
}

/// Works like [`apply`], with options and at a given time.
///
/// # Errors
/// As [`apply`].
pub fn apply_at(
    plan: &Plan,
    out: &Path,
    options: impl Into<Options>,
    now: UnixTime,
    progress: &mut dyn FnMut(Event),
) -> Result<Applied, ApplyError> {
    let options = &options.into();
    if options.running.is_none() && (plan.controller().is_some() || out.join(APPLIED_PLAN).exists()) {
        return Err(ApplyError::HasController);
    }
    if out.exists() {
        // Finds conflicts before anything is written to the directory.
        prepare::prepare(plan, Some(out), options, now)?;
    }
    make_directory(out, PUBLIC_DIRECTORY).map_err(FileError::at(out))?;
    let _lock = lock(out)?;
    // Another apply may have changed the files before the lock was taken.
    let prepared = prepare::prepare(plan, Some(out), options, now)?;

    let mut ready = BTreeSet::new();
    for item in &prepared.items {
        let path = out.join(&item.path);
        if let Some(write) = &item.write {
            if let Some(directory) = path.parent()
                && ready.insert(directory.to_path_buf())
            {
                make_directory(directory, SECRET_DIRECTORY).map_err(FileError::at(directory))?;
            }
            let store = if write.replace { glocal_files::replace } else { glocal_files::create };
            store(&path, &write.bytes, write.mode).map_err(FileError::at(&path))?;
        }
        progress(item.event());
    }
    Ok(prepared.applied)
}

/// Excludes other applies from a directory until the returned file is dropped.
pub(crate) fn lock(out: &Path) -> Result<File, ApplyError> {
    let path = out.join(".lock");
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(SECRET).open(path);
    let file = file.map_err(FileError::at(out))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(ApplyError::Busy(out.to_owned())),
        Err(TryLockError::Error(error)) => Err(FileError::at(out)(error).into()),
    }
}

/// Returns the result that [`apply_at`] would have now, without writing anything. If `out` is `None`, an empty
/// directory is assumed.
///
/// # Errors
/// As [`apply`].
pub fn preview(
    plan: &Plan,
    out: Option<&Path>,
    options: impl Into<Options>,
) -> Result<(Applied, Vec<Event>), ApplyError> {
    let prepared = prepare::prepare(plan, out, &options.into(), now())?;
    Ok((prepared.applied, prepared.items.iter().map(Item::event).collect()))
}

/// Works like [`preview`] for a directory, and returns the new bundle. The bundle is `None` if the directory's current
/// bundle is kept.
///
/// # Errors
/// As [`apply`].
pub fn preview_bundle(plan: &Plan, out: &Path, options: &Options) -> Result<(Applied, Option<Bundle>), ApplyError> {
    let prepared = prepare::prepare(plan, Some(out), options, now())?;
    let item = prepared.items.iter().find(|item| item.path == Path::new("bundle/bundle.glocal"));
    let Some(write) = item.and_then(|item| item.write.as_ref()) else { return Ok((prepared.applied, None)) };
    let envelope = Envelope::decode(&write.bytes).map_err(BundleFileError::from)?;
    Ok((prepared.applied, Some(crate::bundle::unverified(&envelope)?)))
}

#[cfg(test)]
mod tests;
