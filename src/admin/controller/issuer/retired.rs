//! Decides whether a certificate may be renewed although its CA was retired by a *rekey*, a replacement of the fabric's
//! CAs.
//!
//! An attacker who has stolen the retired CA can issue any certificate, so its signature proves nothing. A holder moves
//! to the new CA only if the controller has recorded its key together with its name, either at enrolment or in a file
//! generated from the plan. Revocations are also checked against that record, because the attacker can certify a stolen
//! key with new dates. A key that has been stored on the controller's machine never moves to the new CA.

use std::path::PathBuf;

use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::name::NodeId;
use glocal_enroll::Chain;
use glocal_fabric::key_files::read_certificates;
use glocal_fabric::pki::{self, PublicKey};
use glocal_fabric::rekey;
use rustls_pki_types::CertificateDer;

use super::{Issuer, Refusal};
use crate::directory::{agents, tokens};
use crate::names::Holder;

/// Maximum time between the creation of the root and the enrolment of the administrator in `glocal init`, in seconds.
const INIT_ENROLMENT_SECONDS_MAX: i64 = 10;

/// The controller's record of the origin of a certificate's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Provenance {
    /// The key is recorded for this name, and was generated on another machine.
    Recorded,
    /// A known certificate of the key is revoked.
    Revoked,
    /// The key has been stored on the controller's machine.
    Exposed,
    /// The plan has a file for this name, and the controller has made its key.
    Copied,
    /// The controller has no record of the key.
    Unknown,
}

