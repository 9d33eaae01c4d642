//! State of a running broker's reloads: the configuration and the bundle in force, the watched files, and the refused
//! updates.
//!
//! The actions that change this state are in [`crate::reload`], because they need the whole context.

mod files;
mod pending;
mod refusal;
pub(crate) mod resigner;

use std::sync::Arc;

use glocal_config::Config;
use glocal_core::access::bundle::{HeldBundle, TenantChanges};
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_engine::shared::Shared;
use glocal_engine::shared::link::Link;
use glocal_os::live::Live;
use parking_lot::Mutex;

use crate::trust::BundleSigner;

pub(crate) use files::Files;
pub use pending::Pending;
pub use refusal::{BundleRefusal, BundleRefusals, Refused};
pub use resigner::Resigner;

/// Current bundle and configuration, with the state of their updates.
#[derive(Debug)]
pub struct Reloader {
    /// An update holds this lock from its first check to its last effect.
    pub(crate) update_lock: tokio::sync::Mutex<UpdateState>,
    /// Copy of the current bundle for readers.
    pub(crate) bundle: Live<HeldBundle>,
    /// Values of `-D` at the start. Each reload applies them again.
    pub(crate) overrides: Vec<(String, String)>,
    resigner: Option<Resigner>,
    /// Counters of refused updates.
    pub refusals: BundleRefusals,
    /// Updates that are tried again.
    pub pending: Pending,
    pub(crate) files: Arc<Mutex<Files>>,
    /// Digest of the head in the bundle file, when the file was last accepted or at the start.
    pub(crate) accepted_file: Mutex<Option<[u8; 32]>>,
    pub(crate) tenant_changes: Mutex<TenantChanges>,
}

/// State that only the running update may use.
#[derive(Debug)]
pub(crate) struct UpdateState {
    /// Configuration as it was read, before its edges were completed from the bundle.
    pub(crate) raw: Arc<Config>,
    pub(crate) holding: HeldBundle,
    /// Links of all edges since the start, including retired ones. The index is the edge's key.
    pub(crate) links: Vec<Arc<Link>>,
    /// Epoch of the policy in force.
    pub(crate) epoch: u64,
    /// Time at which the next grant expires.
    pub(crate) next_grant_expiry: Option<UnixTime>,
    /// Epoch and version of the newest bundle of this fabric that was verified, even if it was refused.
    pub(crate) newest_seen: (u64, u64),
}

impl Reloader {
    /// Creates the reloader.
    ///
    /// The caller must record the state of the files in `files` before it reads them. Otherwise a change between the
    /// two steps would never cause a reload.
    pub(crate) fn new(
        raw: Arc<Config>,
        holding: HeldBundle,
        shared: &Shared,
        files: Files,
        signer: Option<BundleSigner>,
    ) -> Self {
        let update_state = UpdateState {
            raw,
            holding: holding.clone(),
            links: shared.links().iter().cloned().collect(),
            epoch: shared.policy().epoch(),
            next_grant_expiry: shared.tenants().next_grant_expiry(),
            newest_seen: shared.bundle(),
        };
        Self {
            update_lock: tokio::sync::Mutex::new(update_state),
            bundle: Live::new(Arc::new(holding)),
            overrides: Vec::new(),
            resigner: signer.map(Resigner::new),
            refusals: BundleRefusals::default(),
            pending: Pending::default(),
            files: Arc::new(Mutex::new(files)),
            accepted_file: Mutex::default(),
            tenant_changes: Mutex::default(),
        }
    }

    /// Returns the current bundle with its sections.
    pub fn holding(&self) -> Arc<HeldBundle> {
        self.bundle.now()
    }

    /// Returns the signer of bundles, if one is configured.
    pub const fn resigner(&self) -> Option<&Resigner> {
        self.resigner.as_ref()
    }

    /// Returns the tenants with changes by their administrators that the bundle in force lacks.
    pub fn tenants_with_lost_changes(&self) -> Vec<TenantId> {
        let holding = self.holding();
        self.tenant_changes.lock().tenants_lacking_changes(holding.bundle()).cloned().collect()
    }
}
