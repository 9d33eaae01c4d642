//! Keeps the clients with ended certificates between two steps of their handshakes.
//!
//! A certificate is public, so it proves nothing about who has sent it. The verifier therefore lets an ended one pass, and refuses the
//! handshake at its next message, in which the client proves its key. Only then is the client a problem for the operator.
//!
//! Admission does not depend on this. If an entry is lost, the listener refuses the client when it identifies it after the handshake.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Connection;
use glocal_core::access::identity::{Principal, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::limits::UNPROVED_CERTIFICATES_MAX;
use glocal_core::time::UnixTime;
use glocal_pki::{fingerprint, verify_client};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

use super::Trust;

/// Clients with ended certificates, by the fingerprints of these.
#[derive(Debug, Default)]
pub(super) struct Unproved(Mutex<BTreeMap<[u8; 32], Principal>>);

impl Trust {
    /// Returns true if only its end is against a client's certificate. [`Self::note_proof`] must then refuse the handshake.
    pub(super) fn await_proof(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> bool {
        let Some((leaf, client)) = chain.first().zip(self.ended_client(chain, now)) else { return false };
        let mut unproved = self.unproved.0.lock();
        if unproved.len() >= UNPROVED_CERTIFICATES_MAX {
            unproved.pop_first();
        }
        unproved.insert(fingerprint(leaf).0, client);
        true
    }

    /// Forgets a certificate that is valid again, after a correction of the clock or a renewal of its CA.
    pub(super) fn forget_unproved(&self, leaf: &CertificateDer<'_>) {
        let mut unproved = self.unproved.0.lock();
        if !unproved.is_empty() {
            unproved.remove(&fingerprint(leaf).0);
        }
    }

    /// Notes that a client has proved the key of its certificate.
    ///
    /// # Errors
    /// [`Deny::CertExpired`] if this certificate has ended.
    pub(super) fn note_proof(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), Deny> {
        let unproved = self.unproved.0.lock();
        let client = if unproved.is_empty() { None } else { unproved.get(&fingerprint(leaf).0) };
        let Some(client) = client else { return Ok(()) };
        self.ending.note_ended(client, now);
        Err(Deny::CertExpired)
    }

    /// Returns the client of a chain that the present bundle would have admitted at its last valid time.
    fn ended_client(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Option<Principal> {
        let verify = |chain, time| verify_client(&self.roots, &self.bundle, chain, time);
        let claimed = leaf_name(chain.first()?).ok()?;
        // Anybody can send a valid leaf with an old CA, and that must not refuse its owner. So the leaf must have ended by itself.
        let has_ended = claimed.not_after < now || verify(chain.get(..1)?, now) == Err(Deny::CertExpired);
        if !has_ended {
            return None;
        }
        // A CA may have ended before the leaf.
        let verified = verify(chain, claimed.not_after).or_else(|_| verify(chain, claimed.not_before)).ok()?;
        let ends = verified.leaf.not_after;
        let role = self.bundle.admit_client(&verified.leaf, verified.issuer, Connection::Existing, ends).ok()?;
        (ends < now).then(|| self.principal(&verified, role))
    }
}
