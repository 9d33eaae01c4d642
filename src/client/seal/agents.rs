//! The recipients and the accepted senders of end-to-end encrypted messages, identified by their certificates. Both are
//! *agents* (clients): the certificate of a broker is never accepted.

use std::fmt;

use glocal_core::access::identity::{KeyId, certificate_facts, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::name::{NodeId, TenantId};
use glocal_core::time::UnixTime;
use glocal_pki::wrap::WrappingKey;
use glocal_pki::{Roots, Usage, refusal_text};
use rustls_pki_types::CertificateDer;

use super::error::{OpenError, SealError};
use crate::options::PemSource;
use crate::tls;

/// Identity of the client that owns a key. It is displayed as `<tenant>/<region>/<agent>`, or as only the tenant if the
/// client has no name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agent {
    pub(super) tenant: TenantId,
    name: Option<String>,
    pub(super) key: KeyId,
}

impl Agent {
    /// Reads the identity in a leaf certificate without verifying it. The error is a human-readable reason.
    pub(super) fn of(leaf: &CertificateDer<'_>) -> Result<Self, &'static str> {
        let names = leaf_name(leaf).map_err(refusal_text)?;
        if names.node.is_some() {
            return Err("it is the certificate of a broker");
        }
        let key = glocal_pki::key_of(leaf).ok_or(refusal_text(Deny::CertMalformed))?;
        let name = names.region.zip(names.agent).map(|(region, agent)| NodeId::new(region, agent).to_string());
        Ok(Self { tenant: names.tenant, name, key })
    }

    /// Returns the tenant.
    #[must_use]
    pub fn tenant(&self) -> &str {
        self.tenant.as_str()
    }

    /// Returns `<region>/<agent>`, if the certificate has both.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }
}

impl fmt::Display for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{}/{name}", self.tenant),
            None => self.tenant.fmt(f),
        }
    }
}

/// A client for whose key messages can be sealed. `glocal_enroll::AddressBook` looks up recipients by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient {
    agent: Agent,
    pub(super) key: WrappingKey,
}

impl Recipient {
    /// Returns a recipient for each leaf certificate in a file. The file itself is trusted, so issuers and validity
    /// dates are not checked.
    ///
    /// # Errors
    /// [`SealError`] with the file's name.
    pub fn read(file: &PemSource) -> Result<Vec<Self>, SealError> {
        let mut certificates = tls::certificates("certificate of a recipient", file)?;
        certificates.retain(|certificate| !is_authority(certificate));
        if certificates.is_empty() {
            return Err(SealError::certificate(file, "it is that of a CA; a recipient must be a client"));
        }
        certificates.iter().map(|leaf| Self::of(leaf, file)).collect()
    }

    /// Returns the recipient for a leaf certificate in DER. The caller must trust the certificate.
    ///
    /// # Errors
    /// [`SealError`] if the certificate is not a client certificate, or if its key is not a P-256 key.
    pub fn from_der(leaf: &[u8]) -> Result<Self, SealError> {
        Self::of(&leaf.into(), &"of a recipient")
    }

    fn of(leaf: &CertificateDer<'_>, source: &dyn fmt::Display) -> Result<Self, SealError> {
        let agent = Agent::of(leaf).map_err(|reason| SealError::certificate(source, reason))?;
        let key = WrappingKey::of(leaf).ok_or_else(|| SealError::KeyKind(agent.to_string()))?;
        Ok(Self { agent, key })
    }

    /// Returns the recipient's identity.
    #[must_use]
    pub const fn agent(&self) -> &Agent {
        &self.agent
    }
}

/// Distinguishes a message that has just been delivered from one that was read from a stream or a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Live,
    Stored,
}

/// The senders that a recipient accepts.
pub(super) struct Senders {
    /// Trusted CAs. A sender that they certify is accepted if it belongs to the recipient's tenant.
    authorities: Option<Roots>,
    /// The same CAs, plus the roots that a rekey has retired. This set is used only for stored messages.
    authorities_with_retired: Option<Roots>,
    /// Senders that are pinned by public key, because a renewal changes the rest of a certificate.
    pinned: Vec<Agent>,
}

impl Senders {
    /// Accepts the senders whose certificates lead to `root`.
    pub(super) fn from_root(root: &PemSource) -> Result<Self, SealError> {
        let roots = tls::roots(root)?;
        let mut with_retired = None;
        if let PemSource::File(path) = root {
            let retired_file = crate::retired_roots_file(path);
            if retired_file.exists() {
                let retired = tls::roots(&PemSource::File(retired_file))?;
                with_retired = Some(roots.union(&retired));
            }
        }
        Ok(Self { authorities: Some(roots), authorities_with_retired: with_retired, pinned: Vec::new() })
    }

    /// Accepts the senders that the files pin, and those that the CAs in files without a leaf certify.
    pub(super) fn read(files: &[PemSource]) -> Result<Self, SealError> {
        let mut authorities = Vec::new();
        let mut pinned = Vec::new();
        for file in files {
            let certificates = tls::certificates("certificate of a sender", file)?;
            let (cas, leaves): (Vec<_>, Vec<_>) = certificates.into_iter().partition(is_authority);
            // A client's file also contains its region's CA. Ignore that CA, or pinning one client would trust its
            // whole region.
            if leaves.is_empty() {
                Roots::new(&cas).map_err(|reason| SealError::certificate(file, refusal_text(reason)))?;
                authorities.extend(cas);
            }
            for leaf in &leaves {
                pinned.push(Agent::of(leaf).map_err(|reason| SealError::certificate(file, reason))?);
            }
        }
        Ok(Self { authorities: Roots::new(&authorities).ok(), authorities_with_retired: None, pinned })
    }

    /// Returns the identity of the sender with this chain, if the sender was acceptable at `time`. The caller must have
    /// verified a signature by the leaf's key.
    pub(super) fn identify(
        &self,
        own: &TenantId,
        chain: &[CertificateDer<'_>],
        time: UnixTime,
        arrival: Arrival,
    ) -> Result<Agent, OpenError> {
        let claimed = Agent::of(chain.first().ok_or(OpenError::Damaged)?).map_err(OpenError::Sender)?;
        // Return the identity from the pinned file, because the identity in the envelope is unverified.
        if let Some(pinned) = self.pinned.iter().find(|pinned| pinned.key == claimed.key) {
            return Ok(pinned.clone());
        }
        let authorities = match &self.authorities_with_retired {
            Some(with_retired) if arrival == Arrival::Stored => Some(with_retired),
            _ => self.authorities.as_ref(),
        };
        let authorities = authorities.ok_or(OpenError::Sender("its key is not an accepted one"))?;
        glocal_pki::verify(authorities, chain, Usage::Client, time).map_err(|reason| {
            OpenError::Sender(match reason {
                Deny::CertUntrusted => "no accepted CA has issued its certificate",
                Deny::CertExpired | Deny::CertNotYetValid => "its certificate was not valid when it signed",
                other => refusal_text(other),
            })
        })?;
        if claimed.tenant != *own {
            return Err(OpenError::Sender("it is of another tenant"));
        }
        Ok(claimed)
    }
}

fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    certificate_facts(certificate).is_ok_and(|facts| facts.authority)
}
