//! Carries out a *rekey*, the replacement of the fabric's CAs and signing keys, in the controller's files. It also
//! records which brokers and clients (*holders*) have switched to the new CAs. During the *overlap*, both the old and
//! the new CAs are accepted.
//!
//! `rekeyed/<epoch>/<key id>` exists once a holder has a certificate from the new CA. The file contains `root` if the
//! holder also has the newest root.

use std::path::PathBuf;

use glocal_core::access::bundle::{Head, Occasion, Revocation};
use glocal_core::access::identity::KeyId;
use glocal_core::name::Label;
use glocal_core::text::hex;
use glocal_fabric::apply::{now, shown_certificate};
use glocal_fabric::bundle::Revocations;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::Ca;
use glocal_fabric::rekey::{self, NewRoot, Phase, Rekey};
use glocal_fabric::{FileError, Plan};

use super::{Change, ChangeError, Changed, Directory, DirectoryLock, UNFINISHED, tokens, write};

const REKEYED: &str = "rekeyed";
const WITH_ROOT: &[u8] = b"root\n";

/// Progress of one holder in a rekey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RekeyProgress {
    Nothing,
    Certificate,
    CertificateAndRoot,
}

impl Directory {
    /// Returns the last rekey, or `None` if there was none.
    ///
    /// # Errors
    /// [`FileError`].
    pub fn rekey(&self) -> Result<Option<Rekey>, FileError> {
        Rekey::read(&self.fabric)
    }

    /// Returns true if the directory was restored, and has not been compared with the bundles of other brokers.
    pub fn is_unchecked_copy(&self) -> bool {
        self.applied().is_ok_and(|plan| self.is_unchecked_copy_for(&plan))
    }

    /// Returns true if this directory is still in the overlap of a rekey that the `newest` bundle has finished.
    pub(super) fn has_finished_rekey(&self, newest: &Head) -> Result<bool, FileError> {
        let open = self.rekey()?.filter(|last| last.phase == Phase::Overlap && last.epoch == newest.epoch);
        let Some(open) = open else { return Ok(false) };
        let mut old = Vec::new();
        for region in open.regions.iter().filter_map(|region| Label::parse(region).ok()) {
            old.extend(rekey::retired_cas(&self.fabric, &region)?.iter().filter_map(glocal_pki::key_of));
        }
        Ok(!newest.nodes.iter().flat_map(|node| &node.issuers).any(|issuer| old.contains(issuer)))
    }

    /// Returns how far the holder of `key` has switched to the new CAs.
    pub(crate) fn rekey_progress(&self, rekey: &Rekey, key: KeyId) -> RekeyProgress {
        match std::fs::read(self.progress_path(rekey, key)) {
            Ok(text) if text == WITH_ROOT => RekeyProgress::CertificateAndRoot,
            Ok(_) => RekeyProgress::Certificate,
            Err(_) => RekeyProgress::Nothing,
        }
    }

    /// Stores the progress of a holder, unless it has already got further.
    pub(crate) fn record_rekey_progress(
        &self,
        rekey: &Rekey,
        key: KeyId,
        followed: RekeyProgress,
    ) -> Result<(), FileError> {
        if self.rekey_progress(rekey, key) >= followed {
            return Ok(());
        }
        write(
            &self.progress_path(rekey, key),
            if followed == RekeyProgress::CertificateAndRoot { WITH_ROOT } else { &[] },
        )
    }

    fn progress_path(&self, rekey: &Rekey, key: KeyId) -> PathBuf {
        self.path(format!("{REKEYED}/{}/{}", rekey.epoch, hex(&key.0)))
    }
}

