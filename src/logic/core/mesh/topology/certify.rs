//! Certifies a running broker's *link key*, with which it signs its link-state records, again with a new certificate.
//!
//! A link key counts only while its certificate does. A broker can therefore certify the same key again with its next
//! certificate. It keeps its incarnation (the number of its current run), and with that all messages that are not
//! acknowledged yet. Of two records of one link key, the one with the later [`certificate_rank`] counts.

use super::{Item, LinkError, LinkKey, Topology};
use crate::access::identity::certificate_facts;
use crate::mesh::edge::EdgeKey;
use crate::mesh::routes::BrokerIndex;
use crate::time::UnixTime;

/// A broker's certificate with its private key.
pub trait LinkCertifier: Send + std::fmt::Debug {
    /// Returns the chain, leaf first, and the leaf's signature over `bytes`.
    fn certify(&self, bytes: &[u8]) -> Option<(Vec<Vec<u8>>, Vec<u8>)>;
}

/// Returns the order among the certificates of one broker: by the start of the leaf, and then by its end.
pub fn certificate_rank(chain: &[impl AsRef<[u8]>]) -> Option<(UnixTime, UnixTime)> {
    let leaf = certificate_facts(chain.first()?.as_ref()).ok()?;
    Some((leaf.not_before, leaf.not_after))
}

impl Topology {
    /// Certifies this broker's link key again, and tells all other brokers.
    pub fn certify(&mut self, certifier: &dyn LinkCertifier) {
        let own = self.own;
        let Some(key) = self.keys.get_mut(&own) else { return };
        let bytes = LinkKey::signed_bytes(&self.fabric, &key.node, key.incarnation, &key.key);
        let Some((chain, signature)) = certifier.certify(&bytes) else { return };
        key.chain = chain;
        key.signature = signature;
        self.flood(Item::Key(own), None);
    }

    /// Handles a link key of the incarnation that is already known.
    pub(super) fn on_known_key(&mut self, from: EdgeKey, broker: BrokerIndex, key: LinkKey) -> Result<(), LinkError> {
        // Only the same key with another certificate can replace the known record.
        let other = self.keys.get(&broker).filter(|known| known.key == key.key && known.chain != key.chain);
        let order = match other {
            Some(known) => certificate_rank(&key.chain).cmp(&certificate_rank(&known.chain)),
            None => std::cmp::Ordering::Equal,
        };
        if order.is_le() || broker == self.own {
            self.on_known_record(from, Item::Key(broker), order.is_ge());
            return Ok(());
        }

        self.verify_key(&key)?;
        self.keys.insert(broker, key);
        self.flood(Item::Key(broker), Some(from));
        Ok(())
    }

    /// Checks that an admitted certificate of the key's broker has signed it.
    pub(super) fn verify_key(&self, key: &LinkKey) -> Result<(), LinkError> {
        if !self.crypto.admits(key) {
            return Err(LinkError::NotAdmitted);
        }
        let bytes = LinkKey::signed_bytes(&self.fabric, &key.node, key.incarnation, &key.key);
        if self.crypto.verify_key(key, &bytes) { Ok(()) } else { Err(LinkError::Signature) }
    }
}
