//! Issues and renews the certificates of brokers and clients. Decides which requests are granted, and sets the names
//! and dates of each certificate.
//!
//! Only the public key comes from a request. Names come from a token or from the old certificate, and hosts from the
//! plan. The issuer never returns a certificate that the bundle would refuse.

mod addresses;
mod clients;
mod creators;
mod enrol;
mod enrollers;
mod fleets;
mod lookup;
mod refusal;
mod retired;
mod revocations;
mod stragglers;
mod tokens;
mod usage;

use glocal_core::access::bundle::{Bundle, Connection};
use glocal_core::access::identity::{KeyId, LeafName};
use glocal_core::deny::Deny;
use glocal_core::name::{HostPort, Label, NodeId};
use glocal_core::time::UnixTime;
use glocal_enroll::Chain;
use glocal_fabric::key_files::{read_certificates, read_roots, start_of_validity};
use glocal_fabric::pki::{self, Ca, LeafKind, LeafRequest, PublicKey};
use glocal_fabric::{Plan, rekey};
use glocal_pki::Usage;
use rustls_pki_types::CertificateDer;

pub use self::addresses::Dependant;
pub use self::refusal::Refusal;
pub use self::stragglers::{MissingStep, Straggler};
use crate::Directory;
use crate::limits::RENEWAL_GRACE_SECONDS;
use crate::names::Holder;

/// Snapshot of the controller's state, from which certificates are issued.
#[derive(Clone, Copy, Debug)]
pub struct Issuer<'a> {
    /// Files of the controller.
    pub directory: &'a Directory,
    /// Plan of the last apply.
    pub plan: &'a Plan,
    /// Newest bundle.
    pub bundle: &'a Bundle,
    /// Current time.
    pub now: UnixTime,
}

