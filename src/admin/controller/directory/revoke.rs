//! Puts revocations into force in every state of the controller's directory, and keeps them there.
//!
//! Normally a revocation is made by an apply of the plan. If the apply fails, or could undo changes that only other
//! brokers have, the newest bundle is [amended](glocal_fabric::amend) instead. `bundle/amended.glocal` keeps the result
//! until the next apply.

use glocal_core::access::bundle::{Bundle, EncodedSection, HeldBundle};
use glocal_core::name::TenantId;
use glocal_fabric::amend::Amendment;
use glocal_fabric::apply::now;
use glocal_fabric::bundle::{self, BundleFileError, Revocations};
use glocal_fabric::pki::PkiError;
use glocal_fabric::safeguard::Consent;
use glocal_fabric::words::join_first_few;
use glocal_fabric::{Applied, ApplyError, FileError, Plan};
use glocal_files::PUBLIC;
use glocal_node::trust::head_signed_under;
use glocal_pki::Roots;
use glocal_wire::bundle::Envelope;

use super::{AMENDED, BUNDLE, Change, ChangeError, Changed, Directory, DirectoryLock, read_bundle, write};

impl DirectoryLock<'_> {
    /// Signs a bundle with these revocations, even if the plan cannot be applied. `change` has the operator's other
    /// options.
    ///
    /// # Errors
    /// [`ChangeError`] only if the directory cannot sign at all, or for the reason of [`Directory::check_revocations`].
    pub fn revoke(&self, revocations: Revocations, change: Change) -> Result<Changed, ChangeError> {
        let directory = self.directory;
        let plan = directory.applied()?;
        directory.check_revocations(&revocations, &change.consent)?;
        // Only an apply gives sealed tenants a key that a revoked broker lacks.
        let needs_new_keys = !revocations.of_brokers.is_empty() && plan.tenants.iter().any(|tenant| tenant.is_sealed());
        let mut warnings = Vec::new();
        if needs_new_keys || !directory.is_in_doubt(&plan) {
            match self.apply(Change { revocations: revocations.clone(), ..change }) {
                Ok(changed) => return Ok(changed),
                Err(cause) => warnings.push(format!("the revocation holds, but other changes will fail: {cause}")),
            }
            if needs_new_keys {
                warnings.push("sealed tenants keep their keys until the next apply".to_owned());
            }
        }

        let record = directory.begin_record(directory.describe_revocations(&revocations))?;
        let amendment = directory.amendment(None, &revocations)?;
        if !amendment.set_back.is_empty() {
            warnings.push(format!(
                "no broker has brought the newest rules of {}, so older ones are in force again; check them",
                join_first_few(amendment.set_back.iter())
            ));
        }
        if amendment.is_changed() {
            self.store(amendment, &plan)?;
        }
        record.finish()?;
        let applied = Applied { warnings, ..Applied::of(directory.bundle()?.head()) };
        Ok(Changed { plan, applied, events: Vec::new(), revokes: true })
    }

    /// Restores the revocations that the bundle in force has lost. They come from this directory, and from the bundle
    /// file that a broker has `returned`. Returns true if a new bundle was signed.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub(crate) fn restore_lost_revocations(&self, returned: Option<&[u8]>) -> Result<bool, ChangeError> {
        let directory = self.directory;
        let returned = match returned {
            Some(file) => directory.verify_returned(file)?,
            None => None,
        };
        let in_force = directory.in_force_file().map(|file| read_bundle(&file)).transpose()?;
        let signed = read_bundle(&directory.path(BUNDLE))?;
        // The controller is about to load the bundle of the last apply, and then adds the administrators' changes
        // itself.
        if returned.is_none() && in_force.is_none_or(|in_force| in_force.head().version < signed.head().version) {
            return Ok(false);
        }
        let amendment = directory.amendment(returned, &Revocations::default())?;
        if !amendment.is_changed() {
            return Ok(false);
        }
        self.store(amendment, &directory.applied()?)?;
        directory.record("added revocations or rules again that the bundle in force had lost")?;
        Ok(true)
    }

    /// Signs an amendment, and writes it where the directory and the controller read it.
    fn store(&self, amendment: Amendment, plan: &Plan) -> Result<(), ChangeError> {
        let directory = self.directory;
        let envelope = amendment.sign(&directory.fabric, &directory.roots()?, now())?;
        let bytes = envelope.encode().map_err(|error| ApplyError::from(BundleFileError::from(error)))?;
        write(&directory.path(AMENDED), &bytes)?;
        let Some(controller) = plan.controller() else { return Ok(()) };
        let configured = directory.path(format!("nodes/{}/bundle.glocal", controller.directory()));
        Ok(glocal_files::replace(&configured, &bytes, PUBLIC).map_err(FileError::at(&configured))?)
    }
}

