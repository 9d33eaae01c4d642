//! Typed extensions of a *section*, one tenant's part of the signed rules. This module also encodes two of them: the
//! tenant's own CAs, and the brokers that do not serve it.
//!
//! A broker refuses a section with an unknown critical extension. It preserves other unknown extensions, even when it
//! re-signs the section.
//!
//! A broker that refuses a section would keep using the tenant's old section while it awaits a successor. To prevent
//! that, a section gets a new id when its set of critical types changes, so the new head invalidates the old section.
//! Both ids have the same [`SectionId::lineage`].

use std::collections::BTreeSet;

use x509_parser::asn1_rs::{Any, FromDer};

use super::{BundleError, Section, SectionId};
use crate::access::identity::certificate_facts;
use crate::limits::{EXTENSIONS_MAX, OWN_CAS_MAX};
use crate::name::NodeId;

/// Type of the critical extension with a tenant's own CAs. Its bytes are their certificates in DER, one after the
/// other.
pub const OWN_CAS: u16 = 1;

/// Type of the critical extension of a sealed tenant. Its bytes are a [`Sealing`](super::Sealing).
pub const SEALED: u16 = 2;

/// Type of the critical extension with the brokers of a [cell](super::Home).
pub const CELL: u16 = 3;

/// Type of the extension with the brokers of a tenant's regions that do not serve it. Its bytes are their names in
/// ascending order, with commas between them. It is not critical, because these brokers do not get the section.
pub const EXCLUDED_BROKERS: u16 = 4;

/// Type of the critical extension with a tenant's [sites](super::Site).
pub const SITES: u16 = 5;

/// Type of the extension that lists the tenants that reuse the name of a removed tenant. It is not critical, because
/// only signers use it.
pub const SUCCESSORS: u16 = 6;

/// Type of the extension with the [terms of stored MQTT sessions](super::MqttTerms). It is not critical, because only
/// stores use it.
pub(super) const STORED_MQTT: u16 = 7;

/// Type of the critical extension of a section that may have [rules for fleets](super::Fleet). It has no bytes.
pub const FLEETS: u16 = 8;

/// Type of the extension with the [certificates of the tenant's region CAs](Section::region_cas). It is not critical: a
/// broker that does not know it needs the CA's certificate from the client.
pub(super) const REGION_CAS: u16 = 9;

/// Type of the extension with the [switch for compression](Section::compresses), as one byte. It is not critical: a
/// broker that does not know it never compresses.
pub(super) const COMPRESSION: u16 = 10;

/// Type of the extension with the tenant's [metered edges](Section::metered_edges). It is not critical: a broker that
/// does not know it keeps the usual timing.
pub(super) const METERED_EDGES: u16 = 11;
/// Type of the extension with the tenant's [paused sites](Section::pause_of). It is not critical: a broker that does
/// not know it keeps its clients.
pub const PAUSED_SITES: u16 = 12;

/// Type of the extension with only the limits of retained messages. Stored bundles may have it in place of
/// [`STORED_MQTT`].
pub(super) const RETAINED_LIMITS: u16 = 13;

/// Type of the extension with which the plan [confines a tenant's sites](super::Confinement). It has no bytes. It is
/// not critical, because a confined site need not know it.
pub const CONFINED_SITES: u16 = 14;

/// Type of the extension with the [rates and metrics](super::EdgeTraffic) of the tenant's edges. It is not critical,
/// because only the ends of these edges must know it.
pub const EDGE_TRAFFIC: u16 = 15;

/// Type of the extension with the [grace periods](super::GracePeriods). It is not critical: a broker that does not know
/// it reports each outage at once.
pub const GRACE_PERIODS: u16 = 20;

/// Type of the extension with the [lines](super::StatedLines) that the tenant's edges share. It is not critical: a
/// broker that does not know it schedules each edge alone.
pub const LINES: u16 = 21;

/// Type of the extension that marks the [routine](super::Occasion) revocations. It is not critical: a broker that does
/// not know it treats every revocation as the answer to a theft.
pub const ROUTINE_REVOCATIONS: u16 = 22;

/// Type of the extension with a tenant's [session stores](super::SessionStore). It is not critical.
pub(super) const SESSION_STORES: u16 = 23;

/// Types of extensions that this release knows, in ascending order.
pub const KNOWN_EXTENSIONS: &[u16] = &[
    OWN_CAS,
    SEALED,
    CELL,
    EXCLUDED_BROKERS,
    SITES,
    SUCCESSORS,
    STORED_MQTT,
    FLEETS,
    REGION_CAS,
    COMPRESSION,
    METERED_EDGES,
    PAUSED_SITES,
    RETAINED_LIMITS,
    CONFINED_SITES,
    EDGE_TRAFFIC,
    GRACE_PERIODS,
    LINES,
    ROUTINE_REVOCATIONS,
    SESSION_STORES,
];

