//! Reads and changes the controller's files on disk: the *plan* that describes the fabric, the CAs, and the bundle that
//! is made from the plan. Changes take a file lock, so they run one at a time.
//!
//! The directory is an ordinary output of `glocal fabric apply`, which also holds the plan, enrolment tokens and the
//! reports of brokers.
//!
//! Commands and the controller change the directory in the same way, so it does not matter whether the controller runs.
//! A change applies the plan, and signs a bundle that supersedes the one in force. The controller then reads the result
//! like any bundle file.

mod administrators;
pub mod agents;
pub mod configured;
mod differences;
pub mod plan_apply;
mod preview;
mod record;
pub(crate) mod rekey;
pub mod reports;
mod restored;
mod revoke;
pub(crate) mod served;
pub(crate) mod starts;
pub mod tokens;
mod unheard;

use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use glocal_config::{ADDRESSES, Config, ConfigErrors, TUNNELS};
use glocal_core::access::bundle::{Bundle, Head};
use glocal_core::limits::PLAN_BYTES_MAX;
use glocal_core::name::{HostPort, Label, NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::api::NodeSettings;
use glocal_fabric::apply::{APPLIED_PLAN, Pause, now};
use glocal_fabric::bundle::{self, Revocations};
use glocal_fabric::pki::Ca;
use glocal_fabric::plan::NodePlan;
use glocal_fabric::removed::{self, Removed};
use glocal_fabric::safeguard::Consent;
use glocal_fabric::{Above, Applied, ApplyError, Event, FileError, Options, Plan, Renew, Running, files, key_files};
use glocal_files::{SECRET, SECRET_DIRECTORY, make_directory};
use rustls_pki_types::CertificateDer;

use crate::edit::{CaFile, Draft, EditError};

pub use self::preview::Preview;
pub use self::restored::{Missed, Recovery};
pub(crate) use self::revoke::{digest_of, envelope_of};

/// Name of the controller's directory in its `state_dir`. It may be a link.
pub const FABRIC: &str = "fabric";
/// The plan that people edit.
const PLAN: &str = "plan.toml";
/// The bundle of the last apply.
const BUNDLE: &str = "bundle/bundle.glocal";
/// The latest bundle that was signed without the plan after the last apply. See the module `revoke`.
const AMENDED: &str = "bundle/amended.glocal";
/// Marker file that exists from the first write of a change until its last write.
const UNFINISHED: &str = "unfinished";

/// Reason why a fabric was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The plan has mistakes.
    #[error(transparent)]
    Plan(#[from] ConfigErrors),
    /// The plan cannot be changed as requested.
    #[error(transparent)]
    Edit(#[from] EditError),
    /// The plan does not fit the directory.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The plan was edited by hand.
    #[error("{} has changes that are not applied; run 'glocal fabric apply' first", .0.display())]
    NotApplied(PathBuf),
    /// The directory may be older than the fabric, and the controller has not checked this yet.
    #[error(
        "this directory was copied or restored, and other brokers may have a newer bundle. Start the controller first. If its \
         bundle has expired, run 'glocal fabric apply --above FILE' with the bundle.glocal of another broker"
    )]
    Copied,
    /// The directory is older than the fabric.
    #[error(
        "the fabric has changes that this directory lacks, as after a restore: {0}. 'glocal fabric recover' writes them into plan.toml"
    )]
    Outdated(String),
    /// The new plan has another controller, or none.
    #[error("the controller must stay {0}; give this broker an enroll_port in the plan")]
    OtherController(NodeId),
}

/// The files of a controller.
#[derive(Clone, Debug)]
pub struct Directory {
    fabric: PathBuf,
    state: PathBuf,
    author: record::Author,
}

/// Exclusive lock for changing a directory. Other changes wait until the lock is dropped.
#[derive(Debug)]
pub struct DirectoryLock<'d> {
    directory: &'d Directory,
    _lock: File,
}

