//! Builds and signs the bundle when a fabric's plan is applied. It also reads earlier bundles, and provides the signing
//! keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use glocal_core::access::bundle::{Bundle, BundleState, is_operator_version};
use glocal_core::limits::BUNDLE_BYTES_MAX;
use glocal_core::name::{NodeId, TenantId};
use glocal_files::{PUBLIC, SECRET};
use glocal_pki::BundleKey;
use glocal_protocol::revision::Revision;
use glocal_wire::bundle::{Envelope, decode_head};

use super::super::Above;
use super::{Authority, Pair, Planned, RENEWAL_BY_ROOT, Work};
use crate::bundle::{self, BundleFileError, Contents, Issuers, Revocations, administered, missing_changes_warning};
use crate::error::ApplyError;
use crate::files::{self, FileError};
use crate::homes::Homes;
use crate::inspect::date;
use crate::pki::{self, BACKDATE_SECONDS};
use crate::plan::sections_of;
use crate::stores::Stores;

/// Length of the salt for section nonces, in bytes.
const SALT_BYTES: usize = 32;
const SALT: &str = "bundle/salt";
const BUNDLE: &str = "bundle/bundle.glocal";
pub(super) const HOMES: &str = "bundle/homes";
const STORES: &str = "bundle/stores";

/// Earlier bundles of the fabric, from the directory and from `--above`.
pub(super) struct EarlierBundles {
    /// Bundle in the directory.
    held: Option<Held>,
    /// Bundles in the file of `--above`, and in force at the controller.
    given: Vec<Bundle>,
    /// Version that the next bundle must exceed, besides those of these bundles.
    above: u64,
    pub(super) homes: Homes,
    homes_file: Option<Vec<u8>>,
    stores: Stores,
    stores_file: Option<Vec<u8>>,
}

struct Held {
    file: Vec<u8>,
    envelope: Envelope,
    bundle: Bundle,
}

impl EarlierBundles {
    /// Returns the predecessor of the next bundle: the directory's bundle, or else the first given one.
    pub(super) fn last(&self) -> Option<&Bundle> {
        self.held().or(self.given.first())
    }

    pub(super) fn held(&self) -> Option<&Bundle> {
        self.held.as_ref().map(|held| &held.bundle)
    }

    pub(super) fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        self.held().into_iter().chain(&self.given)
    }

    /// Returns the bundle with the highest version. Returns `None` if `--above` names an even higher version.
    fn newest(&self) -> Option<&Bundle> {
        let newest = self.bundles().max_by_key(|bundle| (bundle.head().version, bundle.sections().len()))?;
        if newest.head().version >= self.above { Some(newest) } else { None }
    }

    /// Returns the highest known version, ignoring the directory's bundle.
    pub(super) fn highest(&self) -> u64 {
        self.given.iter().map(|bundle| bundle.head().version).fold(self.above, u64::max)
    }

    /// Returns the number of sections that the newest bundle lists, and that are in no known file.
    pub(super) fn missing_sections(&self) -> usize {
        let Some(newest) = self.bundles().max_by_key(|bundle| bundle.head().version) else { return 0 };
        let digests = |bundle: &Bundle| -> Vec<_> {
            bundle.sections().filter_map(|section| bundle.section_digest(section.tenant.as_str())).collect()
        };
        let known: BTreeSet<_> = self.bundles().flat_map(digests).collect();
        newest.head().sections.iter().filter(|entry| !known.contains(&entry.digest)).count()
    }
}

/// Returns the error text for a controller that has a newer head from a neighbour, but not all of its sections.
fn lacks_sections(missing: usize, version: u64) -> String {
    format!(
        "the controller lacks the rules in force of some tenants ({missing} in all), so a new bundle could undo revocations; was it restored \
         from a backup? Run 'glocal fabric apply --above FILE' with the bundle.glocal of a broker that has these tenants, or \
         '--above {version}' to go on without them"
    )
}

