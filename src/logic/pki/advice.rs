//! Explains what a tenant's own CA must change so that brokers accept its certificates.
//!
//! Admission finds the CA by the leaf's `O=`, so a wrong `O=` looks like an unknown issuer. This module finds the CA by
//! the issuer's name instead, and verifies its signature. The result is only for messages, and never admits a client.

use std::collections::BTreeMap;
use std::fmt;

use glocal_core::access::bundle::{Bundle, Section};
use glocal_core::access::identity::{KeyId, LeafName, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::limits::CHAIN_CERTIFICATES_MAX;
use glocal_core::name::{Label, TenantId};
use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;
use webpki::{EndEntityCert, KeyUsage};

use crate::{Path, Roots};

/// Maximum number of tenants whose CAs are tried for one chain. Anybody can present a chain, and each attempt costs
/// signature checks.
const CANDIDATES_MAX: usize = 4;
/// Maximum number of regions that one message lists.
const LISTED_REGIONS_MAX: usize = 8;

/// The tenants of one bundle that have their own CAs, by the subjects of these CAs.
#[derive(Debug)]
pub struct OwnCaIndex {
    tenants: BTreeMap<Vec<u8>, Vec<TenantId>>,
}

/// A mistake in a certificate from a tenant's own CA. Its text includes the correction.
#[derive(Debug)]
pub struct CaAdvice {
    tenant: TenantId,
    /// Values of `OU=` that the CA may write.
    regions: Vec<Label>,
    /// The certificate's `CN=`, if it is a valid client name.
    client: Option<Label>,
    mistake: Mistake,
}

#[derive(Debug)]
enum Mistake {
    /// The plan lists a CA further up the chain, but not the one that signed the leaf.
    UnlistedIssuer,
    /// The subject does not have exactly one `O=` with the tenant's id.
    Organization,
    /// The subject's `OU=` is not a region for which this CA may issue certificates.
    Region(Label),
    /// The certificate is admitted, but rules and inboxes cannot refer to its client.
    Nameless,
    /// The names in the certificate are refused for another reason.
    Unreadable(Deny),
}

impl OwnCaIndex {
    /// Parses the own CAs of all tenants.
    #[must_use]
    pub fn new(bundle: &Bundle) -> Self {
        let mut tenants: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for section in bundle.sections() {
            let Some(cas) = Roots::own_cas(section) else { continue };
            for anchor in &cas.anchors {
                tenants.entry(anchor.subject.to_vec()).or_default().push(section.tenant.clone());
            }
        }
        Self { tenants }
    }

    /// Returns the mistake in a chain, leaf first. Returns `None` if there is none, or if no own CA has issued the
    /// chain.
    #[must_use]
    pub fn advice(&self, bundle: &Bundle, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<CaAdvice> {
        let name = leaf_name(chain.first()?);
        // Several tenants may use one CA, so the one that the leaf names comes first.
        let claimed = name.iter().map(|name| &name.tenant);
        let by_issuer = chain.iter().take(CHAIN_CERTIFICATES_MAX).filter_map(|der| self.tenants_of_issuer(der));
        let mut candidates = claimed.chain(by_issuer.flatten()).take(CANDIDATES_MAX);
        let (section, issuer) = candidates.find_map(|tenant| {
            let section = bundle.section(tenant.as_str())?;
            let cas = Roots::own_cas(section)?;
            let path = Path::find(&cas, chain, KeyUsage::client_auth(), now).ok()?;
            Some((section, path.issuer))
        })?;
        CaAdvice::new(section, issuer, name.as_ref().map_err(|reason| *reason))
    }

    fn tenants_of_issuer(&self, der: &CertificateDer<'_>) -> Option<&Vec<TenantId>> {
        let certificate = EndEntityCert::try_from(der).ok()?;
        self.tenants.get(certificate.issuer())
    }
}

impl CaAdvice {
    fn new(section: &Section, issuer: KeyId, name: Result<&LeafName, Deny>) -> Option<Self> {
        let listed = section.issuers.iter().find(|entry| entry.key == issuer);
        let mistake = match listed {
            Some(entry) => Mistake::in_subject(name, &section.tenant, &entry.regions)?,
            None => Mistake::UnlistedIssuer,
        };
        Some(Self {
            tenant: section.tenant.clone(),
            regions: listed.map(|entry| entry.regions.clone()).unwrap_or_default(),
            client: name.ok().and_then(|name| name.agent.clone()),
            mistake,
        })
    }

    /// Returns the subject that the CA must write, such as `O=acme, OU=<hq or plant>, CN=press`.
    fn subject(&self) -> String {
        let mut regions: Vec<_> = self.regions.iter().take(LISTED_REGIONS_MAX).map(Label::as_str).collect();
        if self.regions.len() > LISTED_REGIONS_MAX {
            regions.push("another region of the tenant");
        }
        let unit = match regions.as_slice() {
            [] => String::new(),
            [only] => format!(", OU={only}"),
            several => format!(", OU=<{}>", several.join(" or ")),
        };
        let client = match &self.client {
            Some(client) => client.as_str(),
            None => "<client name>",
        };
        format!("O={}{unit}, CN={client}", self.tenant)
    }
}

impl Mistake {
    fn in_subject(name: Result<&LeafName, Deny>, tenant: &TenantId, regions: &[Label]) -> Option<Self> {
        let name = match name {
            Ok(name) if name.tenant == *tenant => name,
            Ok(_) | Err(Deny::CertNoTenant | Deny::CertAmbiguousTenant | Deny::CertBadTenant) => {
                return Some(Self::Organization);
            }
            Err(reason) => return Some(Self::Unreadable(reason)),
        };
        match (&name.region, &name.agent) {
            (Some(region), _) if !regions.contains(region) => Some(Self::Region(region.clone())),
            (Some(_), Some(_)) => None,
            _ => Some(Self::Nameless),
        }
    }
}

impl fmt::Display for CaAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenant = &self.tenant;
        let cause = match &self.mistake {
            Mistake::UnlistedIssuer => {
                return write!(
                    f,
                    "an intermediate CA below the own CA of tenant '{tenant}' has issued it; register the intermediate \
                     with 'glocal fabric add tenant {tenant} --ca FILE'"
                );
            }
            Mistake::Organization => format!("so its subject needs exactly one O={tenant}"),
            Mistake::Region(region) => format!("but OU={region} is not a region of this tenant"),
            Mistake::Nameless => "but without a usable OU and CN the client has no name".to_owned(),
            Mistake::Unreadable(reason) => format!("but brokers refuse its names: {} ({reason})", reason.template()),
        };
        write!(f, "an own CA of tenant '{tenant}' has issued it, {cause}; ")?;
        write!(f, "the CA must write the subject '{}'", self.subject())
    }
}