impl DirectoryLock<'_> {
    /// Makes new CAs and bundle keys. [`Self::sign_rekey`] must be called after this and every later step of a rekey.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn begin_rekey(&self, root: &Ca, new_root: Option<NewRoot>) -> Result<(), ChangeError> {
        let directory = self.directory;
        if let Some(missed) = directory.missed(None)? {
            return Err(missed.into());
        }
        let plan = directory.applied()?;
        let epoch = directory.bundle()?.head().epoch.max(directory.rekey()?.map_or(0, |last| last.epoch)) + 1;
        let keys = if new_root.is_some() { "the root and the CAs" } else { "the CAs" };
        directory.record(&format!("began the rekey of {keys} for epoch {epoch}, which ends all tokens"))?;
        directory.write(UNFINISHED, "")?;
        // Records of an earlier epoch only use disk space, so a failed deletion is harmless.
        let _ = std::fs::remove_dir_all(directory.path(REKEYED));
        Ok(rekey::begin(&plan, &directory.fabric, root, new_root, epoch, now())?)
    }

    /// Replaces the keys that are stored in the directory, unless they are already replaced. Tokens pin the
    /// controller's key, so all tokens are invalidated.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn replace_keys(&self) -> Result<(), ChangeError> {
        let directory = self.directory;
        let Some(begun) = directory.rekey()?.filter(|last| last.phase == Phase::Begun) else { return Ok(()) };
        let _tokens = tokens::lock_tokens(directory)?;
        tokens::list(directory)?.iter().try_for_each(tokens::Record::mark_ended)?;
        directory.write(UNFINISHED, "")?;
        Ok(rekey::replace_keys(&directory.fabric, &begun, &directory.bundle()?, now())?)
    }

    /// Ends the overlap. Does nothing if no rekey is in its overlap phase.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn finish_rekey(&self) -> Result<(), ChangeError> {
        let directory = self.directory;
        let Some(open) = directory.rekey()?.filter(|last| last.phase == Phase::Overlap) else { return Ok(()) };
        let plan = directory.applied()?;
        directory.record(&format!("finished the rekey for epoch {}", open.epoch))?;
        directory.write(UNFINISHED, "")?;
        self.forget_doubtful_brokers(&plan, &open)?;
        Ok(rekey::finish(&plan, &directory.fabric, &open)?)
    }

    /// Signs the bundle for the present step of a rekey.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn sign_rekey(&self) -> Result<Changed, ChangeError> {
        self.apply(step_of_rekey())
    }

    /// Works like [`Self::sign_rekey`], and also marks the retired CAs as possibly stolen.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn sign_after_theft(&self) -> Result<Changed, ChangeError> {
        let mut revocations = Revocations::default();
        for tenant in self.directory.applied()?.tenants.iter().filter(|tenant| tenant.has_region_cas()) {
            for region in &tenant.regions {
                let retired = rekey::retired_cas(&self.directory.fabric, region)?;
                let stolen = retired.iter().filter_map(glocal_pki::key_of).map(Revocation::of_stolen_ca);
                revocations.add_clients(&tenant.id, stolen.collect(), Occasion::Theft);
            }
        }
        self.apply(Change { revocations, ..step_of_rekey() })
    }

    /// Deletes the certificates that brokers have presented, if the controller has no record of their keys. An attacker
    /// with an old CA key may have issued them, and would get the keys of sealed tenants.
    fn forget_doubtful_brokers(&self, plan: &Plan, rekey: &Rekey) -> Result<(), FileError> {
        let directory = self.directory;
        for node in &plan.nodes {
            let file = directory.path(shown_certificate(&node.id));
            let Some(key) = read_certificates(&file).ok().and_then(|chain| glocal_pki::key_of(chain.first()?)) else {
                continue;
            };
            let first = tokens::first_leaf(directory, key);
            let is_recorded = first.is_some_and(|first| first.node.as_ref() == Some(&node.id));
            if !is_recorded && directory.rekey_progress(rekey, key) == RekeyProgress::Nothing {
                glocal_files::remove(&file).map_err(FileError::at(&file))?;
            }
        }
        Ok(())
    }
}

/// Returns the change for one step of a rekey. It accepts all hazards, because they were checked when the rekey began,
/// and a started rekey must be able to finish.
fn step_of_rekey() -> Change {
    let consent = glocal_fabric::safeguard::Consent { is_already_checked: true, ..Default::default() };
    Change { is_rekey: true, consent, ..Change::default() }
}