impl Issuer<'_> {
    /// Returns the roots, the CA of a region and the link certificates between all roots, in this order.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn authorities(&self, region: &Label) -> Result<Vec<CertificateDer<'static>>, Refusal> {
        self.check_region_exists(region)?;
        let read = |path: &str| read_certificates(&self.directory.path(path));
        let links = rekey::links(&self.directory.path(""))?;
        Ok([read("root/root.pem")?, read(&format!("regions/{region}/ca.pem"))?, links].concat())
    }

    /// Returns the roots, the CAs of all regions, and the links.
    pub(crate) fn all_authorities(&self) -> Result<Vec<CertificateDer<'static>>, Refusal> {
        let mut all = read_certificates(&self.directory.path("root/root.pem"))?;
        for region in &self.plan.regions {
            all.extend(read_certificates(&self.directory.path(format!("regions/{region}/ca.pem")))?);
        }
        all.extend(rekey::links(&self.directory.path(""))?);
        Ok(all)
    }

    /// Issues a first certificate for a key. `days` is the lifetime that the token sets.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn issue(&self, holder: &Holder, key: &PublicKey, days: Option<u32>) -> Result<Chain, Refusal> {
        let request = self.leaf_request(holder, days)?;
        let ca = self.authority(&request.region)?;
        let start = start_of_validity(Some(self.bundle), &request, self.now);
        self.sign(&ca, &request, key, start, self.plan.controller_address())
    }

    /// Renews the certificate of a peer that has proved possession of its key. `dialled` is the address at which the
    /// peer reached the controller.
    ///
    /// # Errors
    /// [`Refusal`].
    pub fn renew(
        &self,
        old: &CertificateDer<'static>,
        region: &Label,
        key: &PublicKey,
        dialled: Option<&HostPort>,
    ) -> Result<(Holder, Chain), Refusal> {
        let forbidden = |text: &str| Refusal::Forbidden(text.to_owned());
        let ca = self.authority(region)?;
        let name = self.verify_for_renewal(old, &ca)?;
        if self.now.0 - name.not_after.0 > RENEWAL_GRACE_SECONDS {
            let ended = name.not_after;
            return Err(forbidden(&format!("the certificate expired at {ended}, too long ago; join with a new token")));
        }
        if glocal_pki::controller::from_certificate(old).is_none() {
            return Err(forbidden("this certificate names no controller, so it is never renewed; join with a token"));
        }
        if glocal_pki::key_of(old) != Some(key.id()) {
            return Err(forbidden("a renewal keeps the key; a new key needs a token"));
        }
        let place = name.region.clone().zip(name.agent.clone()).map(|(region, agent)| NodeId::new(region, agent));
        let place = place
            .filter(|place| place.region() == region)
            .ok_or_else(|| forbidden("the certificate is of another region"))?;
        let holder =
            if name.node.is_some() { Holder::Broker(place) } else { Holder::Agent(name.tenant.clone(), place) };
        // If the clock was ahead when the certificate was issued, its real issue time is unknown. Time 0 makes every
        // revocation of its identity cover it.
        let issued = if name.not_before > self.now { UnixTime(0) } else { name.not_before };
        // A renewal skips only the check of the old certificate's dates.
        self.admit(&LeafName { not_before: issued, not_after: self.now, ..name.clone() }, key_id(&ca)?)?;
        self.check_key(&name, key.id())?;

        let start = self.start_of_renewal(&holder, issued);
        let controller = self.address_of_renewal(glocal_pki::controller::from_certificate(old), dialled);
        let request = self.leaf_request(&holder, crate::directory::tokens::days(self.directory, key.id())?)?;
        let chain = self.sign(&ca, &request, key, start, controller)?;
        self.store_for_lookup(&chain, true);
        Ok((holder, chain))
    }

    /// Returns the names in a leaf that `ca` has issued, or in a leaf of a retired CA that may be renewed under `ca`.
    /// The peer's own copy of the CA's certificate may be outdated.
    fn verify_for_renewal(&self, leaf: &CertificateDer<'static>, ca: &Ca) -> Result<LeafName, Refusal> {
        if self.is_by_retired_ca(leaf)? {
            self.check_provenance(leaf)?;
            return glocal_core::access::identity::leaf_name(leaf).map_err(Refusal::of_certificate);
        }
        let facts = glocal_core::access::identity::certificate_facts(leaf).map_err(Refusal::of_certificate)?;
        // An expired certificate may be renewed, so it is verified for a time at which it was valid.
        let while_valid = self.now.max(facts.not_before).min(facts.not_after);
        let roots = read_roots(&self.directory.path("root/root.pem"))?;
        let verified = glocal_pki::verify(&roots, &[leaf.clone(), ca.der().clone()], Usage::Client, while_valid);
        let verified = verified.map_err(Refusal::of_certificate)?;
        if verified.issuer != key_id(ca)? {
            return Err(Refusal::of_certificate(Deny::IssuerBinding));
        }
        Ok(verified.leaf)
    }

    /// Checks that the bundle would admit a new certificate of this holder.
    fn check_holder(&self, holder: &Holder) -> Result<(), Refusal> {
        let request = self.leaf_request(holder, None)?;
        let is_broker = matches!(holder, Holder::Broker(_));
        let revoked = self.bundle.revoked_before(&request.tenant, &request.region, &request.agent, is_broker);
        if let Some(end) = revoked.filter(|end| *end > self.now) {
            return Err(Refusal::Forbidden(format!(
                "{}: a revocation covers all certificates of this name until {end}, and the controller's clock shows {}; \
                 wait until then, or use another name. If the tenant was removed while a clock was ahead, use another tenant",
                Deny::CertRevoked.code(),
                self.now
            )));
        }
        let leaf = LeafName {
            unusable_name: None,
            not_before: start_of_validity(Some(self.bundle), &request, self.now),
            not_after: self.now,
            node: if is_broker { Some(holder.place().clone()) } else { None },
            serial: Vec::new(),
            agent: Some(request.agent),
            region: Some(request.region.clone()),
            tenant: request.tenant,
        };
        self.admit(&leaf, key_id(&self.authority(&request.region)?)?)
    }

    /// Returns the parameters of a holder's certificate. The present `leaf_days_max` caps `days`, so lowering it
    /// shortens each certificate from its next renewal on.
    fn leaf_request(&self, holder: &Holder, days: Option<u32>) -> Result<LeafRequest, Refusal> {
        let (tenant, kind) = match holder {
            Holder::Agent(tenant, _) => (tenant.clone(), LeafKind::Agent),
            Holder::Broker(id) => {
                let node =
                    self.plan.node(id).ok_or_else(|| Refusal::Forbidden(format!("the fabric has no broker {id}")))?;
                (self.plan.operator.clone(), self.plan.leaf_kind(node))
            }
        };
        let place = holder.place();
        Ok(LeafRequest {
            tenant,
            region: place.region().clone(),
            agent: place.agent().clone(),
            kind,
            days: days.unwrap_or(0).min(self.plan.leaf_days_max).max(self.plan.leaf_days),
        })
    }

    /// Signs a leaf, and refuses it unless the bundle would admit it.
    fn sign(
        &self,
        ca: &Ca,
        request: &LeafRequest,
        key: &PublicKey,
        start: UnixTime,
        controller: Option<HostPort>,
    ) -> Result<Chain, Refusal> {
        let leaf = pki::issue_from(ca, request, key, start, self.now, controller.as_ref())?;
        let chain = Chain::new(ca.chain_of(leaf)).ok_or(pki::PkiError::Malformed)?;
        self.admit(chain.name(), key_id(ca)?)?;
        Ok(chain)
    }

    /// Checks a leaf as a broker would.
    fn admit(&self, leaf: &LeafName, issuer: KeyId) -> Result<(), Refusal> {
        let tenant = &leaf.tenant;
        // A restored controller sees in the head that a section has changed, but not which agents the new section
        // revokes.
        if let Some(digest) = self.bundle.section_digest(tenant.as_str())
            && self.bundle.head().section(&digest).is_none()
        {
            return Err(Refusal::NotReady(format!("the controller waits for the newest rules of '{tenant}'")));
        }
        let admitted = match leaf.node {
            Some(_) => self.bundle.admit_node(leaf, issuer, Connection::New, self.now).map(drop),
            None => self.bundle.admit_client(leaf, issuer, Connection::New, self.now).map(drop),
        };
        let region = leaf.region.as_ref().map_or("", Label::as_str);
        admitted.map_err(|reason| match reason {
            Deny::BundleExpired => Refusal::NotReady("the controller's bundle has expired".to_owned()),
            Deny::UnknownTenant => Refusal::Forbidden(format!("the fabric has no tenant '{tenant}'")),
            Deny::IssuerBinding if self.plan.tenant(tenant.as_str()).is_some_and(|tenant| !tenant.has_region_cas()) => {
                Refusal::Forbidden(format!("'{tenant}' has its own CA, which issues its clients"))
            }
            Deny::IssuerBinding if leaf.node.is_none() => Refusal::Forbidden(format!(
                "'{tenant}' has no clients in region '{region}'; 'glocal fabric add tenant {tenant} --regions {region}' adds it"
            )),
            other => Refusal::of_certificate(other),
        })
    }

    fn authority(&self, region: &Label) -> Result<Ca, Refusal> {
        self.check_region_exists(region)?;
        Ok(self.directory.authority(region)?)
    }

    fn check_region_exists(&self, region: &Label) -> Result<(), Refusal> {
        if self.plan.regions.contains(region) {
            return Ok(());
        }
        Err(Refusal::NotFound(format!("the fabric has no region '{region}'")))
    }
}

fn key_id(ca: &Ca) -> Result<KeyId, Refusal> {
    Ok(pki::key_id(ca.der())?)
}
