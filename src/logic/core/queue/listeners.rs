//! Tracks one session's subscriptions to the deliver subjects of JetStream push consumers (*listeners*), so that the
//! broker that stores the streams (the *home*) learns of them.
//!
//! The control plane adds and removes them. The session's task tells the home.

use std::collections::{BTreeMap, BTreeSet};

use crate::mesh::routes::BrokerIndex;
use crate::name::{QueueGroup, RawFilter};

/// Subscriptions of a session with one deliver subject and queue group. The home sees them as one listener.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listener {
    /// Deliver subject.
    pub subject: RawFilter,
    /// Queue group.
    pub group: Option<QueueGroup>,
    /// Broker of the site that has the consumer; `None` for the home.
    pub site: Option<BrokerIndex>,
}

/// Message for the home about a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The listener exists.
    Listen(Listener),
    /// Its last subscription has ended.
    Leave(Listener),
}

#[derive(Clone, Copy, Debug, Default)]
struct ListenerState {
    subscriptions: usize,
    /// True if the home may know the listener.
    is_known: bool,
}

/// Listeners of one session. Each has a subscription, or had one when the home was last told.
#[derive(Debug, Default)]
pub struct SessionListeners {
    states: BTreeMap<Listener, ListenerState>,
    /// Listeners about which the home must be told.
    unannounced: BTreeSet<Listener>,
}

impl SessionListeners {
    /// Adds a subscription to a deliver subject.
    pub(crate) fn add(&mut self, listener: Listener) {
        self.states.entry(listener.clone()).or_default().subscriptions += 1;
        self.unannounced.insert(listener);
    }

    /// Removes a subscription that was added.
    pub(crate) fn remove(&mut self, listener: Listener) {
        let Some(state) = self.states.get_mut(&listener) else { return };
        state.subscriptions = state.subscriptions.saturating_sub(1);
        if state.subscriptions > 0 {
            return;
        }
        if state.is_known {
            self.unannounced.insert(listener);
        } else {
            self.states.remove(&listener);
            self.unannounced.remove(&listener);
        }
    }

    /// Returns the number of listeners.
    #[must_use]
    pub fn len(&self) -> usize {
        self.states.len()
    }

    /// Returns true if there is no listener.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Makes [`Self::take_notice`] return each listener once more.
    pub fn announce_all_again(&mut self) {
        self.unannounced = self.states.keys().cloned().collect();
    }

    /// Returns true if [`Self::take_notice`] has a message.
    #[must_use]
    pub fn has_notice(&self) -> bool {
        !self.unannounced.is_empty()
    }

    /// Returns the next message for the home.
    pub fn take_notice(&mut self) -> Option<Notice> {
        let listener = self.unannounced.pop_first()?;
        match self.states.get_mut(&listener) {
            Some(state) if state.subscriptions > 0 => {
                state.is_known = true;
                Some(Notice::Listen(listener))
            }
            _ => {
                self.states.remove(&listener);
                Some(Notice::Leave(listener))
            }
        }
    }

    /// Requeues a notice for which the mesh had no capacity.
    pub fn put_back(&mut self, notice: Notice) {
        let (Notice::Listen(listener) | Notice::Leave(listener)) = notice;
        self.states.entry(listener.clone()).or_default().is_known = true;
        self.unannounced.insert(listener);
    }
}