/// Number of bytes at the start of a section's id that do not depend on its critical types.
pub const LINEAGE_BYTES: usize = 8;

/// Extension of a section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extension {
    /// Type. A section has each type at most once.
    pub kind: u16,
    /// True if a broker that does not know the type must refuse the section.
    pub critical: bool,
    /// Contents. The type defines their meaning.
    pub bytes: Vec<u8>,
}

impl Extension {
    /// Returns the extension with these certificates of CAs, in DER.
    #[must_use]
    pub fn own_cas(certificates: &[impl AsRef<[u8]>]) -> Self {
        let bytes = certificates.iter().flat_map(AsRef::as_ref).copied().collect();
        Self { kind: OWN_CAS, critical: true, bytes }
    }
}

impl SectionId {
    /// Returns the part of the id that stays when the section's critical types change.
    #[must_use]
    pub fn lineage(&self) -> [u8; LINEAGE_BYTES] {
        self.0.first_chunk().copied().unwrap_or_default()
    }
}

impl Section {
    /// Returns the contents of the extension of this type.
    #[must_use]
    pub fn extension(&self, kind: u16) -> Option<&[u8]> {
        let found = self.extensions.iter().find(|extension| extension.kind == kind)?;
        Some(&found.bytes)
    }

    /// Returns the types that a broker must know to use this section, in ascending order.
    #[must_use]
    pub fn critical_types(&self) -> Vec<u16> {
        self.extensions.iter().filter(|extension| extension.critical).map(|extension| extension.kind).collect()
    }

    /// Returns the first critical type that this release does not know.
    #[must_use]
    pub fn unknown_critical_type(&self) -> Option<u16> {
        self.critical_types().into_iter().find(|kind| !KNOWN_EXTENSIONS.contains(kind))
    }

    /// Returns the certificates of the tenant's own CAs, in DER. [`Section::issuers`] has their keys and regions.
    #[must_use]
    pub fn own_cas(&self) -> Vec<&[u8]> {
        self.extension(OWN_CAS).and_then(split_der).unwrap_or_default()
    }

    /// Returns the brokers of the tenant's regions that do not serve it.
    #[must_use]
    pub fn excluded_brokers(&self) -> BTreeSet<NodeId> {
        let names = self.extension(EXCLUDED_BROKERS).and_then(|bytes| std::str::from_utf8(bytes).ok());
        names.into_iter().flat_map(|names| names.split(',')).filter_map(|name| NodeId::parse(name).ok()).collect()
    }

    /// Sets the [`Self::excluded_brokers`]. Without any, the section has no such extension.
    pub fn set_excluded_brokers(&mut self, brokers: &BTreeSet<&NodeId>) {
        self.extensions.retain(|extension| extension.kind != EXCLUDED_BROKERS);
        if brokers.is_empty() {
            return;
        }
        let names: Vec<_> = brokers.iter().map(ToString::to_string).collect();
        let bytes = names.join(",").into_bytes();
        self.extensions.push(Extension { kind: EXCLUDED_BROKERS, critical: false, bytes });
        self.extensions.sort_by_key(|extension| extension.kind);
    }

    pub(super) fn check_extensions(&self) -> Result<(), BundleError> {
        if self.extensions.len() > EXTENSIONS_MAX {
            return Err(BundleError::TooMany("extensions", self.extensions.len()));
        }
        if !self.extensions.is_sorted_by(|a, b| a.kind < b.kind) {
            return Err(BundleError::ExtensionOrder(self.tenant.clone()));
        }
        if let Some(kind) = self.unknown_critical_type() {
            return Err(BundleError::UnknownExtension(self.tenant.clone(), kind));
        }
        self.check_home()?;
        self.check_sites()?;
        self.check_session_stores()?;
        self.check_own_cas()
    }

    fn check_own_cas(&self) -> Result<(), BundleError> {
        let Some(extension) = self.extensions.iter().find(|extension| extension.kind == OWN_CAS) else { return Ok(()) };
        let certificates = self.own_cas();
        if certificates.len() > OWN_CAS_MAX {
            return Err(BundleError::TooMany("own CAs", certificates.len()));
        }
        let is_ca = |der: &&[u8]| certificate_facts(der).is_ok_and(|facts| facts.authority);
        let is_valid = extension.critical && !certificates.is_empty() && certificates.iter().all(is_ca);
        if is_valid { Ok(()) } else { Err(BundleError::OwnCas(self.tenant.clone())) }
    }
}

/// Splits concatenated DER values. Returns `None` if any bytes are not part of a valid value.
fn split_der(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (rest, _) = Any::from_der(bytes).ok()?;
        values.push(bytes.get(..bytes.len() - rest.len())?);
        bytes = rest;
    }
    Some(values)
}

#[cfg(test)]
mod tests;
