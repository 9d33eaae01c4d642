//! Malformed and misleading certificates, for tests and demonstrations of their refusal. Never for real use.
//!
//! [`Forge`] opens the CAs that an apply has made and changes one property per certificate. `glocal demo` and the
//! attack tests use it. It writes no files.

use std::path::Path;

use glocal_core::name::{Label, TenantId};
use glocal_core::time::UnixTime;
use rcgen::string::BmpString;
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::apply::now;
use crate::files::FileError;
use crate::key_files::open_ca;
use crate::pki::{self, Ca, DAY_SECONDS, LeafKind, LeafRequest, PkiError};

/// Unusual property of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oddity {
    /// None: an ordinary agent of the tenant.
    None,
    /// No `O=`.
    NoTenant,
    /// Two `O=`: the tenant, then `cresco-system`.
    TwoTenants,
    /// Two `O=`: `cresco-system`, then the tenant.
    TwoTenantsSwapped,
    /// The `O=` is a BMPString.
    BmpTenant,
    /// The CN contains `,O=cresco-system`, which a printed DN would not escape.
    CommaInName,
    /// The `O=` contains a NUL: the tenant, NUL, `x`.
    NulInTenant,
    /// Two `OU=`.
    TwoRegions,
    /// The CN is `>`.
    WildcardName,
    /// The certificate expired a day ago.
    Expired,
    /// The certificate becomes valid in a day.
    NotYetValid,
    /// The agent's certificate also permits `serverAuth`.
    ServerAuth,
    /// The agent's certificate has the SAN of a broker that the bundle does not know.
    NodeName,
}

impl Oddity {
    /// All properties that [`Forge::leaf`] supports.
    pub const ALL: &[Self] = &[
        Self::None,
        Self::NoTenant,
        Self::TwoTenants,
        Self::TwoTenantsSwapped,
        Self::BmpTenant,
        Self::CommaInName,
        Self::NulInTenant,
        Self::TwoRegions,
        Self::WildcardName,
        Self::Expired,
        Self::NotYetValid,
        Self::ServerAuth,
        Self::NodeName,
    ];
}

/// A chain, leaf first, with the leaf's private key.
pub struct Forged {
    /// Certificates, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The leaf's private key, PKCS #8.
    pub key: PrivateKeyDer<'static>,
    key_pem: String,
}

impl Forged {
    /// Encodes the chain as PEM.
    pub fn chain_pem(&self) -> String {
        self.chain.iter().map(|der| pki::to_pem(der)).collect()
    }

    /// Returns the private key as PEM.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }
}

/// CA of a region, for unusual certificates.
pub struct Forge {
    ca: Ca,
    region: Label,
}

impl Forge {
    /// Opens the CA of a region in the output directory of an apply.
    ///
    /// # Errors
    /// [`FileError`] if its files cannot be read or are invalid.
    pub fn open(out: &Path, region: &Label) -> Result<Self, FileError> {
        let directory = out.join("regions").join(region.as_str());
        let (ca, _) = open_ca(&directory.join("ca.pem"), &directory.join("ca.key"))?;
        Ok(Self { ca, region: region.clone() })
    }

    /// Makes a CA of another fabric with the same names.
    ///
    /// # Errors
    /// [`PkiError`] from the certificate library.
    pub fn foreign(fabric: &Label, region: &Label) -> Result<Self, PkiError> {
        let ca = Ca::make(region, Some(&Ca::make(fabric, None, now())?), now())?;
        Ok(Self { ca, region: region.clone() })
    }

