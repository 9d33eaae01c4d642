//! Channel on which other tasks request a new *incarnation*, the number that distinguishes this run of the broker from
//! earlier runs.

use tokio::sync::watch;

/// Receiver of reports that require a new incarnation.
#[derive(Debug, Default)]
pub struct LaterIncarnation(watch::Sender<Reports>);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reports {
    /// Latest incarnation of this node that other brokers know.
    pub(crate) later: u64,
    /// Latest incarnation that the node must replace with a new one.
    pub(crate) must_replace: u64,
    /// Latest incarnation that a neighbour has refused because it lies too far in the future.
    pub(crate) refused: u64,
    /// Number of new certificates with which the node keeps its incarnation.
    pub(crate) certificates: u64,
}

impl LaterIncarnation {
    /// Returns a receiver of the reports.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Reports> {
        self.0.subscribe()
    }

    /// Notes a later incarnation from a record that this node's own key has signed.
    pub(crate) fn note_later(&self, incarnation: u64) {
        self.0.send_if_modified(|reports| raise(&mut reports.later, incarnation));
    }

    /// Notes an incarnation that a neighbour has refused because it lies too far in the future.
    pub(crate) fn note_refused(&self, incarnation: u64) {
        self.0.send_if_modified(|reports| raise(&mut reports.refused, incarnation));
    }

    /// Notes that the node must leave this incarnation, because a new certificate must certify the link key.
    pub(crate) fn request_replacement(&self, incarnation: u64) {
        self.0.send_if_modified(|reports| raise(&mut reports.must_replace, incarnation));
    }

    /// Notes that a new certificate must certify the present link key.
    pub(crate) fn request_certification(&self) {
        self.0.send_modify(|reports| reports.certificates += 1);
    }

    /// Discards reports about incarnations greater than `own`. The node used these incarnations while its clock was
    /// ahead, and their reports would mask new ones.
    pub(crate) fn forget_after(&self, own: u64) {
        self.0.send_if_modified(|reports| {
            for known in [&mut reports.must_replace, &mut reports.refused] {
                if *known > own {
                    *known = 0;
                }
            }
            // Receivers need no notification, because nothing new is requested.
            false
        });
    }
}

/// Raises `known` to `incarnation`. Returns true if this is an increase.
fn raise(known: &mut u64, incarnation: u64) -> bool {
    let before = *known;
    *known = incarnation.max(before);
    incarnation > before
}