/// A change of a fabric. The default value only performs the renewals that are due.
#[derive(Clone, Default)]
pub struct Change {
    /// Text of the new plan. `None` keeps the plan of the last apply, even if `plan.toml` has been edited.
    pub plan: Option<String>,
    /// New revocations.
    pub revocations: Revocations,
    /// Sealed tenants that get a new key.
    pub rotate: Vec<TenantId>,
    /// PEM text of the root's key, if it is not in the directory.
    pub root_key: Option<Vec<u8>>,
    /// A bundle that is newer than the controller's.
    pub above: Option<Above>,
    /// True if the operator has seen the changes that the directory has [missed](Directory::missed).
    pub is_repair: bool,
    /// True for a step of a rekey. A rekey may sign from a restored directory, because an attacker may have signed the
    /// newer bundles of other brokers.
    pub is_rekey: bool,
    /// Hazards that the operator accepts.
    pub consent: Consent,
    /// Sites to pause.
    pub pause: Option<Pause>,
}

/// A change that has passed the controller's checks.
struct CheckedChange {
    old: Option<Plan>,
    plan: Plan,
    text: String,
    removed: Removed,
    revokes: bool,
    /// Descriptions of the change's effects, for the audit log.
    items: Vec<String>,
    options: Options,
    ends_rekey: bool,
}

/// Result of a change.
#[derive(Debug)]
pub struct Changed {
    /// The plan that is now applied.
    pub plan: Plan,
    /// Result of the apply.
    pub applied: Applied,
    /// Result for each file.
    pub events: Vec<Event>,
    /// True if the change revokes or removes anything. The revocation also covers certificates and tokens that are
    /// issued later in the same second.
    pub revokes: bool,
}

impl Directory {
    /// Returns the directory `fabric` of a controller with this `state_dir`.
    #[must_use]
    pub const fn new(fabric: PathBuf, state: PathBuf) -> Self {
        Self { fabric, state, author: record::Author::User }
    }

    /// Returns the directory of a broker that is the controller.
    pub(crate) fn of(config: &Config) -> Option<Self> {
        let author = record::Author::Named("the controller".to_owned());
        Some(Self { author, ..Self::new(config.controller.as_ref()?.fabric_dir.clone(), config.state_dir.clone()) })
    }

