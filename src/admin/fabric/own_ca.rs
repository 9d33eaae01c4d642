//! Reads and checks the certificates of the CAs that tenants run themselves, and adds them to each tenant's *section*,
//! its part of the signed rules.

use std::collections::BTreeMap;

use glocal_core::access::bundle::{Extension, IssuerEntry, Section};
use glocal_core::access::identity::{KeyId, certificate_facts};
use glocal_core::limits::OWN_CAS_MAX;
use glocal_core::name::TenantId;
use glocal_pki::Roots;
use rustls_pki_types::CertificateDer;

use crate::files::FileError;
use crate::inspect::{Certificate, date, inspect};
use crate::key_files::read_certificates;
use crate::pki;
use crate::plan::{CaPlan, Plan, TenantPlan};
use crate::words::join;

/// Certificates of the own CAs in a plan, by tenant. Each tenant's certificates are sorted, so their order in the plan
/// does not matter.
#[derive(Debug, Default)]
pub(crate) struct OwnCas(BTreeMap<TenantId, Vec<OwnCa>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OwnCa {
    key: KeyId,
    der: Vec<u8>,
}

impl OwnCas {
    /// Reads the files that a plan names. `of_fabric` has the keys of the root and the region CAs.
    pub(crate) fn read(plan: &Plan, of_fabric: &[KeyId]) -> Result<Self, Vec<FileError>> {
        let mut all = Self::default();
        let mut errors = Vec::new();
        for tenant in &plan.tenants {
            match read_tenant(tenant, of_fabric) {
                Ok(cas) if cas.is_empty() => {}
                Ok(cas) => drop(all.0.insert(tenant.id.clone(), cas)),
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() { Ok(all) } else { Err(errors) }
    }

    /// Returns the distinct keys of a tenant's own CAs. Several certificates may share a key.
    pub(crate) fn keys(&self, tenant: &TenantId) -> Vec<KeyId> {
        let mut keys: Vec<_> = self.0.get(tenant).into_iter().flatten().map(|ca| ca.key).collect();
        keys.dedup();
        keys
    }

    /// Lets a tenant's own CAs issue its agents in all of its regions.
    pub(crate) fn add_to(&self, section: &mut Section, tenant: &TenantPlan) {
        let Some(cas) = self.0.get(&tenant.id) else { return };
        let mut regions = tenant.regions.clone();
        regions.sort_unstable();
        let issuer = |key| IssuerEntry { key, regions: regions.clone() };
        section.issuers.extend(self.keys(&tenant.id).into_iter().map(issuer));
        let certificates: Vec<_> = cas.iter().map(|ca| &ca.der).collect();
        section.extensions.push(Extension::own_cas(&certificates));
    }
}

fn read_tenant(tenant: &TenantPlan, of_fabric: &[KeyId]) -> Result<Vec<OwnCa>, FileError> {
    let mut cas = Vec::new();
    for entry in &tenant.ca {
        let CaPlan::File(path) = entry else { continue };
        let refusal = |text: String| FileError::at(path)(format!("{text} (ca of tenant '{}')", tenant.id));
        for der in read_certificates(path).map_err(|error| refusal(error.text))? {
            cas.push(parse_own_ca(&der, of_fabric).map_err(refusal)?);
        }
        cas.sort_unstable();
        cas.dedup();
        if cas.len() > OWN_CAS_MAX {
            return Err(refusal(format!(
                "a tenant can have at most {OWN_CAS_MAX} own CAs; list only those that issue clients"
            )));
        }
    }
    Ok(cas)
}

fn parse_own_ca(der: &CertificateDer<'_>, of_fabric: &[KeyId]) -> Result<OwnCa, String> {
    let certificate = inspect(der).map_err(|error| error.to_string())?;
    let subject = subject(&certificate);
    if certificate_facts(der).is_ok_and(|facts| !facts.authority) {
        return Err(format!("the certificate of '{subject}' is not that of a CA: it lacks basicConstraints=CA:TRUE"));
    }
    if Roots::new(std::slice::from_ref(der)).is_err() {
        return Err(format!("the certificate of '{subject}' is malformed or too large"));
    }
    if of_fabric.contains(&certificate.key_id) {
        return Err(format!(
            "'{subject}' is a CA of this fabric; write \"regions\" in the list to keep the region CAs"
        ));
    }
    Ok(OwnCa { key: certificate.key_id, der: der.to_vec() })
}

/// Returns the certificates of the own CAs in a section.
#[must_use]
pub fn certificates(section: &Section) -> Vec<Certificate> {
    section.own_cas().into_iter().filter_map(|der| inspect(der).ok()).collect()
}

/// Returns the subject of a certificate in one line.
#[must_use]
pub fn subject(certificate: &Certificate) -> String {
    join(certificate.subject.iter().map(|attribute| format!("{}={}", attribute.name, attribute.value)))
}

/// Returns the subject and the expiry date of a CA's certificate.
#[must_use]
pub fn describe(certificate: &Certificate) -> String {
    format!("{}, expires {}", subject(certificate), date(certificate.not_after))
}

/// Returns the key among the certificates of `chain` that has signed `leaf`, with any algorithm that brokers accept.
#[must_use]
pub fn issuer_in(chain: &[CertificateDer<'_>], leaf: &[u8]) -> Option<KeyId> {
    let leaf = pki::parse(leaf).ok()?;
    let mut cas = chain.iter().filter_map(|ca| Roots::new(std::slice::from_ref(ca)).ok());
    cas.find_map(|ca| ca.signer_of(leaf.tbs_certificate.as_ref(), &leaf.signature_value.data))
}
