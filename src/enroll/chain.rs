//! A certificate chain of a broker or client, and the time at which its renewal is due.

use glocal_client::ConnectOptions;
use glocal_core::access::identity::{KeyId, LeafName, certificate_facts, leaf_name, put_leaf_first};
use glocal_core::limits::CERTIFICATE_AHEAD_SECONDS_MAX;
use glocal_core::name::HostPort;
use glocal_core::time::UnixTime;
use rustls_pki_types::CertificateDer;

use crate::{EnrollError, est};

/// The renewal time is delayed by a random jitter of up to the lifetime divided by this number, so that devices that
/// joined together do not renew together.
const JITTER_DIVISOR: i64 = 30;

/// A leaf with the CAs above it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    leaf: CertificateDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
    name: LeafName,
}

impl Chain {
    /// Makes a chain from certificates in any order. Returns `None` if there is no leaf with a tenant.
    #[must_use]
    pub fn new(mut certificates: Vec<CertificateDer<'static>>) -> Option<Self> {
        put_leaf_first(&mut certificates);
        let mut certificates = certificates.into_iter();
        let leaf = certificates.next()?;
        let name = leaf_name(&leaf).ok()?;
        Some(Self { leaf, authorities: certificates.collect(), name })
    }

    /// Reads the chain of a client.
    ///
    /// # Errors
    /// An error of the file, or [`EnrollError::NotRenewable`] if there is no chain.
    pub fn of(options: &ConnectOptions) -> Result<Self, EnrollError> {
        let identity = options.identity.as_ref().ok_or(EnrollError::NotRenewable("there is none"))?;
        let certificates = identity.chain()?.into_iter().map(CertificateDer::from).collect();
        Self::new(certificates).ok_or(EnrollError::NotRenewable("it names no tenant"))
    }

    /// Returns the names and dates of the leaf.
    pub const fn name(&self) -> &LeafName {
        &self.name
    }

    /// Returns the leaf.
    pub const fn leaf(&self) -> &CertificateDer<'static> {
        &self.leaf
    }

    /// Returns all certificates, leaf first.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        std::iter::once(&self.leaf).chain(&self.authorities).cloned().collect()
    }

    /// Returns the id of the leaf's key.
    pub fn key(&self) -> Option<KeyId> {
        glocal_pki::key_of(&self.leaf)
    }

    /// Returns the key id of the leaf's CA, if the chain contains that CA.
    pub fn issuer(&self) -> Option<KeyId> {
        glocal_pki::key_of(self.authorities.first()?)
    }

    /// Returns true if a client's chain has two certificates of one CA. An older file may hold such a chain, which
    /// Java refuses.
    pub(crate) fn has_duplicate_ca(&self) -> bool {
        let second = self.authorities.get(1).and_then(glocal_pki::key_of);
        self.name.node.is_none() && second.is_some() && second == self.issuer()
    }

    /// Returns the controller that renews the leaf.
    pub fn controller(&self) -> Option<HostPort> {
        glocal_pki::controller::from_certificate(&self.leaf)
    }

    /// Returns the earliest expiry of any certificate in the chain.
    pub fn ends(&self) -> UnixTime {
        let authorities = self.authorities.iter().filter_map(|der| certificate_facts(der).ok());
        authorities.map(|facts| facts.not_after).fold(self.name.not_after, UnixTime::min)
    }

    /// Returns the time from which the leaf should be renewed: after two thirds of its lifetime, or when its CA
    /// expires, whichever is earlier.
    pub fn due(&self) -> UnixTime {
        renewal_time(&self.name).min(self.ends())
    }

    /// Returns true if the leaf should be renewed: it is [due](Self::due), or from a controller whose clock was ahead.
    pub fn is_due(&self, now: UnixTime) -> bool {
        now >= self.due() || self.is_ahead(now)
    }

    /// Returns true if the leaf's validity starts so far in the future that brokers will refuse it.
    pub(crate) const fn is_ahead(&self, now: UnixTime) -> bool {
        self.name.not_before.0.saturating_sub(now.0) > CERTIFICATE_AHEAD_SECONDS_MAX
    }

    /// Returns the chain as the text of a PEM file.
    pub fn to_pem(&self) -> String {
        self.certificates().iter().map(|der| to_pem(der)).collect()
    }

    /// Returns only the leaf in PEM form.
    pub fn leaf_to_pem(&self) -> String {
        to_pem(&self.leaf)
    }
}

/// Returns the time at which a third of the leaf's lifetime remains, delayed by the jitter.
fn renewal_time(leaf: &LeafName) -> UnixTime {
    const BYTE_VALUES: i64 = 256;
    const REMAINING_DIVISOR: i64 = 3;

    let lifetime = leaf.not_after.0.saturating_sub(leaf.not_before.0);
    // Derive the jitter from the random serial number, so that every process computes the same time.
    let random_byte = i64::from(leaf.serial.last().copied().unwrap_or(0));
    let jitter = lifetime / JITTER_DIVISOR * random_byte / BYTE_VALUES;
    UnixTime(leaf.not_after.0 - lifetime / REMAINING_DIVISOR + jitter)
}

pub(crate) fn to_pem(der: &[u8]) -> String {
    format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", est::encode_base64(der))
}

#[cfg(test)]
mod tests {
    use glocal_core::name::TenantId;

    use super::*;

    #[test]
    fn a_leaf_of_90_days_is_due_between_days_60_and_63() {
        const DAY: i64 = 86_400;
        let day_of = |serial| {
            let tenant = TenantId::parse("acme").unwrap();
            let (not_before, not_after) = (UnixTime(0), UnixTime(90 * DAY));
            let leaf = LeafName {
                tenant,
                region: None,
                agent: None,
                unusable_name: None,
                node: None,
                serial,
                not_before,
                not_after,
            };
            renewal_time(&leaf).0 / DAY
        };
        assert_eq!([day_of(vec![1, 0]), day_of(vec![1, 128]), day_of(vec![1, 255])], [60, 61, 62]);
    }
}
