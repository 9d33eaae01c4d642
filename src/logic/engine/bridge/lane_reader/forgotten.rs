//! Collects the sender tables of closed *lanes* (one tenant's traffic of one class from another broker), so that they
//! can be freed later.
//!
//! The peer decides how many senders it announces. Freeing hundreds of thousands of them takes as long as hundreds of
//! turns. The engine leaves that to its caller, which can use another thread.

use std::collections::BTreeMap;

use super::RemoteSender;

/// Senders of lanes that were closed or reset.
#[derive(Debug, Default)]
pub struct Forgotten(Vec<BTreeMap<u32, RemoteSender>>);

impl Forgotten {
    pub(super) fn take(&mut self, senders: &mut BTreeMap<u32, RemoteSender>) {
        if !senders.is_empty() {
            self.0.push(std::mem::take(senders));
        }
    }

    /// Returns the number of senders.
    pub fn count(&self) -> usize {
        self.0.iter().map(BTreeMap::len).sum()
    }
}