    /// Returns the CA's certificate.
    pub const fn ca(&self) -> &CertificateDer<'static> {
        self.ca.der()
    }

    /// Makes an agent's leaf for `tenant` in this CA's region with one unusual property.
    ///
    /// # Errors
    /// [`PkiError`] from the certificate library.
    pub fn leaf(&self, tenant: &TenantId, agent: &Label, oddity: Oddity) -> Result<Forged, PkiError> {
        self.leaf_in(tenant, &self.region.clone(), agent, oddity)
    }

    /// Makes an agent's leaf for `tenant` in any region, signed by this region's CA.
    ///
    /// # Errors
    /// [`PkiError`] from the certificate library.
    pub fn leaf_in(
        &self,
        tenant: &TenantId,
        region: &Label,
        agent: &Label,
        oddity: Oddity,
    ) -> Result<Forged, PkiError> {
        let kind = match oddity {
            Oddity::NodeName => LeafKind::node(vec!["localhost".to_owned()]),
            _ => LeafKind::Agent,
        };
        let request =
            LeafRequest { tenant: tenant.clone(), region: region.clone(), agent: agent.clone(), kind, days: 1 };
        let now = now();
        let start = match oddity {
            Oddity::Expired => UnixTime(now.0 - 2 * DAY_SECONDS),
            Oddity::NotYetValid => UnixTime(now.0 + DAY_SECONDS),
            _ => now,
        };
        let mut params = pki::leaf_params(&request, start)?;
        bend(&mut params, &request, oddity)?;
        let key = pki::new_key()?;
        let leaf: CertificateDer<'static> = params.signed_by(&key, self.ca.issuer())?.into();
        let chain = vec![leaf, self.ca.der().clone()];
        let der = PrivatePkcs8KeyDer::from(key.serialize_der());
        Ok(Forged { chain, key: PrivateKeyDer::Pkcs8(der), key_pem: key.serialize_pem() })
    }

    /// Makes a leaf of `tenant` in the region of `claimed`, signed by this CA. The second certificate of the chain is
    /// the claimed region's CA: code that trusts the order of the chain would take it for the issuer.
    ///
    /// # Errors
    /// [`PkiError`] from the certificate library.
    pub fn decoy(&self, claimed: &Self, tenant: &TenantId, agent: &Label) -> Result<Forged, PkiError> {
        let mut forged = self.leaf_in(tenant, &claimed.region, agent, Oddity::None)?;
        forged.chain.insert(1, claimed.ca.der().clone());
        Ok(forged)
    }
}

/// Changes the parameters of an ordinary leaf.
fn bend(params: &mut CertificateParams, request: &LeafRequest, oddity: Oddity) -> Result<(), PkiError> {
    // This library's distinguished names are maps. A custom type with the same number makes a second entry.
    let again = |number| DnType::CustomDnType(vec![2, 5, 4, number]);
    let tenant = request.tenant.as_str();
    let mut name = DistinguishedName::new();
    match oddity {
        Oddity::CommaInName => {
            name.push(DnType::CommonName, format!("{},O=cresco-system", request.agent));
        }
        Oddity::WildcardName => name.push(DnType::CommonName, ">"),
        _ => name.push(DnType::CommonName, request.agent.as_str()),
    }
    name.push(DnType::OrganizationalUnitName, request.region.as_str());
    match oddity {
        Oddity::NoTenant => {}
        Oddity::BmpTenant => {
            let utf16 = tenant.encode_utf16().flat_map(u16::to_be_bytes).collect();
            name.push(DnType::OrganizationName, DnValue::BmpString(BmpString::from_utf16be(utf16)?));
        }
        Oddity::TwoTenantsSwapped => {
            name.push(DnType::OrganizationName, "cresco-system");
            name.push(again(10), tenant);
        }
        Oddity::NulInTenant => name.push(DnType::OrganizationName, format!("{tenant}\0x")),
        _ => name.push(DnType::OrganizationName, tenant),
    }
    match oddity {
        Oddity::TwoTenants => name.push(again(10), "cresco-system"),
        Oddity::TwoRegions => name.push(again(11), "elsewhere"),
        Oddity::ServerAuth => {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names.push(rcgen::SanType::DnsName("localhost".try_into()?));
        }
        _ => {}
    }
    params.distinguished_name = name;
    Ok(())
}
