//! The bundle of a plan and its signing keys.

use std::path::{Path, PathBuf};

use glocal_core::bundle::{Bundle, BundleState};
use glocal_core::limits::BUNDLE_BYTES_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_pki::BundleKey;
use glocal_wire::bundle::{Envelope, decode_head};
use rcgen::KeyPair;
use rustls_pki_types::CertificateDer;

use super::super::{Above, ApplyError};
use super::{Authority, Work};
use crate::bundle::{self, BundleFileError, Changed, Contents, EPOCH, RegionKeys, administered, lacks_changes};
use crate::files::{self, FileError, PUBLIC, SECRET};
use crate::homes::Homes;
use crate::pki;

/// Length of the salt for section nonces, in bytes.
const SALT_BYTES: usize = 32;
/// Note for an apply after half of the bundle's validity.
const RENEWED: &str = "the re-signer has probably renewed the bundle, and brokers would then refuse this version; \
                       apply again with --above and the version that 'glocal status' shows";

impl Work<'_> {
    /// Keeps or signs the bundle, and records its homes.
    pub(super) fn bundle(&mut self, root: &Authority, keys: &RegionKeys) -> Result<Option<Envelope>, ApplyError> {
        let path = PathBuf::from("bundle/homes");
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        let mut homes = match Homes::parse(existing.as_deref().unwrap_or_default()) {
            Ok(homes) => homes,
            Err(text) => return self.refuse(&path, text),
        };
        let envelope = self.signed(root, keys, &mut homes)?;
        // The bundle is written first, so that a move counts only if it was signed.
        let text = homes.render();
        if !text.is_empty() {
            self.put(path, "last home of each tenant's streams".to_owned(), existing, text.into_bytes(), SECRET);
        }
        Ok(envelope)
    }

    /// Keeps the bundle if it is up to date, otherwise signs a new version.
    fn signed(
        &mut self,
        root: &Authority,
        keys: &RegionKeys,
        homes: &mut Homes,
    ) -> Result<Option<Envelope>, ApplyError> {
        let files = ["bundle/bundle-key.pem", "bundle/bundle.key"].map(PathBuf::from);
        let Some((certificate, key)) = self.bundle_key(root, files, "private key that signs bundles")? else {
            return Ok(None);
        };
        let Some(salt) = self.salt()? else { return Ok(None) };
        let path = PathBuf::from("bundle/bundle.glocal");
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        let held = match &existing {
            Some(bytes) => match self.envelope(&path, bytes, root)? {
                Some(held) => Some(held),
                None => return Ok(None),
            },
            None => None,
        };
        let mut changed = Changed::default();
        if let Some((_, bundle)) = &held {
            changed.add(bundle);
            homes.add(bundle);
        }
        let mut version = match self.above {
            Above::Version(version) => *version,
            Above::Bundle(file) => {
                let bytes = files::read_existing(file, BUNDLE_BYTES_MAX).map_err(FileError::at(file))?;
                let Some((_, in_force)) = self.envelope(file, &bytes, root)? else { return Ok(None) };
                changed.add(&in_force);
                homes.add(&in_force);
                in_force.head().version
            }
        };
        self.notes.extend(homes.follow(self.plan, held.as_ref().map(|(_, bundle)| bundle)));
        let mut contents = Contents::of(self.plan, pki::key_id(&root.der)?, keys, &salt, homes)?;
        self.notes.extend(contents.keep_parts(&changed)?.iter().map(|tenant| {
            format!("tenant '{tenant}': its administrators have changed its rules; those in the plan have no effect")
        }));
        if let Some((envelope, bundle)) = held {
            let head = bundle.head();
            if head.version > version && contents.equals(head) && bundle.state(self.now) == BundleState::Fresh {
                self.keep(path, format!("signed bundle, version {}", head.version));
                return Ok(Some(envelope));
            }
            if let Some(text) = self.objection(&bundle, version) {
                return self.refuse(&path, text);
            }
            if version == 0 && head.resigner.is_some() && bundle.state(self.now) != BundleState::Fresh {
                self.notes.push(RENEWED.to_owned());
            }
            version = version.max(head.version);
        }
        let version = version.saturating_add(1);
        let Some(key) = key else {
            return self.refuse(&path, "a new version is needed, but its key, bundle/bundle.key, is missing");
        };
        let envelope = contents.sign(version, self.plan.bundle_days, &certificate, &key, self.now)?;
        let bytes = envelope.encode().map_err(BundleFileError::from)?;
        self.put(path, format!("signed bundle, version {version}"), existing, bytes, SECRET);
        Ok(Some(envelope))
    }

    /// Returns the reason why the plan must not replace the directory's bundle while `version` is in force.
    fn objection(&self, bundle: &Bundle, version: u64) -> Option<String> {
        let head = bundle.head();
        // A bundle key cannot be taken back, so no further broker gets one by default.
        if let (Some(old), Some(new)) = (&head.resigner, &self.plan.resigner)
            && old != new
            && self.plan.resigner_is_default
        {
            let text =
                format!("the re-signer would change to {new}; set resigner = \"{old}\" in the plan, or name another");
            return Some(text);
        }
        let is_kept = |id: &&TenantId| {
            self.plan.tenants.iter().any(|tenant| tenant.id == **id && !tenant.administrators.is_empty())
        };
        let is_behind = matches!(self.above, Above::Version(_)) && version > head.version;
        administered(bundle).find(is_kept).filter(|_| is_behind).map(lacks_changes)
    }

    /// Reads or makes a bundle key and its certificate in these two files.
    pub(super) fn bundle_key(
        &mut self,
        root: &Authority,
        files: [PathBuf; 2],
        what: &str,
    ) -> Result<Option<(CertificateDer<'static>, Option<KeyPair>)>, ApplyError> {
        let (fabric, now, roots) = (&self.plan.fabric, self.now, root.roots()?);
        self.pair(
            files,
            [format!("certificate of the bundle key, epoch {EPOCH}"), what.to_owned()],
            |der| match BundleKey::verify(der, &roots, now) {
                Ok(_) => Ok(()),
                Err(error) => Err(format!("does not verify against root/root.pem: {error}")),
            },
            root.signer("made"),
            pki::new_bundle_key,
            |ca, key| Ok(vec![pki::make_bundle_certificate(ca, fabric, EPOCH, key, now)?]),
        )
    }

    fn salt(&mut self) -> Result<Option<Vec<u8>>, ApplyError> {
        let path = PathBuf::from("bundle/salt");
        let existing = self.read(&path, SALT_BYTES)?;
        let salt = match &existing {
            Some(salt) if salt.len() != SALT_BYTES => {
                return self.refuse(&path, format!("has {} bytes instead of {SALT_BYTES}", salt.len()));
            }
            Some(salt) => salt.clone(),
            None => pki::random::<SALT_BYTES>()?.to_vec(),
        };
        self.put(path, "secret for the nonces of sections".to_owned(), existing, salt.clone(), SECRET);
        Ok(Some(salt))
    }

    /// Decodes and verifies an existing bundle of this fabric. Returns `None` after a conflict.
    fn envelope(
        &mut self,
        path: &Path,
        bytes: &[u8],
        root: &Authority,
    ) -> Result<Option<(Envelope, Bundle)>, ApplyError> {
        let envelope = match Envelope::decode(bytes) {
            Ok(envelope) => envelope,
            Err(error) => return self.refuse(path, error),
        };
        let fabric = &self.plan.fabric;
        match bundle::verify(&envelope, &root.roots()?, self.now) {
            Ok(bundle) if bundle.head().fabric != *fabric => {
                self.refuse(path, format!("is of fabric '{}', not '{fabric}'", bundle.head().fabric))
            }
            Ok(bundle) => Ok(Some((envelope, bundle))),
            Err(error) => self.refuse(path, error),
        }
    }

    /// Keeps or makes the bundle of one node, with only the sections that it may need.
    pub(super) fn narrowed(
        &mut self,
        path: PathBuf,
        node: &NodeId,
        envelope: &Envelope,
        root: &Authority,
    ) -> Result<(), ApplyError> {
        let narrowed = bundle::narrow(envelope, &bundle::tenants_of(self.plan, node), Some(node.to_string()))?;
        let narrowed = narrowed.encode().map_err(BundleFileError::from)?;
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        if let Some(bytes) = existing.as_ref().filter(|bytes| **bytes != narrowed) {
            let Some((_, bundle)) = self.envelope(&path, bytes, root)? else { return Ok(()) };
            let (held, ours) = (bundle.head(), decode_head(&envelope.head).map_err(BundleFileError::from)?);
            if (held.epoch, held.version) > (ours.epoch, ours.version) {
                let text = format!("is version {}, newer than bundle/bundle.glocal", held.version);
                return self.refuse::<()>(&path, text).map(drop);
            }
        }
        self.put(path, format!("bundle for {node}"), existing, narrowed, PUBLIC);
        Ok(())
    }
}