    /// Returns the path of a file in the directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.fabric.join(name)
    }

    /// Returns the path of the plan that people edit.
    pub fn plan_path(&self) -> PathBuf {
        self.path(PLAN)
    }

    /// Returns true if a plan has been applied here.
    pub fn exists(&self) -> bool {
        self.path(APPLIED_PLAN).exists()
    }

    /// Returns true if the last change was interrupted.
    pub fn is_unfinished(&self) -> bool {
        self.path(UNFINISHED).exists()
    }

    /// Returns true if `plan.toml` is the plan of the last apply.
    pub fn is_applied(&self) -> bool {
        matches!((self.text(PLAN), self.text(APPLIED_PLAN)), (Ok(edited), Ok(applied)) if edited == applied)
    }

    /// Returns the text of `plan.toml`.
    ///
    /// # Errors
    /// [`ChangeError`] if the file cannot be read, or if a value is not valid text.
    pub fn edited_text(&self) -> Result<String, ChangeError> {
        let path = self.path(PLAN);
        let bytes = files::read_existing(&path, PLAN_BYTES_MAX).map_err(FileError::at(&path))?;
        Ok(files::decode_settings(&bytes, &path)?)
    }

    /// Returns the text of the plan of the last apply.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn applied_text(&self) -> Result<String, FileError> {
        self.text(APPLIED_PLAN)
    }

    /// Returns the plan of the last apply.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn applied(&self) -> Result<Plan, ChangeError> {
        Ok(Plan::parse_applied(&self.text(APPLIED_PLAN)?, &self.plan_path().display().to_string())?)
    }

    /// Parses a plan as if it were `plan.toml`.
    ///
    /// # Errors
    /// [`ChangeError::Plan`].
    pub fn parse(&self, text: &str) -> Result<Plan, ChangeError> {
        Ok(Plan::parse(text, &self.plan_path().display().to_string())?)
    }

    /// Returns the newest bundle: that of the last apply, or the one in force at the controller. The files are the
    /// controller's own, so their signatures are not verified.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn bundle(&self) -> Result<Bundle, FileError> {
        let signed = read_bundle(&self.path(BUNDLE))?;
        if let Some(path) = self.in_force_file() {
            let in_force = read_bundle(&path)?;
            if in_force.head().version > signed.head().version {
                return Ok(in_force);
            }
        }
        Ok(signed)
    }

    /// Opens the CA of a region.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn authority(&self, region: &Label) -> Result<Ca, FileError> {
        let file = |name| self.path(format!("regions/{region}/{name}"));
        Ok(key_files::open_ca(&file("ca.pem"), &file("ca.key"))?.0)
    }

    /// Stores the certificates of tenants' own CAs, for a plan that names them.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn add_own_cas(&self, files: &[CaFile]) -> Result<(), FileError> {
        files.iter().try_for_each(|file| self.write(&file.path, &file.pem))
    }

    /// Waits until no other change is running. Creates the directory if it is missing.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn lock_for_change(&self) -> Result<DirectoryLock<'_>, FileError> {
        let turn = DirectoryLock { directory: self, _lock: lock(&self.fabric, ".change")? };
        glocal_fabric::rekey::complete(&self.fabric)?;
        Ok(turn)
    }

    /// Returns all roots that the fabric has had, oldest first.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn all_roots(&self) -> Result<Vec<CertificateDer<'static>>, FileError> {
        let retired = glocal_fabric::rekey::retired_roots(&self.fabric)?;
        Ok([retired, key_files::read_certificates(&self.path("root/root.pem"))?].concat())
    }

    /// Returns the tenants and brokers that have left the plan.
    pub(crate) fn removed(&self) -> Result<Removed, FileError> {
        Removed::read(&self.fabric)
    }

    /// Returns the file of the bundle in force, or of an amendment that the controller has not loaded yet.
    fn in_force_file(&self) -> Option<PathBuf> {
        let files = self.later_files();
        if files.len() < 2 {
            return files.into_iter().next();
        }
        // If the versions are equal, `max_by_key` returns the last file.
        files.into_iter().max_by_key(|file| read_head(file).map(|head| head.version))
    }

    /// Returns the files of the last amendment and of the bundle in force, unless a rekey has retired their key.
    fn later_files(&self) -> Vec<PathBuf> {
        let mut files = vec![self.path(AMENDED), self.state.join("bundle.glocal")];
        files.retain(|file| file.exists());
        if matches!(self.rekey(), Ok(Some(_))) {
            let epoch = |file: &Path| read_head(file).map(|head| head.epoch);
            let present = epoch(&self.path(BUNDLE));
            files.retain(|file| epoch(file).is_none_or(|epoch| Some(epoch) >= present));
        }
        files
    }

    fn text(&self, name: &str) -> Result<String, FileError> {
        let path = self.path(name);
        let bytes = files::read_existing(&path, PLAN_BYTES_MAX).map_err(FileError::at(&path))?;
        Ok(glocal_core::text::decode(&bytes).map_err(FileError::at(&path))?.text)
    }

    /// Returns the next version of `plan.toml`, or `None` if the file has this text already.
    fn draft_of_plan(&self, text: &str) -> Result<Option<glocal_files::Draft>, FileError> {
        if self.text(PLAN).is_ok_and(|edited| edited == text) {
            return Ok(None);
        }
        let path = self.plan_path();
        let mut draft = glocal_files::Draft::revise(&path).map_err(FileError::at(&path))?;
        draft.write_all(text.as_bytes()).map_err(FileError::at(&path))?;
        Ok(Some(draft))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), FileError> {
        write(&self.path(name), text.as_bytes())
    }
}

