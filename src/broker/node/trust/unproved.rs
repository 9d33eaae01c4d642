//! Tracks the clients whose certificates have expired, or are not valid yet, between two steps of their handshakes.
//!
//! A certificate is public, so it proves nothing about its sender. The verifier therefore lets such a certificate pass,
//! and refuses the handshake at its next message, in which the client proves possession of its key. Only then is the
//! client reported to the operator.
//!
//! Admission does not depend on this module. If an entry is evicted, the listener refuses the client when it identifies
//! it after the handshake.

use std::collections::BTreeMap;

use glocal_core::access::bundle::Connection;
use glocal_core::access::identity::{Principal, leaf_name};
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use glocal_pki::{fingerprint, verify_client};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

use super::Trust;

/// Maximum number of expired or not yet valid certificates for which a broker awaits the proof of possession.
const UNPROVED_CERTIFICATES_MAX: usize = 1_024;

/// The clients with the reasons for their refusals, by the fingerprints of their certificates.
#[derive(Debug, Default)]
pub(super) struct Unproved(Mutex<BTreeMap<[u8; 32], (Principal, Deny)>>);

impl Trust {
    /// Records a client's certificate and returns true if it was refused only for its dates. [`Self::note_proof`] must
    /// then refuse the handshake.
    pub(super) fn await_proof(&self, chain: &[CertificateDer<'_>], reason: Deny, now: UnixTime) -> bool {
        let Some((leaf, client)) = chain.first().zip(self.client_outside_validity(chain, reason, now)) else {
            return false;
        };
        let mut unproved = self.unproved_clients.0.lock();
        if unproved.len() >= UNPROVED_CERTIFICATES_MAX {
            unproved.pop_first();
        }
        unproved.insert(fingerprint(leaf).0, (client, reason));
        true
    }

    /// Forgets a certificate that is valid again, after a correction of the clock or a renewal of its CA.
    pub(super) fn forget_unproved(&self, leaf: &CertificateDer<'_>) {
        let mut unproved = self.unproved_clients.0.lock();
        if !unproved.is_empty() {
            unproved.remove(&fingerprint(leaf).0);
        }
    }

    /// Records that a client has proved possession of its certificate's key.
    ///
    /// # Errors
    /// The reason, if this certificate was refused for its dates.
    pub(super) fn note_proof(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> Result<(), Deny> {
        let unproved = self.unproved_clients.0.lock();
        let client = if unproved.is_empty() { None } else { unproved.get(&fingerprint(leaf).0) };
        let Some((client, reason)) = client else { return Ok(()) };
        self.ending.note_refused(client, now);
        Err(*reason)
    }

    /// Returns the client of a chain that was refused for its dates, if the current bundle would admit it at the
    /// nearest valid time.
    fn client_outside_validity(&self, chain: &[CertificateDer<'_>], reason: Deny, now: UnixTime) -> Option<Principal> {
        let verify = |chain, time| verify_client(&self.roots, &self.bundle, chain, time);
        if !matches!(reason, Deny::CertExpired | Deny::CertNotYetValid) {
            return None;
        }
        let claimed = leaf_name(chain.first()?).ok()?;
        // Anyone can send a valid leaf with an expired CA, which must not get the leaf's owner refused. The leaf must
        // therefore fail on its own.
        let nearest = match reason {
            Deny::CertNotYetValid if now < claimed.not_before => claimed.not_before,
            Deny::CertExpired if claimed.not_after < now => claimed.not_after,
            Deny::CertExpired if verify(chain.get(..1)?, now) == Err(reason) => claimed.not_before,
            _ => return None,
        };
        // A CA may have expired before the leaf.
        let verified = verify(chain, nearest).or_else(|_| verify(chain, claimed.not_before)).ok()?;
        let valid_at = verified.leaf.not_before;
        let role = self.bundle.admit_client(&verified.leaf, verified.issuer, Connection::Existing, valid_at).ok()?;
        Some(self.principal(&verified, role))
    }
}