impl Issuer<'_> {
    /// Returns true if a retired CA has issued a leaf.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn is_by_retired_ca(&self, leaf: &CertificateDer<'_>) -> Result<bool, Refusal> {
        let Some(region) = leaf_name(leaf).ok().and_then(|name| name.region) else { return Ok(false) };
        Ok(rekey::retired_cas(&self.directory.path(""), &region)?.iter().any(|ca| pki::is_signed_by(leaf, ca)))
    }

    /// Refuses a leaf of a retired CA that may not move to the new CA. Accepts all other leaves.
    pub(crate) fn check_provenance(&self, leaf: &CertificateDer<'_>) -> Result<(), Refusal> {
        if !self.is_by_retired_ca(leaf)? {
            return Ok(());
        }
        let cause = match self.provenance(leaf)? {
            Provenance::Recorded => return Ok(()),
            Provenance::Revoked => return Err(Refusal::of_certificate(Deny::CertRevoked)),
            Provenance::Exposed => "its key has lain on the controller's machine; join with a new token",
            Provenance::Copied => "its key has lain on the controller's machine; copy the new files from there",
            Provenance::Unknown => "the controller has no record of its key; join with a new token",
        };
        Err(Refusal::Forbidden(format!("a rekey has retired the CA of this certificate, and {cause}")))
    }

    /// Records that a key is stored on the controller's machine. Its certificate is not renewed after a rekey.
    ///
    /// # Errors
    /// [`Refusal::File`].
    pub fn mark_exposed(&self, key: KeyId) -> Result<(), Refusal> {
        Ok(tokens::mark_exposed(self.directory, key)?)
    }

    /// Certifies a new key on the controller's machine for the agent of a retired CA's leaf. Returns `None` if that
    /// leaf is revoked.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn replace_key(&self, old: &CertificateDer<'_>, key: &PublicKey) -> Result<Option<Chain>, Refusal> {
        let name = leaf_name(old).map_err(Refusal::of_certificate)?;
        if name.node.is_some() {
            return Ok(None);
        }
        let Some(place) = place_of(&name) else { return Ok(None) };
        let Some(old_key) = glocal_pki::key_of(old) else { return Ok(None) };
        self.mark_exposed(old_key)?;
        if self.provenance(old)? == Provenance::Revoked {
            return Ok(None);
        }
        let days = tokens::days(self.directory, old_key)?;
        let chain = self.issue(&Holder::Agent(name.tenant, place), key, days)?;
        self.mark_exposed(key.id())?;
        let enroller = tokens::enroller_of(self.directory, old_key);
        tokens::mark_issued(self.directory, key.id(), &chain.to_pem(), enroller.as_ref())?;
        if let Some(days) = days {
            tokens::set_days(self.directory, key.id(), days)?;
        }
        self.store_for_lookup(&chain, false);
        Ok(Some(chain))
    }

    /// Returns the origin of a leaf's key, according to the controller's records.
    pub(super) fn provenance(&self, leaf: &CertificateDer<'_>) -> Result<Provenance, Refusal> {
        let name = leaf_name(leaf).map_err(Refusal::of_certificate)?;
        let (Some(key), Some(place)) = (glocal_pki::key_of(leaf), place_of(&name)) else {
            return Ok(Provenance::Unknown);
        };
        let planned_file = self.planned_file(&name, &place).map(|file| self.directory.path(file));
        let planned = planned_file.as_ref().and_then(|file| Chain::new(read_certificates(file).ok()?));
        let of_plan = planned.filter(|planned| planned.key() == Some(key)).map(|planned| planned.name().clone());
        let of_token = tokens::first_leaf(self.directory, key).filter(|first| has_same_names(first, &name));

        // The key counts as revoked if any of its known certificates is, under any CA of the region.
        let mut known = vec![name.clone()];
        known.extend(of_plan.iter().chain(&of_token).cloned());
        // A damaged file of renewals is no reason to refuse, because the enrolment record has the decisive dates.
        let renewed = agents::leaves(self.directory, &name.tenant, &place).unwrap_or_default();
        known.extend(renewed.iter().filter(|leaf| leaf.key() == Some(key)).map(|leaf| leaf.name().clone()));
        let cas = self.all_cas(&place)?;
        if known.iter().any(|leaf| cas.iter().any(|ca| self.bundle.revokes(leaf, *ca))) {
            return Ok(Provenance::Revoked);
        }

        let has_key_here = planned_file.is_some_and(|file| file.with_extension("key").exists());
        Ok(match (of_token, of_plan) {
            (Some(first), _) if tokens::is_exposed(self.directory, key) || self.is_initial_administrator(&first) => {
                Provenance::Exposed
            }
            (Some(_), _) => Provenance::Recorded,
            (None, _) if has_key_here => Provenance::Copied,
            (None, Some(_)) => Provenance::Recorded,
            (None, None) => Provenance::Unknown,
        })
    }

    /// Returns the file that an apply writes for this name, if the plan has it.
    pub(super) fn planned_file(&self, name: &LeafName, place: &NodeId) -> Option<PathBuf> {
        if name.node.is_some() {
            let node = self.plan.node(place)?;
            return Some(PathBuf::from("nodes").join(node.directory()).join("node.pem"));
        }
        Some(format!("agents/{}/{}@{}.pem", name.tenant, place.agent(), place.region()).into())
    }

    /// Returns the keys of all CAs that a holder's region has had.
    fn all_cas(&self, place: &NodeId) -> Result<Vec<KeyId>, Refusal> {
        let region = place.region();
        let mut cas = rekey::retired_cas(&self.directory.path(""), region)?;
        cas.extend(read_certificates(&self.directory.path(format!("regions/{region}/ca.pem")))?);
        Ok(cas.iter().filter_map(glocal_pki::key_of).collect())
    }

    /// Returns true for the administrator that `glocal init` has enrolled. In an older directory, its key
    /// has no mark.
    fn is_initial_administrator(&self, first: &LeafName) -> bool {
        let is_first_tenant = self.plan.tenants.first().is_some_and(|tenant| tenant.id == first.tenant);
        if !is_first_tenant || first.agent.as_ref().is_none_or(|agent| agent.as_str() != "admin") {
            return false;
        }
        let Ok(roots) = self.directory.all_roots() else { return true };
        let made = roots.first().and_then(|root| glocal_core::access::identity::certificate_facts(root).ok());
        let is_early = made.is_some_and(|root| first.not_before.0 - root.not_before.0 < INIT_ENROLMENT_SECONDS_MAX);
        is_early && self.plan.controller().is_some_and(|node| first.region.as_ref() == Some(node.id.region()))
    }
}

/// Returns the region and the name in a leaf, if it has both.
pub(super) fn place_of(name: &LeafName) -> Option<NodeId> {
    Some(NodeId::new(name.region.clone()?, name.agent.clone()?))
}

fn has_same_names(one: &LeafName, other: &LeafName) -> bool {
    (&one.tenant, &one.region, &one.agent, &one.node) == (&other.tenant, &other.region, &other.agent, &other.node)
}