impl DirectoryLock<'_> {
    /// Begins an edit of the plan.
    ///
    /// # Errors
    /// [`ChangeError::NotApplied`] if `plan.toml` has manual changes, which the edit would also apply.
    pub fn draft(&self) -> Result<Draft, ChangeError> {
        let directory = self.directory;
        if !directory.is_applied() {
            return Err(ChangeError::NotApplied(directory.plan_path()));
        }
        let text = directory.text(PLAN)?;
        Ok(Draft::new(&text, directory.parse(&text)?)?)
    }

    /// Checks a change, and then writes the plan, certificates and bundle. The controller loads them at its next
    /// reload.
    ///
    /// # Errors
    /// [`ChangeError`]. Only a file system error can leave the change unfinished. The next change then completes it.
    pub fn apply(&self, change: Change) -> Result<Changed, ChangeError> {
        let directory = self.directory;
        let (is_repair, is_new_text) = (change.is_repair, change.plan.is_some());
        let CheckedChange { old, plan, text, removed, revokes, items, options, ends_rekey } = self.check(change)?;
        if ends_rekey {
            self.finish_rekey()?;
        }
        glocal_fabric::preview(&plan, Some(&directory.fabric), options.clone())?;

        // The plan may be a link to a place that this user cannot write. That must show before the first write.
        let plan_draft = if is_new_text { directory.draft_of_plan(&text)? } else { None };

        let record = directory.begin_record(items)?;
        // The plan is written first, so that no later change can undo a bundle that was signed before a crash.
        directory.write(UNFINISHED, "")?;
        if let Some(text) = removed.render() {
            directory.write(removed::FILE, &text)?;
        }
        if is_repair {
            self.mark_possibly_joined(old.as_ref(), &plan)?;
        }
        if let Some(draft) = plan_draft {
            draft.replace().map_err(FileError::at(&directory.plan_path()))?;
        }
        directory.write(APPLIED_PLAN, &text)?;
        // Issue the certificates, and sign the bundle.
        let mut events = Vec::new();
        let mut applied =
            glocal_fabric::apply_at(&plan, &directory.fabric, options, now(), &mut |event| events.push(event))?;
        if is_new_text {
            applied.warnings.extend(plan.gap_warnings());
        }
        if let Some(old) = &old {
            let has_own_file = |node: &NodePlan| node.is_controller() || reports::may_have_joined(directory, node);
            applied.warnings.extend(configured::warnings(old, &plan, has_own_file));
        }
        self.finish_change(old.as_ref(), &plan)?;
        record.finish()?;
        Ok(Changed { plan, applied, events, revokes })
    }

    /// Marks the brokers of a repair's plan that may have been added, and may have joined, after the backup.
    fn mark_possibly_joined(&self, old: Option<&Plan>, plan: &Plan) -> Result<(), FileError> {
        reports::mark_unknown(self.directory, plan)?;
        let is_added_again = |node: &&NodePlan| node.join && old.is_some_and(|old| old.node(&node.id).is_none());
        plan.nodes.iter().filter(is_added_again).try_for_each(|node| self.directory.mark_unheard(&node.id))
    }

    /// Updates the directory's other files after a new bundle was signed, and removes the marker [`UNFINISHED`].
    fn finish_change(&self, old: Option<&Plan>, plan: &Plan) -> Result<(), FileError> {
        let directory = self.directory;
        // The new bundle includes the revocations of the amendment.
        let amended = directory.path(AMENDED);
        if amended.exists() {
            glocal_files::remove(&amended).map_err(FileError::at(&amended))?;
        }

        // A broker that this change adds cannot have joined yet.
        directory.record_restore(old.unwrap_or(plan))?;
        directory.renew_stamp(old.unwrap_or(plan))?;
        self.write_own_addresses(plan)?;
        for removed in old.iter().flat_map(|old| &old.nodes).filter(|node| plan.node(&node.id).is_none()) {
            reports::forget(directory, &removed.id);
        }

        let marker = directory.path(UNFINISHED);
        glocal_files::remove(&marker).map_err(FileError::at(&marker))
    }

    /// Checks a change against the directory, and returns the inputs of its apply. It writes nothing.
    fn check(&self, change: Change) -> Result<CheckedChange, ChangeError> {
        let directory = self.directory;
        let Change { plan: new_text, mut revocations, rotate, root_key, above, mut consent, pause, .. } = change;
        let Change { is_repair, is_rekey, .. } = change;
        // An interrupted change was checked at its start, and must not stop the renewal that completes it.
        consent.is_already_checked |= new_text.is_none() && directory.is_unfinished();
        consent.is_urgent |= new_text.is_none() || is_repair;
        // Version 0 is below every bundle, and so means that the operator has named no newer one.
        let above = above.unwrap_or(Above::Version(0));
        let old = if directory.exists() { Some(directory.applied()?) } else { None };
        let (plan, text) = match new_text {
            Some(text) => (directory.parse(&text)?, text),
            None => (directory.applied()?, directory.text(APPLIED_PLAN)?),
        };
        if let Some(controller) = old.as_ref().and_then(Plan::controller)
            && plan.controller().is_none_or(|new| new.id != controller.id)
        {
            return Err(ChangeError::OtherController(controller.id.clone()));
        }
        let mut removed = directory.removed()?;
        let missed = self.check_not_outdated(if is_rekey { None } else { old.as_ref() }, &above, is_repair)?;
        // A repair must not restore trust in the CAs that a finished rekey has retired.
        let ends_rekey = missed.as_ref().is_some_and(|missed| missed.has_finished_rekey);
        let mut gone = missed.map(|missed| missed.removed).unwrap_or_default();
        if let Some(old) = &old {
            gone.extend(removed::removed_names(old, &plan));
        }
        let revokes = !gone.is_empty() || !revocations.of_brokers.is_empty() || !revocations.of_agents.is_empty();
        consent.is_urgent |= revokes;
        // Collect all revocations that the new bundle must have.
        let items = directory.describe(&text, &revocations, &rotate);
        // The extra second also covers certificates that are issued in the current second.
        removed.add(gone, UnixTime(now().0 + 1));
        revocations.add(&removed.revocations(&plan));
        if let Some(old) = &old {
            revocations.add(&directory.revocations_for_readded(&removed, old, &plan, now()));
        }
        revocations.add(&directory.amended_revocations()?);
        let is_in_doubt = is_repair || directory.is_in_doubt(&plan);
        let administrators = directory.leaves_of_administrators(old.iter().chain([&plan]));
        let in_force = directory.in_force_file();
        let running = Some(Running { in_force, revocations, root_key, is_in_doubt, administrators, pause });
        let options = Options { above, renew: Renew::Planned, rotate, running, consent };
        Ok(CheckedChange { old, plan, text, removed, revokes, items, options, ends_rekey })
    }

    /// Refuses to sign from a backup, unless the operator repairs it. Returns the changes that the backup has missed.
    fn check_not_outdated(
        &self,
        old: Option<&Plan>,
        above: &Above,
        is_repair: bool,
    ) -> Result<Option<Missed>, ChangeError> {
        let further = match above {
            Above::Version(0) if old.is_some_and(|old| self.directory.is_unchecked_copy_for(old)) => {
                return Err(ChangeError::Copied);
            }
            Above::Version(_) => None,
            Above::Bundle(file) => Some(file.as_path()),
        };
        match self.directory.missed(further)? {
            Some(missed) if !is_repair => Err(missed.into()),
            missed => Ok(missed),
        }
    }

    /// Stores the controller's own edge addresses. Other brokers fetch theirs from the controller.
    fn write_own_addresses(&self, plan: &Plan) -> Result<(), FileError> {
        let Some(controller) = plan.controller() else { return Ok(()) };
        let (addresses, tunnels) = (addresses_of(plan, &controller.id), tunnels_of(plan, &controller.id, None));
        write_addresses(&self.directory.state, &addresses, &tunnels).map(drop)
    }
}

