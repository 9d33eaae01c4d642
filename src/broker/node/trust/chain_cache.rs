//! Cache of verified certificate chains, so that handshakes, sessions and reloads do not verify the same signatures
//! again.

use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use glocal_core::access::bundle::Bundle;
use glocal_core::deny::Deny;
use glocal_core::time::UnixTime;
use glocal_pki::{Roots, Usage, VerifiedChain};
use hashbrown::HashMap;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;

use crate::limits::CHAIN_CACHE_MAX;

/// Hash of a whole chain, and the usage for which it was verified.
type ChainKey = ([u8; 32], Usage);

/// Cache of verified chains.
///
/// An entry does not mean that the bundle admits the chain, which is checked every time. An entry is used only while
/// its certificates are valid, and its root is still trusted or its tenant still has the same own CAs. It can therefore
/// outlive a trust epoch.
///
/// Eviction approximates LRU with two generations. When the young generation reaches half of the limit, it replaces the
/// old one. A hit in the old generation moves the entry back to the young one.
#[derive(Debug, Default)]
pub(super) struct ChainCache(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: HashMap<ChainKey, Arc<VerifiedChain>>,
    old: HashMap<ChainKey, Arc<VerifiedChain>>,
}

impl ChainCache {
    /// Verifies a chain against `roots`, or returns the cached result.
    pub(super) fn verify(
        &self,
        roots: &Roots,
        chain: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<Arc<VerifiedChain>, Deny> {
        let key = (chain_hash(chain), usage);
        self.find_or_verify(key, |known| known.is_valid(roots, now), || glocal_pki::verify(roots, chain, usage, now))
    }

    /// Like [`ChainCache::verify`], but also accepts the own CAs of the client's tenant.
    pub(super) fn verify_client(
        &self,
        roots: &Roots,
        bundle: &Bundle,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Arc<VerifiedChain>, Deny> {
        let key = (chain_hash(chain), Usage::Client);
        let holds = |known: &VerifiedChain| known.is_valid_for_client(roots, bundle, now);
        self.find_or_verify(key, holds, || glocal_pki::verify_client(roots, bundle, chain, now))
    }

    /// Returns the cached chain if `holds` still accepts it. Otherwise calls `verify`, and caches its result.
    fn find_or_verify(
        &self,
        key: ChainKey,
        holds: impl FnOnce(&VerifiedChain) -> bool,
        verify: impl FnOnce() -> Result<VerifiedChain, Deny>,
    ) -> Result<Arc<VerifiedChain>, Deny> {
        let found = self.0.lock().find(&key);
        if let Some(known) = found
            && holds(&known)
        {
            return Ok(known);
        }
        let verified = Arc::new(verify()?);
        self.0.lock().insert(key, verified.clone());
        Ok(verified)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        let generations = self.0.lock();
        generations.young.len() + generations.old.len()
    }
}

impl Generations {
    fn find(&mut self, key: &ChainKey) -> Option<Arc<VerifiedChain>> {
        if let Some(known) = self.young.get(key) {
            return Some(known.clone());
        }
        let known = self.old.remove(key)?;
        self.insert(*key, known.clone());
        Some(known)
    }

    fn insert(&mut self, key: ChainKey, verified: Arc<VerifiedChain>) {
        if self.young.len() >= CHAIN_CACHE_MAX / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, verified);
    }
}

/// Returns the hash of the whole chain. The lengths separate the certificates.
fn chain_hash(chain: &[CertificateDer<'_>]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    for certificate in chain {
        context.update(&(certificate.len() as u64).to_be_bytes());
        context.update(certificate);
    }
    let mut out = [0; 32];
    out.copy_from_slice(context.finish().as_ref());
    out
}
