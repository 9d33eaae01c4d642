//! Adds revocations to the newest bundle, without the plan. Such an *amendment* works when an apply cannot: the plan is
//! older than the fabric, as after a restore, or one of its files is missing.
//!
//! An amendment gets the version directly after that of its base. It therefore undoes no change that a partitioned
//! broker still holds: that broker's bundle wins later, and is then amended as well.

use std::cmp::Reverse;
use std::path::Path;

use glocal_core::access::bundle::{Bundle, Head, Section, SectionEntry, is_operator_version};
use glocal_core::access::identity::certificate_facts;
use glocal_core::name::TenantId;
use glocal_core::time::UnixTime;
use glocal_pki::{BundleKey, Roots};
use glocal_wire::bundle::{Envelope, decode_section, encode_head, encode_section};
use rcgen::SigningKey as _;

use crate::bundle::{self, BundleFileError, Revocations, merge};
use crate::error::ApplyError;
use crate::files::FileError;
use crate::key_files::{read_certificates, read_private_key};
use crate::pki::PkiError;

/// A bundle with additional revocations that is not signed yet.
#[derive(Debug)]
pub struct Amendment {
    head: Head,
    sections: Vec<Vec<u8>>,
    is_changed: bool,
    /// Tenants whose newest rules are in no known bundle. Adding their revocation has reverted them to older rules.
    pub set_back: Vec<TenantId>,
}

impl Amendment {
    /// Adds the revocations of all `others`, and the `added` revocations, to `base`. Also merges later changes by
    /// administrators from the bundles whose version is at least `trusted_from`. Older bundles may have rules that the
    /// operator has removed.
    ///
    /// # Errors
    /// [`BundleFileError`] if a section cannot be encoded.
    pub fn new(
        base: &Bundle,
        others: &[Bundle],
        trusted_from: u64,
        added: &Revocations,
    ) -> Result<Self, BundleFileError> {
        let mut others: Vec<_> = others.iter().collect();
        others.sort_by_key(|other| Reverse(other.head().version));
        let mut head = base.head().clone();
        for other in &others {
            merge(&mut head.revocations, &other.head().revocations);
        }
        merge(&mut head.revocations, &added.of_brokers);

        let mut sections = Vec::new();
        let mut set_back = Vec::new();
        let known: Vec<_> = std::iter::once(base).chain(others.iter().copied()).collect();
        let by_lineage = Lineages::of(&known);
        for entry in &base.head().sections {
            let Some((listed, is_newest)) = by_lineage.section_for(entry) else { continue };
            // A section whose listed version is unknown stays missing, unless it must get a revocation.
            if !is_newest && !added.of_agents.contains_key(&listed.tenant) {
                continue;
            }
            let mut section = with_later_changes(listed, &others, trusted_from);
            section.add_revocations(added.of_tenant(&listed.tenant));
            let bytes = encode_section(&section)?;
            if section != *listed || !is_newest {
                head.replace_section(&entry.digest, glocal_pki::sha256(&bytes), section.id());
            }
            if !is_newest {
                set_back.push(section.tenant.clone());
            }
            sections.push(bytes);
        }
        Ok(Self { is_changed: head != *base.head(), head, sections, set_back })
    }

    /// Returns true if the amendment differs from its base.
    #[must_use]
    pub const fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Returns the bundle as it will be, without its new version and dates.
    ///
    /// # Errors
    /// [`BundleFileError`] for invalid contents.
    pub fn preview(&self) -> Result<Bundle, BundleFileError> {
        let decode = |bytes: &Vec<u8>| Ok((glocal_pki::sha256(bytes), decode_section(bytes)?));
        let sections = self.sections.iter().map(decode).collect::<Result<_, BundleFileError>>()?;
        Ok(Bundle::assemble(self.head.clone(), sections)?)
    }

    /// Signs the amendment with the bundle key in a fabric's directory. `roots` are all roots that the fabric has had.
    ///
    /// # Errors
    /// [`ApplyError`], also if a rekey has retired that key.
    pub fn sign(mut self, directory: &Path, roots: &Roots, now: UnixTime) -> Result<Envelope, ApplyError> {
        let key_file = directory.join("bundle/bundle.key");
        let key = read_private_key(&key_file)?.ok_or("no such file").map_err(FileError::at(&key_file))?;
        let file = directory.join("bundle/bundle-key.pem");
        let certificates = read_certificates(&file)?;
        // A time before the key was created means that the clock is wrong, so use the latest known time instead.
        let begins = certificates.iter().filter_map(|der| certificate_facts(der).ok()).map(|facts| facts.not_before);
        let now = match begins.max() {
            Some(begins) if now < begins => begins.max(self.head.issued),
            _ => now,
        };

        // While a root is replaced, the key has a certificate by each root.
        let retired = || FileError::at(&file)("is not valid for the rules in force; restore a later backup");
        let listed = roots.listed_in(&self.head.roots).ok_or_else(retired)?;
        let certificate = certificates.iter().find(|der| BundleKey::verify(der, &listed, now).is_ok());
        let certificate = certificate.ok_or_else(retired)?;

        let validity = self.head.expires.0.saturating_sub(self.head.issued.0);
        self.head.issued = now;
        self.head.expires = UnixTime(now.0.saturating_add(validity));
        self.head.version = self.head.version.saturating_add(1);
        // Versions of that form are reserved for the operator's bundles.
        self.head.version += u64::from(is_operator_version(self.head.version));
        let head = encode_head(&self.head).map_err(BundleFileError::Codec)?;
        let signature = key.sign(&head).map_err(PkiError::Certificate)?;
        let envelope = Envelope::new(certificate.to_vec(), head, signature, self.sections);
        bundle::verify(&envelope, &listed, now)?;
        Ok(envelope)
    }
}

/// The known versions of each tenant's section with their digests, the newest first. A head names no tenant, so the
/// lineage of the section's id is the key.
struct Lineages<'b>(std::collections::BTreeMap<[u8; 8], Vec<Version<'b>>>);
type Version<'b> = (Option<[u8; 32]>, &'b Section);

impl<'b> Lineages<'b> {
    fn of(bundles: &[&'b Bundle]) -> Self {
        let mut all = std::collections::BTreeMap::<_, Vec<_>>::new();
        for bundle in bundles {
            for section in bundle.sections() {
                let digest = bundle.section_digest(section.tenant.as_str());
                all.entry(section.id().lineage()).or_default().push((digest, &**section));
            }
        }
        Self(all)
    }

    /// Returns the section that a head lists, and true. If that version is unknown, returns its newest known
    /// predecessor, and false.
    fn section_for(&self, entry: &SectionEntry) -> Option<(&'b Section, bool)> {
        let versions = self.0.get(&entry.id?.lineage())?;
        let listed = versions.iter().find(|(digest, _)| *digest == Some(entry.digest));
        listed.or(versions.first()).map(|(_, section)| (*section, listed.is_some()))
    }
}

/// Returns a section with the revocations and the later rules that other bundles have for its tenant.
fn with_later_changes(listed: &Section, others: &[&Bundle], trusted_from: u64) -> Section {
    let mut section = listed.clone();
    for other in others {
        let known = other.section(listed.tenant.as_str()).filter(|known| !listed.has_replaced(&listed.tenant, known));
        let Some(known) = known else { continue };
        section.add_revocations(known.revocations_with_occasions());
        let revision = known.administrators.revision;
        let is_later = revision > section.administrators.revision && !section.administrators.agents.is_empty();
        if is_later && other.head().version >= trusted_from {
            section = section.with_part(section.part_from(known), revision);
        }
    }
    section
}