impl From<Missed> for ChangeError {
    fn from(missed: Missed) -> Self {
        let shown = glocal_fabric::words::join_first_few(missed.differences.iter());
        Self::Outdated(if shown.is_empty() { "tenants whose rules have not arrived".to_owned() } else { shown })
    }
}

fn read_bundle(path: &Path) -> Result<Bundle, FileError> {
    bundle::unverified(&bundle::read(path)?).map_err(FileError::at(path))
}

fn read_head(path: &Path) -> Option<Head> {
    glocal_wire::bundle::decode_head(&bundle::read(path).ok()?.head).ok()
}

/// Returns the settings for a broker's first configuration.
#[must_use]
pub fn settings_of(node: &NodePlan, operator: &str) -> NodeSettings {
    NodeSettings {
        role: node.role.as_str().to_owned(),
        operator: operator.to_owned(),
        listen: node.listen,
        ports: node.ports,
        ops_listen: node.ops_listen.clone(),
    }
}

/// Addresses of edges, by the edge's name.
pub type Addresses = std::collections::BTreeMap<String, String>;

/// Returns the addresses that a broker dials over UDP.
pub(crate) fn addresses_of(plan: &Plan, node: &NodeId) -> Addresses {
    let dialled = plan.edges.iter().filter(|edge| edge.dial == *node);
    dialled.filter_map(|edge| Some((edge.name.to_string(), edge.udp_address()?.to_owned()))).collect()
}