impl Work<'_> {
    /// Reads the earlier bundles and homes. Returns `None` after a conflict.
    pub(super) fn known(&mut self, root: &Authority) -> Result<Option<EarlierBundles>, ApplyError> {
        let homes_file = self.read(Path::new(HOMES), BUNDLE_BYTES_MAX)?;
        let mut homes = match Homes::parse(homes_file.as_deref().unwrap_or_default()) {
            Ok(homes) => homes,
            Err(text) => return self.refuse(Path::new(HOMES), text),
        };
        let stores_file = self.read(Path::new(STORES), BUNDLE_BYTES_MAX)?;
        let stores = match Stores::parse(stores_file.as_deref().unwrap_or_default()) {
            Ok(stores) => stores,
            Err(text) => return self.refuse(Path::new(STORES), text),
        };
        let mut held = None;
        if let Some(file) = self.read(Path::new(BUNDLE), BUNDLE_BYTES_MAX)? {
            let Some((envelope, bundle)) = self.envelope(Path::new(BUNDLE), &file, root)? else { return Ok(None) };
            homes.add(&bundle);
            held = Some(Held { file, envelope, bundle });
        }
        let options = self.options;
        let (mut above, file) = match &options.above {
            Above::Version(version) => (*version, None),
            Above::Bundle(file) => (0, Some(file)),
        };
        let at_controller = options.running.as_ref().and_then(|running| running.in_force.as_ref());
        let mut given = Vec::new();
        for file in file.into_iter().chain(at_controller) {
            let bytes = files::read_existing(file, BUNDLE_BYTES_MAX).map_err(FileError::at(file))?;
            let Some((_, in_force)) = self.envelope(file, &bytes, root)? else { return Ok(None) };
            if held.as_ref().is_some_and(|held| in_force.head().epoch < held.bundle.head().epoch) {
                return self.refuse(file, "is signed with a key that a rekey has retired");
            }
            homes.add(&in_force);
            given.push(in_force);
        }
        // The salt is written just before the first bundle, so version 1 has probably been signed and lost.
        if held.is_none() && self.found && self.out.join(SALT).exists() {
            above = above.max(1);
        }
        Ok(Some(EarlierBundles { held, given, above, homes, homes_file, stores, stores_file }))
    }

    /// Keeps or signs the bundle, and records its homes and sites.
    pub(super) fn bundle(
        &mut self,
        root: &Authority,
        keys: &Issuers,
        known: &EarlierBundles,
    ) -> Result<Option<Envelope>, ApplyError> {
        let mut homes = known.homes.clone();
        let mut stores = known.stores.clone();
        for bundle in known.bundles() {
            stores.add(bundle);
        }
        homes.add_to(&mut stores);
        let has_disowned = self.disown_stores(known, &mut stores);
        self.notes.extend(homes.update_from_plan(self.plan, known.held(), &mut stores));
        self.notes.extend(stores.update_from_plan(self.plan, known.held()));
        // Once the bundle has a new tenant, no later apply could tell that the older stores are its predecessor's.
        if has_disowned {
            self.record_stores(known, &stores);
        }
        let envelope = self.signed(root, keys, known, (&homes, &stores))?;
        // The bundle is written first, so that the move of a home is recorded only if the bundle was signed.
        let text = homes.render();
        if !text.is_empty() {
            let what = "last home of each tenant's streams".to_owned();
            self.put(HOMES.into(), what, known.homes_file.clone(), text.into_bytes(), SECRET);
        }
        if !has_disowned {
            self.record_stores(known, &stores);
        }
        Ok(envelope)
    }

    fn record_stores(&mut self, known: &EarlierBundles, stores: &Stores) {
        let text = stores.render();
        if !text.is_empty() {
            let what = "all homes and sites that tenants have had".to_owned();
            self.put(STORES.into(), what, known.stores_file.clone(), text.into_bytes(), SECRET);
        }
    }

    /// Keeps the bundle if it is up to date, otherwise signs a new version.
    fn signed(
        &mut self,
        root: &Authority,
        keys: &Issuers,
        known: &EarlierBundles,
        generations: (&Homes, &Stores),
    ) -> Result<Option<Envelope>, ApplyError> {
        let files = ["bundle/bundle-key.pem", "bundle/bundle.key"].map(PathBuf::from);
        let Some(Pair { der: certificate, key }) = self.bundle_key(root, files, "private key that signs bundles")?
        else {
            return Ok(None);
        };
        let Some(salt) = self.salt()? else { return Ok(None) };
        let Some(removed) = self.removed(known)? else { return Ok(None) };
        let mut contents = Contents::of(self.plan, keys, &salt, generations)?;
        self.keep_administrators_changes(&mut contents, known, &removed)?;

        let path = PathBuf::from(BUNDLE);
        if let Some(running) = &self.options.running {
            let missing = known.missing_sections();
            if missing > 0 && known.above == 0 {
                return self.refuse(&path, lacks_sections(missing, known.highest()));
            }
            let mut revocations = Revocations::default();
            for bundle in known.bundles() {
                revocations.add_bundle(bundle);
            }
            revocations.add(&running.revocations);
            contents.revoke(&revocations)?;
            running.pause.iter().try_for_each(|pause| contents.pause(&pause.sites, pause.end))?;
        } else {
            contents.revoke(&removed.revocations(self.plan))?;
        }
        self.seal(&mut contents, keys, known.newest())?;

        if let Some(Held { envelope, bundle, .. }) = &known.held {
            self.warn_of_clock(bundle);
            let head = bundle.head();
            // The re-signer may have used the same version, in which case brokers have refused this bundle.
            let is_contested = head.resigner.is_some() && !is_operator_version(head.version);
            let is_newest = match self.options.running {
                None => head.version > known.highest(),
                // The controller's bundle is usually this one, or a renewal of it.
                Some(_) => {
                    let is_covered =
                        |other: &Bundle| other.head().version < head.version || contents.has_same_head(other.head());
                    head.version > known.above && known.given.iter().all(is_covered) && head.issued <= self.now
                }
            };
            let is_fresh = bundle.state(self.now) == BundleState::Fresh && envelope.bundle_key_cert == *certificate;
            if is_newest && !is_contested && is_fresh && self.has_planned_validity(head) && contents.has_same_head(head)
            {
                self.keep(path, format!("signed bundle, {}", Revision(head.version)));
                return Ok(Some(envelope.clone()));
            }
            let is_informed = !known.given.is_empty() || self.options.running.is_some();
            let at_risk = if is_informed { Vec::new() } else { self.still_administered(bundle) };
            if let Some(text) = self.objection(bundle, at_risk.first().copied()) {
                return self.refuse(&path, text);
            }
            if let Some(warning) = missing_changes_warning(at_risk.into_iter()) {
                self.warnings.push(warning);
            }
        }

        let version = match bundle::next_version(known.last(), known.highest(), self.now) {
            Ok(version) => version,
            Err(text) => return self.refuse(&path, text),
        };
        let Some(key) = key else {
            return self.refuse(&path, "a new version is needed, but its key, bundle/bundle.key, is missing");
        };
        let envelope = contents.sign(version, self.plan.bundle_days, &certificate, &key, self.now)?;
        let bytes = envelope.encode().map_err(BundleFileError::from)?;
        let existing = known.held.as_ref().map(|held| held.file.clone());
        self.put(path, format!("signed bundle, {}", Revision(version)), existing, bytes, SECRET);
        Ok(Some(envelope))
    }

    fn warn_of_clock(&mut self, held: &Bundle) {
        let issued = held.head().issued;
        if issued.0 > self.now.0.saturating_add(BACKDATE_SECONDS) {
            self.warnings.push(format!(
                "the clock shows {}, but the last bundle was signed at {}. Correct the clock if it is wrong, and then run \
                 'glocal fabric sign'",
                date(self.now),
                date(issued)
            ));
        }
    }

    /// Returns the tenants that have administrators in the bundle and in the plan.
    fn still_administered<'b>(&self, held: &'b Bundle) -> Vec<&'b TenantId> {
        let planned = self.plan.tenants.iter().filter(|tenant| !tenant.administrators.is_empty());
        let planned: BTreeSet<_> = planned.map(|tenant| &tenant.id).collect();
        administered(held).filter(|id| planned.contains(id)).collect()
    }

    /// Returns the reason why the plan must not replace the directory's bundle. `at_risk` is a tenant whose
    /// administrators' changes exist only at the brokers.
    fn objection(&self, held: &Bundle, at_risk: Option<&TenantId>) -> Option<String> {
        let old = held.head().resigner.as_ref()?;
        let new = self.plan.resigner.as_ref().filter(|new| *new != old)?;
        // A bundle key cannot be revoked, so no additional broker gets one by default.
        if self.plan.resigner_is_default {
            return Some(format!(
                "the re-signer would change to {new}; set resigner = \"{old}\" in the plan, or name another"
            ));
        }
        // The new re-signer must restart before it can sign, and loses the changes in that restart.
        at_risk.map(|tenant| {
            format!(
                "a new re-signer would lose the changes by administrators of '{tenant}'; apply with '--above FILE', where \
                 FILE is 'state/bundle.glocal' of {old}, or of another broker of this tenant"
            )
        })
    }

    /// Reads or makes a bundle key and its certificate in these two files.
    pub(super) fn bundle_key(
        &mut self,
        root: &Authority,
        files: [PathBuf; 2],
        what: &str,
    ) -> Result<Option<Pair>, ApplyError> {
        let fabric = &self.plan.fabric;
        let now = self.now;
        let roots = root.roots()?;
        let epoch = self.history.epoch();
        let [path, key_path] = files;
        let pair = self.pair(
            Planned { path: path.clone(), what: format!("certificate of the bundle key, epoch {epoch}") },
            Planned { path: key_path, what: what.to_owned() },
            |der| match BundleKey::verify(der, &roots, now) {
                Ok(_) => Ok(()),
                Err(error) => Err(format!("does not verify against root/root.pem: {error}")),
            },
            root.signer("made"),
            pki::new_bundle_key,
            |ca, key| Ok(vec![pki::make_bundle_certificate(ca, fabric, epoch, key, now)?]),
        )?;
        if let Some(Pair { der, .. }) = &pair {
            self.warn_of_age(&path, der, RENEWAL_BY_ROOT)?;
        }
        Ok(pair)
    }

    fn salt(&mut self) -> Result<Option<Vec<u8>>, ApplyError> {
        let path = PathBuf::from(SALT);
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        if let Some(Err(text)) = existing.as_deref().map(files::state_lines) {
            return self.refuse(&path, text);
        }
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
        let roots = self.history.all_roots(&root.der)?;
        let mut verified = bundle::verify(&envelope, &roots, self.now);
        // A controller must keep working even if the bundle key's certificate was renewed only after it had expired, so
        // the bundle is also verified at its issue time.
        if verified.is_err()
            && self.options.running.is_some()
            && let Ok(head) = decode_head(&envelope.head)
        {
            verified = bundle::verify(&envelope, &roots, head.issued);
        }
        match verified {
            Ok(bundle) if bundle.head().fabric != *fabric => {
                self.refuse(path, format!("is of fabric '{}', not '{fabric}'", bundle.head().fabric))
            }
            Ok(bundle) if bundle.head().epoch > self.history.epoch() => {
                self.refuse(path, "is from after a rekey that this directory lacks; restore a later backup")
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
        let narrowed = bundle::narrow(envelope, &sections_of(self.plan, node), Some(node.to_string()))?;
        let narrowed = narrowed.encode().map_err(BundleFileError::from)?;
        let existing = self.read(&path, BUNDLE_BYTES_MAX)?;
        if let Some(bytes) = existing.as_ref().filter(|bytes| **bytes != narrowed) {
            let Some((_, bundle)) = self.envelope(&path, bytes, root)? else { return Ok(()) };
            let held = bundle.head();
            let ours = decode_head(&envelope.head).map_err(BundleFileError::from)?;
            if (held.epoch, held.version) >= (ours.epoch, ours.version) && *held != ours {
                let text = format!(
                    "is version {0}, which bundle/bundle.glocal does not replace; apply with --above {0}",
                    held.version
                );
                self.conflict(&path, text);
                return Ok(());
            }
        }
        self.put(path, format!("bundle for {node}"), existing, narrowed, PUBLIC);
        Ok(())
    }
}
