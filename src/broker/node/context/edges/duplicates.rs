//! Records that two running brokers use the same name, for example after a broker's directory was copied.

use std::collections::BTreeMap;

use glocal_core::limits::DUPLICATE_NODE_MS;
use glocal_core::name::NodeId;
use glocal_core::time::Time;
use parking_lot::Mutex;

/// Time for which a detected duplicate is reported, in milliseconds. A refused broker dials again within this time.
const REPORTED_MS: u64 = 2 * DUPLICATE_NODE_MS;

/// The latest report of a duplicate, with its expiry, for this broker and for each of its neighbours.
#[derive(Debug, Default)]
pub struct Duplicates(Mutex<BTreeMap<NodeId, (Time, String)>>);

impl Duplicates {
    /// Records that two brokers have the name `node`. Logs an error unless the duplicate is already being reported.
    /// `sign` describes the evidence, and becomes a part of the text.
    pub fn note(&self, node: &NodeId, sign: &str, now: Time) {
        let text = format!(
            "two running brokers have the name {node}: {sign}. Stop one of them. A further machine needs its own name and key, so \
             never copy a broker's directory"
        );
        let earlier = self.0.lock().insert(node.clone(), (now.plus_millis(REPORTED_MS), text.clone()));
        if earlier.is_none_or(|(until, _)| until <= now) {
            tracing::error!("duplicate-node: {text}");
        }
    }

    /// Returns a text for each recent duplicate.
    pub fn texts(&self, now: Time) -> Vec<String> {
        self.0.lock().values().filter(|(until, _)| now < *until).map(|(_, text)| text.clone()).collect()
    }
}
