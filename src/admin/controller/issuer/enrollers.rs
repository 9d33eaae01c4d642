//! Finds the clients that one administrator has enrolled, and reports the gaps in the controller's records.
//!
//! The enroller is recorded for each key, not for each client identity. A renewal keeps the key, so it keeps the
//! enroller. An identity that has joined again also counts for its earlier enroller, until the earlier key is revoked.

use std::collections::{BTreeMap, BTreeSet};

use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_enroll::Chain;
use glocal_enroll::api::Enrolled;
use glocal_fabric::pki::DAY_SECONDS;
use glocal_fabric::plan::TenantPlan;

use super::retired::place_of;
use super::{Issuer, Refusal};
use crate::directory::agents;
use crate::directory::tokens::{self, Enroller, Record};
use crate::limits::RENEWAL_GRACE_SECONDS;

/// The controller's records about one key of a client.
#[derive(Default)]
struct Key {
    enroller: Option<Enroller>,
    /// The certificate that was issued at enrolment.
    first: Option<LeafName>,
    /// The key's newest certificates.
    latest: Vec<LeafName>,
}

type Keys = BTreeMap<(NodeId, KeyId), Key>;

impl Issuer<'_> {
    /// Returns the clients that the administrator `by` has enrolled. If `by` is `None`, only reports the gaps in the
    /// controller's records.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn enrolled(&self, tenant: &TenantId, by: Option<&NodeId>) -> Result<Enrolled, Refusal> {
        let planned = self.plan.tenant(tenant.as_str());
        let mut enrolled = Enrolled {
            unrecorded_until: self.end_of_unrecorded().map(|end| end.to_string()),
            has_own_ca: planned.is_some_and(TenantPlan::has_own_ca),
            ..Enrolled::default()
        };
        let Some(by) = by else { return Ok(enrolled) };
        let wanted = Enroller::Administrator(by.to_string());
        let (mut names, mut unknown) = (BTreeSet::new(), BTreeSet::new());
        for ((place, _), key) in
            self.keys(tenant)?.into_iter().filter(|((place, _), key)| self.is_unrevoked(place, key))
        {
            match &key.enroller {
                Some(enroller) if *enroller == wanted => {
                    names.insert(place);
                }
                // No administrator can make a token for itself.
                None if place != *by && !self.has_lapsed(&key) => {
                    unknown.insert(place);
                }
                _ => {}
            }
        }
        enrolled.unknown = unknown.difference(&names).map(|place| format!("{tenant}/{place}")).collect();
        enrolled.names = names.iter().map(|place| format!("{tenant}/{place}")).collect();
        Ok(enrolled)
    }

    /// Writes a token's creator into the records of its keys, before the token is deleted. Older records lack the
    /// creator.
    pub(super) fn preserve_enroller(&self, record: &Record) -> Result<(), Refusal> {
        let enroller = record.settings.enroller();
        for chain in record.chains()? {
            let Some(key) = chain.key() else { continue };
            tokens::mark_issued(self.directory, key, &chain.to_pem(), Some(&enroller))?;
        }
        Ok(())
    }

    /// Returns all known keys of a tenant's clients, except those that the plan has made.
    fn keys(&self, tenant: &TenantId) -> Result<Keys, Refusal> {
        let id_of = |chain: &Chain| {
            let name = chain.name();
            if name.tenant != *tenant || name.node.is_some() {
                return None;
            }
            place_of(name).zip(chain.key())
        };
        let mut keys = Keys::new();
        let mut add_first = |chain: &Chain, enroller: Option<Enroller>| {
            if let Some(id) = id_of(chain) {
                keys.insert(id, Key { enroller, first: Some(chain.name().clone()), latest: Vec::new() });
            }
        };
        tokens::all_issued(self.directory)?.for_each(|issued| add_first(&issued.chain, issued.enroller));
        for record in tokens::list(self.directory)?.iter().filter(|record| record.settings.owner() == tenant.as_str()) {
            record.chains()?.iter().for_each(|chain| add_first(chain, Some(record.settings.enroller())));
        }

        // A key that joined between a backup and its restore appears here only after its next renewal.
        for region in self.plan.tenant(tenant.as_str()).into_iter().flat_map(|tenant| &tenant.regions) {
            for place in agents::with_stored_certificate(self.directory, tenant, region) {
                let planned = agents::planned_key(self.directory, tenant, &place);
                // A damaged file must not prevent a revocation. The key's first certificate still counts.
                let leaves = agents::leaves(self.directory, tenant, &place).unwrap_or_default();
                for (id, leaf) in leaves.iter().filter_map(|leaf| Some((id_of(leaf)?, leaf))) {
                    if Some(id.1) != planned {
                        keys.entry(id).or_default().latest.push(leaf.name().clone());
                    }
                }
            }
        }
        Ok(keys)
    }

    /// Returns true unless the key is revoked. The revocation of one serial number does not cover the key's other
    /// certificates.
    fn is_unrevoked(&self, place: &NodeId, key: &Key) -> bool {
        let is_unrevoked = |leaf: &LeafName| {
            Some(leaf.not_before) >= self.bundle.revoked_before(&leaf.tenant, place.region(), place.agent(), false)
        };
        let has_region = |leaf: &LeafName| {
            let section = self.bundle.section(leaf.tenant.as_str());
            section.is_none_or(|section| section.issuers.iter().any(|issuer| issuer.regions.contains(place.region())))
        };
        key.first.iter().chain(&key.latest).any(|leaf| is_unrevoked(leaf) && has_region(leaf))
    }

    /// Returns true if the key's newest certificate expired too long ago for a renewal.
    fn has_lapsed(&self, key: &Key) -> bool {
        let end = key.latest.iter().map(|leaf| leaf.not_after).max();
        end.is_some_and(|end| self.now.0 - end.0 > RENEWAL_GRACE_SECONDS)
    }

    /// Returns the time until which a client that joined between a backup and its restore may be active without a
    /// record. Returns `None` if that time has passed, or if there was no restore.
    fn end_of_unrecorded(&self) -> Option<UnixTime> {
        let lifetime_s = i64::from(self.plan.leaf_days_max.max(self.plan.leaf_days)) * DAY_SECONDS;
        let restored = self.directory.restored_at(self.now)?;
        let end = UnixTime(restored.0.saturating_add(lifetime_s + RENEWAL_GRACE_SECONDS));
        if self.now < end { Some(end) } else { None }
    }
}