impl Directory {
    /// Refuses to revoke the last administrator of a closed tenant, unless the operator has accepted this hazard.
    ///
    /// # Errors
    /// [`ApplyError::Hazards`], or a bundle cannot be read.
    pub fn check_revocations(&self, revocations: &Revocations, consent: &Consent) -> Result<(), ChangeError> {
        let before = self.bundle()?;
        let after = self.amendment(None, revocations)?.preview().map_err(ApplyError::from)?;
        let mut hazards = Vec::new();
        for tenant in revocations.of_agents.keys().map(TenantId::as_str) {
            let Some((old, new)) = before.section(tenant).zip(after.section(tenant)) else { continue };
            hazards.extend(self.protection(&before, old).hazards(&self.protection(&after, new)));
        }
        Ok(consent.check(hazards).map_err(ApplyError::from)?)
    }

    /// Returns the revocations of the last amendment.
    pub(super) fn amended_revocations(&self) -> Result<Revocations, FileError> {
        let mut revocations = Revocations::default();
        if self.path(AMENDED).exists() {
            revocations.add_bundle(&read_bundle(&self.path(AMENDED))?);
        }
        Ok(revocations)
    }

    /// Merges the directory's other bundles, the `returned` bundle and the `added` revocations into the newest bundle.
    fn amendment(&self, returned: Option<Bundle>, added: &Revocations) -> Result<Amendment, ChangeError> {
        let signed = read_bundle(&self.path(BUNDLE))?;
        let trusted_from = signed.head().version;
        let mut others = vec![signed];
        for file in self.later_files() {
            others.push(read_bundle(&file)?);
        }
        others.extend(returned);
        let base = self.bundle()?;
        Ok(Amendment::new(&base, &others, trusted_from, added).map_err(ApplyError::from)?)
    }

    /// Decodes a bundle file. Returns `None` unless a currently trusted key has signed it, because the key of an
    /// earlier epoch may have been stolen.
    fn verify_returned(&self, file: &[u8]) -> Result<Option<Bundle>, ChangeError> {
        let own = read_bundle(&self.path(BUNDLE))?;
        // During a rekey, the key of the previous epoch is still trusted.
        let overlap = u64::from(self.rekey()?.is_some_and(|last| last.is_in_progress()));
        let epochs = own.head().epoch.saturating_sub(overlap)..=own.head().epoch;
        let head = head_signed_under(&self.roots()?, file, now());
        if !head.is_some_and(|head| head.fabric == own.head().fabric && epochs.contains(&head.epoch)) {
            return Ok(None);
        }
        Ok(Envelope::decode(file).ok().and_then(|envelope| bundle::unverified(&envelope).ok()))
    }

    fn roots(&self) -> Result<Roots, ChangeError> {
        Ok(Roots::new(&self.all_roots()?).map_err(|_| ApplyError::from(PkiError::NotCa))?)
    }
}

/// Returns a broker's bundle in force as a file, with the chosen sections.
pub(crate) fn envelope_of(holding: &HeldBundle, is_chosen: impl Fn(&EncodedSection) -> bool) -> Envelope {
    let signed = holding.signed();
    let sections = holding.sections().filter(|piece| is_chosen(piece)).map(|piece| piece.bytes.to_vec()).collect();
    Envelope::new(signed.certificate.to_vec(), signed.bytes.to_vec(), signed.signature.to_vec(), sections)
}

/// Returns the digest by which a broker and its controller compare a file: the first half of its SHA-256, in hex.
pub(crate) fn digest_of(bytes: &[u8]) -> String {
    const DIGEST_BYTES: usize = 16;
    glocal_core::text::hex(glocal_pki::sha256(bytes).first_chunk::<DIGEST_BYTES>().map_or(&[], |half| half))
}