/// Returns the addresses at which a broker opens tunnels. `known` is the controller's address in its certificate.
pub(crate) fn tunnels_of(plan: &Plan, node: &NodeId, known: Option<&HostPort>) -> Addresses {
    let dialled = plan.edges.iter().filter(|edge| edge.dial == *node);
    dialled.filter_map(|edge| Some((edge.name.to_string(), plan.tunnel_address(edge, known)?.to_string()))).collect()
}

/// Stores the UDP and tunnel addresses in a broker's `state_dir`. Returns true if any address has changed.
///
/// # Errors
/// [`FileError`].
pub fn write_addresses(state: &Path, addresses: &Addresses, tunnels: &Addresses) -> Result<bool, FileError> {
    let has_new_tunnels = write_list(&state.join(TUNNELS), tunnels)?;
    Ok(write_list(&state.join(ADDRESSES), addresses)? || has_new_tunnels)
}

fn write_list(path: &Path, addresses: &Addresses) -> Result<bool, FileError> {
    let text: String = addresses.iter().map(|(edge, address)| format!("{edge} {address}\n")).collect();
    if std::fs::read(path).unwrap_or_default() == text.as_bytes() {
        return Ok(false);
    }
    write(path, text.as_bytes())?;
    Ok(true)
}

/// Writes or replaces a file that only its owner can read. Makes its directory if it is missing.
///
/// # Errors
/// [`FileError`].
pub fn write(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        make_directory(parent, SECRET_DIRECTORY).map_err(FileError::at(parent))?;
    }
    glocal_files::replace(path, bytes, SECRET).map_err(FileError::at(path))
}

/// Waits for a lock in a directory. The system releases it when the file is closed or the process ends.
fn lock(directory: &Path, name: &str) -> Result<File, FileError> {
    make_directory(directory, SECRET_DIRECTORY).map_err(FileError::at(directory))?;
    let path = directory.join(name);
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(SECRET).open(&path);
    let file = file.map_err(FileError::at(&path))?;
    file.lock().map_err(FileError::at(&path))?;
    Ok(file)
}
